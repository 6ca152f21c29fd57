//! The proof that a peer gave when it authenticated, kept so that it can be
//! [judged again](crate::sa::Judge) under a later policy.

use crate::{
    certificate::{PeerChain, Signer, VerifiedIdentity},
    crypto::IkeSuite,
    fingerprint::Fingerprint,
    identity::Identity,
    policy::{EapType, Policy},
};
use evergate_model::{Secret, ShortList};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// The facts of a full authentication. Rekeys and resumptions pass them on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proof {
    /// Our address and the peer's at the authentication or resumption. `None` if we initiated to an
    /// address that the connection does not list, as after a redirect.
    pub(crate) ends: Option<(IpAddr, IpAddr)>,
    /// The suite at that time, which a rekey may change.
    pub(crate) suite: Option<IkeSuite>,
    /// Whether the initiator named the identity that it expects of us.
    pub(crate) named_us: bool,
    /// The post-quantum pre-shared key, if one was mixed in.
    pub(crate) ppk: Option<UsedPpk>,
    /// The peer's credentials, in the order of their rounds (RFC 4739).
    pub(crate) credentials: ShortList<ProvenCredential>,
}

/// A post-quantum pre-shared key from which the keys of an IKE SA derive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsedPpk {
    /// The key.
    pub(crate) key: Fingerprint,
    /// Whether it was mixed in before IKE_AUTH (RFC 9867).
    pub(crate) is_early: bool,
}

impl UsedPpk {
    pub(crate) fn new(key: &Secret, is_early: bool) -> Self {
        let key = Fingerprint::of(key.expose());
        Self { key, is_early }
    }
}

/// One credential of a peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProvenCredential {
    /// The credential's round, from 0.
    pub(crate) round: usize,
    /// Our identity and the peer's in that round; `None` for those of the IKE SA, and with EAP.
    pub(crate) identities: Option<Box<(Identity, Identity)>>,
    pub(crate) evidence: Evidence,
}

/// The way in which a peer has proved an identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Evidence {
    /// By this pre-shared key.
    Psk(Fingerprint),
    /// By a signature in AUTH.
    Signature(Box<Signer>),
    /// By a signature in EAP-TLS, as client or as server.
    Tls(Box<Signer>),
    /// By the password of a local user.
    Password,
    /// By RADIUS, with this EAP method. The login names the server group.
    Radius(EapType),
}

impl Proof {
    fn note(&mut self, round: usize, ids: Option<(&Identity, &Identity)>, evidence: Evidence) {
        // A method that starts over replaces what its first attempt has proved.
        let is_eap = ids.is_none();
        self.credentials
            .retain(|c| c.round != round || c.identities.is_none() != is_eap);
        self.credentials.push(ProvenCredential {
            round,
            identities: ids.map(|(local, remote)| Box::new((local.clone(), remote.clone()))),
            evidence,
        });
    }

    /// Records that the peer has the pre-shared key of our identity and its own.
    pub(crate) fn note_psk(&mut self, round: usize, ids: (&Identity, &Identity), policy: &Policy) {
        if let Some(key) = policy.secret(ids.0, ids.1) {
            let evidence = Evidence::Psk(Fingerprint::of(key.expose()));
            self.note(round, Some(ids), evidence);
        }
    }

    /// Records a verified signature in AUTH.
    pub(crate) fn note_signature(
        &mut self,
        round: usize,
        ids: (&Identity, &Identity),
        verified: &VerifiedIdentity,
    ) {
        let evidence = Evidence::Signature(Box::new(verified.signer.clone()));
        self.note(round, Some(ids), evidence);
    }

    /// Records a verified signature in EAP-TLS.
    pub(crate) fn note_tls(&mut self, round: usize, verified: &VerifiedIdentity) {
        self.note_eap(round, Evidence::Tls(Box::new(verified.signer.clone())));
    }

    /// Records the success of an EAP method.
    pub(crate) fn note_eap(&mut self, round: usize, evidence: Evidence) {
        self.note(round, None, evidence);
    }

    /// Drops data that an IKE SA with these identities already stores.
    pub(crate) fn compact(&mut self, of_sa: (&Identity, &Identity)) {
        for credential in &mut *self.credentials {
            credential
                .identities
                .take_if(|ids| (&ids.0, &ids.1) == of_sa);
        }
    }

    /// The peer's certificates, with their rounds.
    pub(crate) fn chains(&self) -> impl Iterator<Item = (usize, &PeerChain)> {
        self.credentials.iter().filter_map(|c| match &c.evidence {
            Evidence::Signature(signer) | Evidence::Tls(signer) => Some((c.round, signer.chain()?)),
            Evidence::Psk(_) | Evidence::Password | Evidence::Radius(_) => None,
        })
    }

    /// The peer's keys from DNS, each with its credential.
    pub(crate) fn dns_keys(&self) -> impl Iterator<Item = (&ProvenCredential, Fingerprint)> {
        self.credentials.iter().filter_map(|c| match &c.evidence {
            Evidence::Signature(signer) => Some((c, signer.dns_key?)),
            _ => None,
        })
    }

    pub(super) fn forget_dns_keys(&mut self) {
        for credential in &mut *self.credentials {
            if let Evidence::Signature(signer) = &mut credential.evidence {
                signer.dns_key = None;
            }
        }
    }

    /// The CRL URIs that the peer's certificates name.
    pub fn crl_uris(&self) -> impl Iterator<Item = &String> {
        self.chains().flat_map(|(_, chain)| &chain.crl_uris)
    }

    /// Whether the peer has authenticated with a certificate.
    pub fn has_certificates(&self) -> bool {
        self.chains().next().is_some()
    }
}
