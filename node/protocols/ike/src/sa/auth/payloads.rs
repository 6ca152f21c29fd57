//! CERTREQ payloads (RFC 7296 §3.7).

use crate::{
    certificate::{KEY_HASH_LEN, encoding},
    policy::{Connection, Credential, Policy, PublicCredential},
    signature::{ANY_AUTHORITY, KeyKind},
    wire::Payload,
};

evergate_catalog::limits! {
    /// CAs listed in our CERTREQ. IKE_SA_INIT has to fit into one datagram.
    const MAX_AUTHORITIES: usize = 32;
    /// CAs read from a peer's CERTREQ. More than anyone trusts for IKE.
    const MAX_REQUESTED: usize = 256;
}

/// Builds CERTREQ payloads for the CAs that these connections trust, and for raw public keys (RFC
/// 7670 §3). Empty if no peer uses signatures.
pub(in crate::sa) fn certificate_requests<'a>(
    policy: &Policy,
    connections: impl Iterator<Item = &'a Connection>,
) -> impl Iterator<Item = Payload> {
    let mut names: Vec<[u8; KEY_HASH_LEN]> = Vec::new();
    let mut certificates = false;
    let mut raw_keys = false;
    let asking = connections.filter(|c| c.auth.send_certreq);
    for remote in asking.flat_map(Connection::remote_auths) {
        certificates |= remote.takes_certificates(policy);
        raw_keys |= remote.takes_raw_keys();
        for authority in remote.anchors(policy) {
            if names.len() < MAX_AUTHORITIES && !names.contains(&authority.key_hash) {
                names.push(authority.key_hash);
            }
        }
    }
    let request = |encoding, data| Payload::CertReq { encoding, data };
    let certificates = certificates.then(|| request(encoding::X509, names.concat()));
    let raw_keys = raw_keys.then(|| request(encoding::RAW_KEY, Vec::new()));
    certificates.into_iter().chain(raw_keys)
}

/// The contents of a peer's CERTREQ payloads.
#[derive(Debug, Default)]
pub(in crate::sa) struct CertRequests {
    /// The requested CAs; `None` if no X.509 certificate is requested.
    authorities: Option<Vec<[u8; KEY_HASH_LEN]>>,
    /// Whether a raw public key is requested.
    raw_key: bool,
    /// Whether the peer is an initiator that requests nothing.
    silent: bool,
}

impl CertRequests {
    /// Reads the requests in an initiator's IKE_AUTH.
    pub(in crate::sa) fn of_initiator(payloads: &[Payload]) -> Self {
        let requested = Self::of(payloads);
        Self {
            silent: requested.authorities.is_none() && !requested.raw_key,
            ..requested
        }
    }

    /// Whether the peer may need this certificate although it has not asked for one.
    pub(super) fn may_need(&self, credential: &Credential) -> bool {
        self.silent && matches!(credential.shown, PublicCredential::Chain(_))
    }

    /// Whether this is the best guess for such a peer: Android, and iOS without a profile, verify
    /// only RSA.
    pub(super) fn presumes(&self, credential: &Credential) -> bool {
        self.may_need(credential) && credential.key == KeyKind::Rsa
    }

    pub(in crate::sa) fn of(payloads: &[Payload]) -> Self {
        let mut requested = Self::default();
        for payload in payloads {
            let Payload::CertReq { encoding, data } = payload else {
                continue;
            };
            match *encoding {
                encoding::X509 => {
                    let (names, _) = data.as_chunks::<KEY_HASH_LEN>();
                    let authorities = requested.authorities.get_or_insert_with(Vec::new);
                    authorities.extend(names.iter().take(MAX_REQUESTED));
                }
                encoding::RAW_KEY => requested.raw_key = true,
                _ => {}
            }
        }
        requested
    }

    /// Whether the credential is an exact match: a requested raw key, or issued by a requested CA.
    pub(super) fn names(&self, credential: &Credential) -> bool {
        match (&credential.shown, &self.authorities) {
            (PublicCredential::RawKey(_), _) => self.raw_key,
            (PublicCredential::Chain(_), Some(asked)) => {
                credential.issuers.iter().any(|i| asked.contains(i))
            }
            (PublicCredential::Chain(_), None) => false,
        }
    }

    /// Whether an announcement with this Cert Link holds for the credential. A link counts the
    /// requested CAs from 1, and means nothing without any (RFC 9593 §3.2.2).
    pub(in crate::sa) fn links(&self, link: u8, credential: &Credential) -> bool {
        let asked = self.authorities.as_deref().unwrap_or_default();
        let is_issuer = |authority| credential.issuers.contains(authority);
        link == ANY_AUTHORITY
            || asked.is_empty()
            || asked.get(usize::from(link) - 1).is_some_and(is_issuer)
    }

    /// Whether the peer requests this kind of credential.
    pub(super) fn wants(&self, credential: &Credential) -> bool {
        match credential.shown {
            PublicCredential::RawKey(_) => self.raw_key,
            PublicCredential::Chain(_) => self.authorities.is_some(),
        }
    }
}
