//! The key with which a peer signed, and the check whether changed settings still accept that key.
//!
//! Validating a path takes hundreds of microseconds, which is too long for every SA after every
//! change. So a path is accepted without validation if its anchor is still trusted and no CRL lists
//! any of its certificates. Every other path goes through the checks of a login again.

use super::{
    Certificate, CertificateError, CertificateRef, CertificateStatus, Crl, IssuerSerial,
    KEY_HASH_LEN, RevocationData, Statuses, key_hash,
    signed::contents,
    usage,
    verification::{check_certificate, revocation_sources},
};
use crate::{
    policy::{Authority, Connection, Policy, RemoteAuth, RevocationPolicy},
    record::Fingerprint,
    signature::Scheme,
};
use evergate_model::UnixMillis;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::{collections::BTreeMap, sync::Arc};
use x509_cert::der::{Decode, Reader, Tag, asn1::AnyRef};

/// The data kept from a verified signature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signer {
    /// The schemes that the signature may have used.
    pub(crate) schemes: Vec<Scheme>,
    pub(super) key: SignerKey,
    /// The connections that refused the peer for a reason which this data does not show, such as a
    /// revocation status that was unknown.
    pub(crate) passed_over: Vec<String>,
    /// The key, if it is from DNS. Since format 3.
    #[serde(default)]
    pub(crate) dns_key: Option<Fingerprint>,
}

/// The source of a signer's key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum SignerKey {
    /// The connection lists the key (RFC 7670).
    Raw(Fingerprint),
    /// The key is published in DNS (RFC 4025).
    Dns,
    Certified(PeerChain),
}

/// A validated certification path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerChain {
    /// The peer's certificate and the intermediate ones, in DER.
    pub(super) certificates: Vec<ByteBuf>,
    /// The key hash and the certificate of the trust anchor, which is in the policy. `None` if the
    /// peer's certificate is trusted itself.
    pub(super) anchor: Option<([u8; KEY_HASH_LEN], Fingerprint)>,
    /// The calendar time at which the first certificate expires.
    pub(crate) not_after: UnixMillis,
    /// The CRL URIs that the certificates name.
    pub(crate) crl_uris: Vec<String>,
    /// The local users that the peer's certificate may belong to.
    pub(crate) users: Vec<String>,
    /// The certificate's [further names](Certificate::aliases).
    pub(crate) aliases: Vec<String>,
    /// Whether the connection had a source of revocation data for this path, or required one.
    pub(crate) is_revocable: bool,
}

/// The revocation data that a member has available.
#[derive(Clone, Debug, Default)]
pub struct KnownCrls {
    /// The CRLs from [`Policy::held_crls`].
    pub held: Vec<Arc<Crl>>,
    /// The CRLs that the member has fetched, by URI, regardless of age.
    pub fetched: BTreeMap<String, Vec<Arc<Crl>>>,
    /// What the cluster has found out about single certificates.
    pub statuses: Statuses,
}

impl KnownCrls {
    /// The policy's CRLs, those from these URIs, and the delta CRLs of both.
    pub(crate) fn at(&self, is_named: impl Fn(&String) -> bool) -> Vec<&Crl> {
        let named = self.fetched.iter().filter(|(uri, _)| is_named(uri));
        let complete = self.held.iter().chain(named.flat_map(|(_, lists)| lists));
        let delta_uris = complete.clone().flat_map(|crl| crl.delta_uris());
        let deltas = delta_uris.filter_map(|uri| self.fetched.get(uri)).flatten();
        complete.chain(deltas).map(|crl| &**crl).collect()
    }

    /// The statements about these certificates.
    pub(crate) fn about(&self, all: &[CertificateRef]) -> Vec<CertificateStatus> {
        all.iter().flat_map(|c| self.statuses.about(*c)).collect()
    }
}

/// The inputs by which a signer is checked again.
#[derive(Clone, Copy)]
pub(crate) struct Trust<'a> {
    pub(crate) policy: &'a Policy,
    pub(crate) crls: &'a KnownCrls,
    /// The calendar time.
    pub(crate) now: UnixMillis,
}

/// The fields of a certificate that can be read without full parsing.
struct Head<'a> {
    /// Without leading zeros.
    serial: &'a [u8],
    issuer: &'a [u8],
    spki: &'a [u8],
}

impl<'a> Head<'a> {
    fn of(der: &'a [u8]) -> Option<Self> {
        let mut fields = contents(contents(der).ok()?.tlv_bytes().ok()?).ok()?;
        // Version 1 has no field for the version.
        if Tag::peek(&fields).ok()? != Tag::Integer {
            fields.tlv_bytes().ok()?;
        }
        let serial = AnyRef::decode(&mut fields).ok()?.value();
        let zeros = serial.iter().take_while(|byte| **byte == 0).count();
        let [_algorithm, issuer, _validity, _subject, spki] =
            [(); 5].map(|()| fields.tlv_bytes().ok());
        Some(Self {
            serial: &serial[zeros..],
            issuer: issuer?,
            spki: spki?,
        })
    }
}

impl Signer {
    /// The signer's certificates, if it has any.
    pub(crate) fn chain(&self) -> Option<&PeerChain> {
        match &self.key {
            SignerKey::Certified(chain) => Some(chain),
            SignerKey::Raw(_) | SignerKey::Dns => None,
        }
    }

    /// Checks the signer against a connection's settings for a round. An expired certificate or an
    /// unknown revocation status is not an error here: neither a wrong calendar nor a server outage
    /// may close a tunnel (invariant 10). The SA has a deadline for the former.
    ///
    /// # Errors
    /// If the connection would refuse the signer.
    pub(crate) fn check(
        &self,
        connection: &Connection,
        round: usize,
        trust: Trust<'_>,
    ) -> Result<(), CertificateError> {
        let wanted = connection.remote_auth(round).certificates();
        let RemoteAuth::Pubkey {
            constraint,
            certificates: pinned,
            raw_keys,
            ipseckey,
            ..
        } = wanted
        else {
            return Err(CertificateError::Scheme);
        };
        if !self.schemes.iter().any(|scheme| constraint.allows(*scheme)) {
            return Err(CertificateError::Scheme);
        }
        let is_listed = |key: &Fingerprint| raw_keys.iter().any(|k| Fingerprint::of(k) == *key);
        let chain = match (&self.key, ipseckey) {
            (SignerKey::Dns, Some(_)) => return Ok(()),
            (SignerKey::Raw(key), None) if is_listed(key) => return Ok(()),
            (SignerKey::Certified(chain), None) => chain,
            _ => return Err(CertificateError::NotNamedKey),
        };
        let own = chain.certificates.first();
        let own = own.ok_or(CertificateError::Missing)?;
        let has_key = |key: &Vec<u8>| Head::of(own).is_some_and(|head| head.spki == key);
        if raw_keys.iter().any(has_key) || pinned.iter().any(|der| der[..] == own[..]) {
            return Ok(());
        }
        if !pinned.is_empty() {
            return Err(CertificateError::NotPinned);
        }
        let is_plain = !connection.auth.strict_eku && !constraint.is_post_quantum();
        match chain.at_a_glance(&wanted.anchors(trust.policy), trust) {
            Some(true) if is_plain => Ok(()),
            Some(false) => Err(CertificateError::UnknownIssuer),
            _ => chain.validate(wanted, connection.auth.strict_eku, trust),
        }
    }
}

impl PeerChain {
    /// Keeps the path that a connection has accepted in a round.
    pub(super) fn new(
        (own, issuers): (&Certificate, &[Certificate]),
        (connection, round): (&Connection, usize),
        policy: &Policy,
    ) -> Self {
        let all = || std::iter::once(own).chain(issuers);
        let issued = || all().take(issuers.len().max(1));
        let auth = connection.remote_auth(round);
        Self {
            certificates: issued().map(|c| ByteBuf::from(c.der.clone())).collect(),
            anchor: issuers
                .last()
                .map(|anchor| (anchor.key_hash(), Fingerprint::of(&anchor.der))),
            not_after: all().fold(own.not_after, |first, c| first.min(c.not_after)),
            crl_uris: issued().flat_map(|c| &c.crl_uris).cloned().collect(),
            users: own.users(),
            aliases: own.aliases(),
            is_revocable: !issuers.is_empty()
                && revocation_sources((own, issuers), auth, policy).is_some(),
        }
    }

    /// Whether a CA vouches for the peer's certificate, which is otherwise trusted itself.
    pub(crate) fn has_issuer(&self) -> bool {
        self.anchor.is_some()
    }

    /// The certificates that an issuer can revoke.
    pub(crate) fn revocable(&self) -> Vec<CertificateRef> {
        let Some((anchor, _)) = self.anchor else {
            return Vec::new();
        };
        let heads = Vec::from_iter(self.certificates.iter().filter_map(|der| Head::of(der)));
        let issuer_keys = heads.iter().skip(1).map(|head| key_hash(head.spki));
        let named = |(head, issuer_key): (&Head<'_>, _)| CertificateRef {
            name: IssuerSerial::new(head.issuer, head.serial),
            issuer_key,
        };
        let links = heads.iter().zip(issuer_keys.chain([anchor]));
        links.map(named).collect()
    }

    /// The names under which CRLs would list the certificates.
    pub(crate) fn serials(&self) -> impl Iterator<Item = IssuerSerial> {
        let heads = self.certificates.iter().filter_map(|der| Head::of(der));
        heads.map(|head| IssuerSerial::new(head.issuer, head.serial))
    }

    /// Whether a CA is the path's trust anchor, with exactly the certificate that the path was
    /// validated with.
    pub(super) fn ends_at(&self, authority: &Authority) -> bool {
        self.anchor.is_some_and(|(key_hash, certificate)| {
            authority.key_hash == key_hash && Fingerprint::of(&authority.certificate) == certificate
        })
    }

    /// Whether a CA is the path's anchor or one of its intermediate CAs.
    pub(super) fn passes(&self, authority: &Authority) -> bool {
        let mut between = self.certificates.iter().skip(1);
        self.ends_at(authority) || between.any(|der| der[..] == authority.certificate[..])
    }

    /// Whether the path is valid under these anchors, if that can be decided without cryptography.
    fn at_a_glance(&self, trusted: &[&Authority], trust: Trust<'_>) -> Option<bool> {
        let heads = self.certificates.iter().map(|der| Head::of(der));
        let heads: Vec<Head<'_>> = heads.collect::<Option<_>>()?;
        let known = || trusted.iter().copied().chain(&trust.policy.authorities);
        if !trusted.iter().any(|authority| self.passes(authority)) {
            // Another path would begin with a trusted CA, or with a configured intermediate one.
            let between = known().filter(|a| a.subject != a.issuer);
            let mut next = trusted.iter().copied().chain(between);
            let may_go_on = next.any(|a| heads.iter().any(|head| head.issuer == a.subject));
            return (!may_go_on).then_some(false);
        }
        let anchor = known().find(|authority| self.ends_at(authority))?;
        let goes_on =
            anchor.subject != anchor.issuer && known().any(|a| a.subject == anchor.issuer);
        let mut crls = trust
            .crls
            .held
            .iter()
            .chain(trust.crls.fetched.values().flatten());
        let is_listed = crls.any(|crl| heads.iter().any(|h| crl.lists(h.issuer, h.serial)));
        let is_reported = || {
            trust
                .crls
                .about(&self.revocable())
                .iter()
                .any(|s| s.revoked)
        };
        (!goes_on && !is_listed && !is_reported()).then_some(true)
    }

    /// Validates the certificates as a login does.
    fn validate(
        &self,
        wanted: &RemoteAuth,
        strict_eku: bool,
        Trust { policy, crls, now }: Trust<'_>,
    ) -> Result<(), CertificateError> {
        let all: Vec<&[u8]> = self.certificates.iter().map(|der| &der[..]).collect();
        let (own, sent) = all.split_first().ok_or(CertificateError::Missing)?;
        let own = Certificate::parse(own)?;
        // A CRL from a URI that is no longer configured does not count for a login either.
        let authorities = || policy.authorities.iter().chain(wanted.anchors(policy));
        let is_named = |uri: &String| {
            self.crl_uris.contains(uri) || authorities().any(|a| a.crl_uris.contains(uri))
        };
        let known = RevocationData {
            crls: &crls.at(is_named),
            outdated: &[],
            answers: &crls.about(&self.revocable()),
        };
        let revocation = Some((known, RevocationPolicy::Relaxed));
        let at = now.min(self.not_after).max(own.not_before);
        let issuers = check_certificate((&own, sent), wanted, policy, at, revocation)?;
        match strict_eku {
            true => usage::check_strictly(Some(&own), &issuers),
            false => Ok(()),
        }
    }
}

impl Policy {
    /// The CAs of the policy and those that its connections name, some of them more than once.
    pub fn all_authorities(&self) -> impl Iterator<Item = &Authority> {
        let auths = self
            .connections
            .representatives()
            .flat_map(Connection::remote_auths);
        let named = auths.flat_map(|auth| match auth.certificates() {
            RemoteAuth::Pubkey { authorities, .. } => &authorities[..],
            RemoteAuth::Psk | RemoteAuth::Eap(_) => &[],
        });
        self.authorities.iter().chain(named)
    }

    /// The CRLs that are part of the policy, each once.
    pub fn held_crls(&self) -> Vec<Arc<Vec<u8>>> {
        let mut all = Vec::new();
        let holders = self.all_authorities().chain(&self.former_authorities);
        for crl in holders.filter_map(|a| a.crl.as_ref()) {
            if !all.contains(crl) {
                all.push(Arc::clone(crl));
            }
        }
        all
    }

    /// The CRL URIs that the policy names, some of them more than once.
    pub(crate) fn crl_uris(&self) -> impl Iterator<Item = &String> {
        self.all_authorities().flat_map(|a| &a.crl_uris)
    }
}
