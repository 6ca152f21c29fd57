//! Peer verification: checks the peer's certificate and its signature with the certified key.
//!
//! This can take milliseconds, so it does not run inside a step. The step emits
//! [`crate::sa::Question::Verify`], and the caller runs [`Verification::run`] where it blocks
//! nothing else.

use super::{
    Certificate, CertificateError, CertificateRef, KnownCrls, MAX_CERTIFICATES, PeerChain,
    RevocationData, Signer, Trust,
    ocsp::OcspQuery,
    path::{self, PathParams},
    signer::SignerKey,
    usage,
};
use crate::{
    identity::Identity,
    ipseckey::{DnsKeyError, KeyAnswer, KeyQuery},
    policy::{Authority, Connection, Policy, RemoteAuth, RevocationPolicy},
    record::Fingerprint,
    signature::{Constraint, PeerSignature},
};
use evergate_model::UnixMillis;
use std::sync::Arc;

evergate_catalog::limits! {
    /// CRLs checked per peer. Two for each certificate of a long chain.
    const MAX_CRLS: usize = 16;
    /// OCSP responders queried per certificate. Each may cost a time-out.
    const MAX_RESPONDERS: usize = 2;

    /// Lookups in DNS for one peer. Connections share one unless their settings differ.
    const MAX_KEY_QUERIES: usize = 2;
}

/// Encodings of CERT payloads (RFC 7296 §3.6).
pub(crate) mod encoding {
    /// X.509 certificate for signatures.
    pub(crate) const X509: u8 = 4;
    /// Raw public key (RFC 7670 §3).
    pub(crate) const RAW_KEY: u8 = 15;
    /// Hash and URL of a certificate.
    pub(crate) const HASH_AND_URL: u8 = 12;
    /// Hash and URL of a certificate bundle.
    pub(crate) const HASH_AND_URL_BUNDLE: u8 = 13;
}

/// The credentials that a peer presented.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerCredentials {
    /// The peer's certificates, its own first, in DER.
    pub certificates: Vec<Vec<u8>>,
    /// The peer's raw public key, SubjectPublicKeyInfo in DER (RFC 7670 §3).
    pub raw_key: Option<Vec<u8>>,
    /// Whether any certificate was sent as hash and URL.
    pub hash_and_url: bool,
}

impl PeerCredentials {
    /// Collects credentials from the encodings and data of CERT payloads. Unknown encodings are
    /// skipped (RFC 7296 §3.6).
    ///
    /// # Errors
    /// If they exceed the count or size limits.
    pub fn collect<'a>(
        payloads: impl Iterator<Item = (u8, &'a [u8])>,
    ) -> Result<Self, CertificateError> {
        let mut evidence = Self::default();
        for (kind, data) in payloads {
            match kind {
                encoding::X509 => {
                    if evidence.certificates.len() == MAX_CERTIFICATES {
                        return Err(CertificateError::TooMany);
                    }
                    if data.len() > super::MAX_CERTIFICATE {
                        return Err(CertificateError::TooLong);
                    }
                    evidence.certificates.push(data.to_vec());
                }
                encoding::RAW_KEY => {
                    if evidence.raw_key.is_some() || data.len() > super::MAX_RAW_KEY {
                        return Err(CertificateError::RawKey);
                    }
                    evidence.raw_key = Some(data.to_vec());
                }
                encoding::HASH_AND_URL | encoding::HASH_AND_URL_BUNDLE => {
                    evidence.hash_and_url = true;
                }
                _ => {}
            }
        }
        Ok(evidence)
    }
}

/// A request to verify a peer's identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verification {
    /// The claimed identity.
    pub id: Identity,
    /// The credentials that the peer presented.
    pub credentials: PeerCredentials,
    /// The peer's AUTH payload.
    pub signed: PeerSignature,
    /// The octets signed by the AUTH payload (RFC 7296 §2.15).
    pub octets: Vec<u8>,
    /// Candidate connections, in order. The first that accepts the peer is selected.
    pub candidates: Vec<String>,
    /// The authentication round, from 0 (RFC 4739).
    pub round: usize,
}

/// The result of a successful verification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedIdentity {
    /// The connection that accepts the peer.
    pub connection: String,
    /// The peer's certificate; `None` if the connection pins its public key.
    pub certificate: Option<Certificate>,
    /// The certificate's issuers, up to the trust anchor; empty if the connection pins the
    /// certificate.
    pub issuers: Vec<Certificate>,
    /// The data that the SA's record keeps of this verification.
    pub signer: Signer,
}

/// The key that verifies a peer's signature.
enum Accepted {
    /// A key that the connection lists.
    Listed(Fingerprint),
    /// A key in DNS.
    Published(Fingerprint),
    /// The key of this certificate, which has these issuers.
    Certified(Box<Certificate>, Vec<Certificate>),
}

/// Sources of revocation data for a peer's chain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RevocationSources {
    /// OCSP queries, one for each certificate that has responders.
    pub ocsp_queries: Vec<OcspQuery>,
    /// CRL URIs. Not needed if OCSP covers every certificate.
    pub crl_uris: Vec<String>,
    /// The CRLs that the policy holds. They apply regardless of OCSP responses.
    pub held_crls: Vec<Arc<Vec<u8>>>,
    /// The certificates whose status is needed.
    pub certificates: Vec<CertificateRef>,
    /// The public keys of their issuers, which sign the CRLs.
    pub issuer_keys: Vec<Vec<u8>>,
}

impl RevocationSources {
    /// Merges the sources of another chain. Returns `false` if none was new.
    pub fn add(&mut self, more: Self) -> bool {
        fn add<T: PartialEq>(to: &mut Vec<T>, more: Vec<T>) -> bool {
            let before = to.len();
            for one in more {
                if !to.contains(&one) {
                    to.push(one);
                }
            }
            to.len() > before
        }
        let inquiries = add(&mut self.ocsp_queries, more.ocsp_queries);
        let crl_uris = add(&mut self.crl_uris, more.crl_uris);
        let certificates = add(&mut self.certificates, more.certificates);
        let held_crls = add(&mut self.held_crls, more.held_crls);
        // A new key comes only with a new certificate.
        add(&mut self.issuer_keys, more.issuer_keys);
        inquiries || crl_uris || held_crls || certificates
    }
}

impl Verification {
    /// Verifies the peer. `known` holds the revocation data; without it, revocation is not checked.
    ///
    /// # Errors
    /// If no connection accepts the peer; the error is that of the first candidate.
    pub fn run(
        &self,
        policy: &Policy,
        now: UnixMillis,
        known: Option<RevocationData<'_>>,
    ) -> Result<VerifiedIdentity, CertificateError> {
        self.run_with_keys(policy, now, known, &[])
    }

    /// The lookups in DNS whose answers [`Self::run_with_keys`] needs.
    pub fn key_queries(&self, policy: &Policy) -> Vec<KeyQuery> {
        let mut all = Vec::new();
        for connection in self.candidates.iter().filter_map(|c| policy.connection(c)) {
            if let Some(Ok(query)) = self.key_query(policy, connection)
                && all.len() < MAX_KEY_QUERIES
                && !all.contains(&query)
            {
                all.push(query);
            }
        }
        all
    }

    /// Like [`Self::run`], for a policy that may have peers' keys in DNS.
    ///
    /// # Errors
    /// If no connection accepts the peer; the error is that of the first candidate.
    pub fn run_with_keys(
        &self,
        policy: &Policy,
        now: UnixMillis,
        known: Option<RevocationData<'_>>,
        published: &[(KeyQuery, KeyAnswer)],
    ) -> Result<VerifiedIdentity, CertificateError> {
        let mut first = None;
        for candidate in &self.candidates {
            let Some(connection) = policy.connection(candidate) else {
                continue;
            };
            let wanted = connection.remote_auth(self.round).certificates();
            let found = match self.key_query(policy, connection) {
                Some(query) => {
                    let found = self.by_dns_key(wanted, query, published);
                    found.map(Accepted::Published)
                }
                None => self.verify_against(wanted, policy, now, known),
            };
            let found = found.and_then(|accepted| {
                if let Accepted::Certified(certificate, issuers) = &accepted
                    && connection.auth.strict_eku
                {
                    usage::check_strictly(Some(certificate), issuers)?;
                }
                Ok(accepted)
            });
            match found {
                Ok(accepted) => return Ok(self.verified(accepted, connection, policy, now)),
                Err(error) => first = first.or(Some(error)),
            }
        }
        Err(first.unwrap_or(CertificateError::Missing))
    }

    /// The result for the first candidate that accepts the peer.
    fn verified(
        &self,
        accepted: Accepted,
        connection: &Connection,
        policy: &Policy,
        now: UnixMillis,
    ) -> VerifiedIdentity {
        let mut dns_key = None;
        let (key, certificate, issuers) = match accepted {
            Accepted::Listed(key) => (SignerKey::Raw(key), None, Vec::new()),
            Accepted::Published(key) => {
                dns_key = Some(key);
                (SignerKey::Dns, None, Vec::new())
            }
            Accepted::Certified(own, issuers) => {
                let chain = PeerChain::new((&own, &issuers), (connection, self.round), policy);
                (SignerKey::Certified(chain), Some(*own), issuers)
            }
        };
        let mut signer = Signer {
            schemes: self.signed.schemes().to_vec(),
            key,
            passed_over: Vec::new(),
            dns_key,
        };
        let crls = &KnownCrls::default();
        let trust = Trust { policy, crls, now };
        let refused = self
            .candidates
            .iter()
            .take_while(|c| **c != connection.name);
        let refused = refused.filter_map(|name| policy.connection(name));
        let unexplained = refused.filter(|c| signer.check(c, self.round, trust).is_ok());
        signer.passed_over = unexplained.map(|c| c.name.clone()).collect();
        VerifiedIdentity {
            connection: connection.name.clone(),
            certificate,
            issuers,
            signer,
        }
    }

    /// Verifies the peer against one connection's requirements.
    fn verify_against(
        &self,
        wanted: &RemoteAuth,
        policy: &Policy,
        now: UnixMillis,
        known: Option<RevocationData<'_>>,
    ) -> Result<Accepted, CertificateError> {
        let RemoteAuth::Pubkey {
            constraint,
            certificates: pinned,
            raw_keys,
            revocation,
            ..
        } = wanted
        else {
            return Err(CertificateError::Scheme);
        };
        if !self.signed.is_allowed(constraint) {
            return Err(CertificateError::Scheme);
        }
        if !raw_keys.is_empty() {
            let found = self.by_raw_key(raw_keys, constraint);
            if found.is_ok() || !wanted.takes_certificates(policy) {
                return found.map(Accepted::Listed);
            }
        }
        let certificate = self.certificate(pinned)?;
        certificate.check_key_size()?;
        // Check the signature first: it is cheapest, and a peer without the key learns nothing
        // about the chain.
        if self
            .signed
            .verify(&certificate.spki, &self.octets, constraint)
            .is_none()
        {
            return Err(CertificateError::Auth);
        }
        if !certificate.confirms(&self.id) {
            return Err(match &self.id {
                Identity::Dn(der) if der.len() <= 2 => CertificateError::EmptyIdentity,
                id => CertificateError::Identity(id.clone()),
            });
        }
        let issuers = if pinned.is_empty() {
            let revocation = known.map(|known| (known, *revocation));
            let sent = self.credentials.certificates.iter().skip(1);
            let sent: Vec<&[u8]> = sent.map(Vec::as_slice).collect();
            check_certificate((&certificate, &sent), wanted, policy, now, revocation)?
        } else {
            check_pinned(&certificate, now)?;
            Vec::new()
        };
        Ok(Accepted::Certified(Box::new(certificate), issuers))
    }

    /// Verifies the signature against the connection's pinned public keys (RFC 7670), or only the
    /// presented one if the peer sent a key. The connection binds these keys to the identity, so no
    /// further check is needed.
    fn by_raw_key(
        &self,
        named: &[Vec<u8>],
        constraint: &Constraint,
    ) -> Result<Fingerprint, CertificateError> {
        let shown = self.credentials.raw_key.as_ref();
        if shown.is_some_and(|key| !named.contains(key)) {
            return Err(CertificateError::NotNamedKey);
        }
        let signs = |key: &&Vec<u8>| self.signed.verify(key, &self.octets, constraint).is_some();
        let mut possible = named.iter().filter(|key| shown.is_none_or(|s| s == *key));
        let key = possible.find(signs).ok_or(CertificateError::Auth)?;
        Ok(Fingerprint::of(key))
    }

    /// The lookup that a connection needs; `None` if its keys are not in DNS.
    fn key_query(
        &self,
        policy: &Policy,
        connection: &Connection,
    ) -> Option<Result<KeyQuery, DnsKeyError>> {
        let source = connection.remote_auth(self.round).dns_key_source()?;
        Some(KeyQuery::new(policy, self.round, source, &self.id))
    }

    /// Verifies the signature against the keys that DNS has for the claimed identity (RFC 4025).
    /// Credentials that the peer presented are ignored.
    fn by_dns_key(
        &self,
        wanted: &RemoteAuth,
        query: Result<KeyQuery, DnsKeyError>,
        published: &[(KeyQuery, KeyAnswer)],
    ) -> Result<Fingerprint, CertificateError> {
        let constraint = match wanted {
            RemoteAuth::Pubkey { constraint, .. } if self.signed.is_allowed(constraint) => {
                constraint
            }
            _ => return Err(CertificateError::Scheme),
        };
        let keys = query.and_then(|query| {
            let answer = published.iter().find(|(asked, _)| *asked == query);
            answer.map_or(Err(DnsKeyError::Busy), |(_, answer)| answer.clone())
        });
        let signs = |key: &Vec<u8>| self.signed.verify(key, &self.octets, constraint).is_some();
        let key = keys.map_err(CertificateError::Dns)?.into_iter().find(signs);
        let key = key.ok_or(CertificateError::Dns(DnsKeyError::OtherKey))?;
        Ok(Fingerprint::of(&key))
    }

    /// The certificate to verify: the one the peer sent, or else the pinned one that matches its
    /// identity.
    fn certificate(&self, pinned: &[Vec<u8>]) -> Result<Certificate, CertificateError> {
        if let Some(own) = self.credentials.certificates.first() {
            if !pinned.is_empty() && !pinned.contains(own) {
                return Err(CertificateError::NotPinned);
            }
            return Certificate::parse(own);
        }
        if self.credentials.hash_and_url {
            return Err(CertificateError::HashAndUrl);
        }
        let mut known = pinned.iter().filter_map(|der| Certificate::parse(der).ok());
        known
            .find(|c| c.confirms(&self.id))
            .ok_or(CertificateError::Missing)
    }

    /// The revocation sources for the chain, from the configuration and the certificates. Returns
    /// `None` if no check is needed: the connection pins its certificates, or there are no sources
    /// and none are required.
    pub fn sources(
        &self,
        verified: &VerifiedIdentity,
        policy: &Policy,
    ) -> Option<RevocationSources> {
        let connection = policy.connection(&verified.connection)?;
        let path = (verified.certificate.as_ref()?, &verified.issuers[..]);
        revocation_sources(path, connection.remote_auth(self.round), policy)
    }
}

/// Validates a peer's certificate, with the others that it has sent, against the CAs that are
/// trusted for it. Returns its issuers.
pub(super) fn check_certificate(
    (certificate, sent): (&Certificate, &[&[u8]]),
    wanted: &RemoteAuth,
    policy: &Policy,
    now: UnixMillis,
    revocation: Option<(RevocationData<'_>, RevocationPolicy)>,
) -> Result<Vec<Certificate>, CertificateError> {
    let trusted = wanted.anchors(policy);
    let anchors: Vec<&[u8]> = trusted.iter().map(|a| &a.certificate[..]).collect();
    let known = policy.authorities.iter().map(|a| &a.certificate[..]);
    let others: Vec<&[u8]> = sent.iter().copied().chain(known.clone()).collect();
    let configured: Vec<&[u8]> = known.chain(anchors.iter().copied()).collect();
    let params = PathParams {
        others: &others,
        anchors: &anchors,
        configured: &configured,
        now,
        revocation,
    };
    let issuers = path::verify(certificate, params)?;
    // An attacker who breaks an issuer's key can certify any ML-DSA key.
    if matches!(wanted, RemoteAuth::Pubkey { constraint, .. } if constraint.is_post_quantum())
        && let Some(issuer) = issuers.iter().find(|i| !i.key.is_post_quantum())
    {
        return Err(CertificateError::ClassicalIssuer(issuer.key));
    }
    Ok(issuers)
}

/// See [`Verification::sources`].
pub(super) fn revocation_sources(
    (certificate, issuers): (&Certificate, &[Certificate]),
    auth: &RemoteAuth,
    policy: &Policy,
) -> Option<RevocationSources> {
    let RemoteAuth::Pubkey {
        certificates,
        authorities,
        revocation,
        ..
    } = auth.certificates()
    else {
        return None;
    };
    if !certificates.is_empty() {
        return None;
    }
    let all = || policy.authorities.iter().chain(authorities);
    let path: Vec<&Certificate> = std::iter::once(certificate).chain(issuers).collect();
    let links = || path.windows(2).map(|link| (link[0], link[1]));
    let sources = RevocationSources {
        ocsp_queries: links()
            .filter_map(|(certificate, issuer)| ocsp_query(certificate, issuer, all()))
            .collect(),
        crl_uris: crl_uris(&path, all()),
        held_crls: policy
            .crl_holders()
            .chain(authorities)
            .filter(|a| path.iter().any(|c| c.subject == a.subject))
            .filter_map(|a| a.crl.clone())
            .collect(),
        certificates: links()
            .map(|(certificate, issuer)| CertificateRef::of(certificate, issuer))
            .collect(),
        issuer_keys: issuers.iter().map(|issuer| issuer.spki.clone()).collect(),
    };
    let none = sources.held_crls.is_empty()
        && sources.ocsp_queries.is_empty()
        && sources.crl_uris.is_empty();
    // A source that we cannot use is reported, also where the policy goes without it.
    let is_wanted = *revocation == RevocationPolicy::Strict
        || links().any(|(issued, _)| issued.names_status_source);
    (!none || is_wanted).then_some(sources)
}

/// Collects CRL URIs: those configured for the chain's CAs, those in its certificates, then those
/// of all other CAs. Other certificates sent by the peer are ignored, since anyone can create one.
fn crl_uris<'a>(
    path: &[&Certificate],
    authorities: impl Iterator<Item = &'a Authority>,
) -> Vec<String> {
    let in_path = |a: &&Authority| path.iter().any(|c| c.der == a.certificate);
    let (own, others): (Vec<_>, Vec<_>) = authorities.partition(in_path);
    let configured = |of: Vec<&'a Authority>| of.into_iter().flat_map(|a| &a.crl_uris);
    let named = path.iter().flat_map(|c| &c.crl_uris);
    let mut uris: Vec<String> = Vec::new();
    for uri in configured(own).chain(named).chain(configured(others)) {
        if uris.len() < MAX_CRLS && !uris.contains(uri) {
            uris.push(uri.clone());
        }
    }
    uris
}

/// Builds the OCSP query for a certificate: the responders configured for its issuer first, then
/// those in the certificate.
fn ocsp_query<'a>(
    certificate: &Certificate,
    issuer: &Certificate,
    authorities: impl Iterator<Item = &'a Authority>,
) -> Option<OcspQuery> {
    let of_issuer = authorities.filter(|a| a.certificate == issuer.der);
    let configured = of_issuer.flat_map(|a| a.ocsp_uris.iter());
    let mut uris: Vec<String> = Vec::new();
    for uri in configured.chain(&certificate.ocsp_uris) {
        if uris.len() < MAX_RESPONDERS && !uris.contains(uri) {
            uris.push(uri.clone());
        }
    }
    if uris.is_empty() {
        return None;
    }
    OcspQuery::new(certificate, issuer, uris)
}

/// Checks the key usage and validity period of a pinned certificate.
fn check_pinned(certificate: &Certificate, now: UnixMillis) -> Result<(), CertificateError> {
    if !certificate.may_sign {
        return Err(CertificateError::KeyUsage);
    }
    certificate.check_time(now)
}
