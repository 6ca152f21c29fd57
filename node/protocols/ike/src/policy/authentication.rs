//! Authentication settings of a connection: methods, keys, certificates and CAs.

use super::{Interned, LocalEap, LocalRound, Policy, RemoteEap, RemoteRound};
use crate::{
    certificate::{Certificate, CertificateError, KEY_HASH_LEN},
    ipseckey::DnsKeySource,
    signature::{Constraint, KeyKind},
};
use evergate_model::{Secret, UnixMillis};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Authentication settings for both ends of a connection. Defaults to pre-shared keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authentication {
    /// Our authentication method.
    pub local: LocalAuth,
    /// The peer's authentication method.
    pub remote: RemoteAuth,
    /// Our additional authentication rounds (RFC 4739), in order.
    pub more_local: Vec<LocalRound>,
    /// The peer's additional authentication rounds.
    pub more_remote: Vec<RemoteRound>,
    /// The condition for sending our certificate.
    pub send_cert: SendCert,
    /// Whether to send a CERTREQ listing the trusted CAs.
    pub send_certreq: bool,
    /// Whether to announce the methods that the peer may use (RFC 9593).
    pub send_supported_auth_methods: bool,
    /// Whether an extended key usage in the peer's chain must name IKE (RFC 4945 §5.1.3.12).
    pub strict_eku: bool,
    /// Post-quantum pre-shared keys (RFC 8784), if any are to be used.
    pub ppk: Option<PpkUse>,
    /// Whether AUTH covers both IKE_SA_INIT messages.
    pub downgrade_prevention: DowngradePrevention,
}

/// Use of downgrade prevention (draft-ietf-ipsecme-ikev2-downgrade-prevention).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DowngradePrevention {
    /// Do not announce it.
    No,
    /// Use it if the peer supports it.
    #[default]
    Yes,
    /// Refuse peers without it.
    Require,
}

/// Settings for post-quantum pre-shared keys (RFC 8784).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PpkUse {
    /// The PPK identity that we send as initiator.
    pub id: Option<Vec<u8>>,
    /// Whether peers without a PPK are rejected.
    pub required: bool,
    /// Whether the PPK is mixed in before IKE_AUTH.
    pub intermediate: PpkIntermediate,
}

/// Use of a PPK in IKE_INTERMEDIATE (RFC 9867), where it also protects IKE_AUTH and the IKE SA.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PpkIntermediate {
    /// Do not announce it.
    No,
    /// Use it if the peer supports it, and RFC 8784 otherwise.
    #[default]
    Yes,
    /// Refuse peers without it.
    Require,
}

/// A post-quantum pre-shared key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ppk {
    /// Unique name.
    pub name: String,
    /// The identities by which peers name it.
    pub ids: Vec<Vec<u8>>,
    /// The key.
    pub secret: Secret,
}

/// Our authentication method.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LocalAuth {
    /// With a pre-shared key.
    #[default]
    Psk,
    /// With a signature.
    Pubkey {
        /// The signature schemes that we may use.
        constraint: Constraint,
        /// Our certificates and raw public keys, the preferred one first; empty only with `acme`.
        credentials: Interned<Credential>,
        /// The name of an ACME certificate. [`Policy::add_issued`] adds it to `credentials`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        acme: Option<String>,
    },
    /// By EAP.
    Eap(Box<LocalEap>),
}

/// A local certificate or raw public key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    /// The public part, presented to peers.
    pub shown: PublicCredential,
    /// DER of the certificate's subject; empty without one.
    pub subject: Vec<u8>,
    /// The kind of its key.
    pub key: KeyKind,
    /// The name of its private key.
    pub private_key: String,
    /// Key hashes of its known issuers, matched against CERTREQ payloads.
    pub issuers: Vec<[u8; KEY_HASH_LEN]>,
}

/// The public part of a credential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PublicCredential {
    /// The certificate and its intermediates, in DER.
    Chain(Vec<Vec<u8>>),
    /// DER of the SubjectPublicKeyInfo (RFC 7670).
    RawKey(Vec<u8>),
}

/// The authentication method required of the peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RemoteAuth {
    /// With a pre-shared key.
    #[default]
    Psk,
    /// With a signature.
    Pubkey {
        /// The accepted signature schemes.
        constraint: Constraint,
        /// The CAs trusted for this peer; empty for all CAs of the policy.
        authorities: Interned<Authority>,
        /// Pinned certificates, accepted regardless of issuer; empty to accept any issued by a
        /// trusted CA.
        certificates: Vec<Vec<u8>>,
        /// The public keys that are accepted without a certificate (RFC 7670), as
        /// SubjectPublicKeyInfo in DER.
        raw_keys: Vec<Vec<u8>>,
        /// The DNS source of the peer's keys (RFC 4025). If set, nothing else is accepted.
        #[serde(default)]
        ipseckey: Option<Box<DnsKeySource>>,
        /// The revocation policy.
        revocation: RevocationPolicy,
    },
    /// By EAP.
    Eap(Box<RemoteEap>),
}

/// Strictness of revocation checking.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RevocationPolicy {
    /// Require a current, unrevoked status for every certificate in the chain.
    Strict,
    /// Require a status only for certificates that name a source of it. The last one counts for
    /// the [grace](crate::certificate::STATUS_GRACE).
    #[default]
    IfUri,
    /// Reject only certificates known to be revoked.
    Relaxed,
}

/// The condition for sending our certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SendCert {
    /// Always.
    Always,
    /// Send it if the peer sent a CERTREQ.
    IfAsked,
    /// Never: the peer has it.
    Never,
    /// Send it if the peer sent a CERTREQ, and as responder also if it did not. Android never asks,
    /// and Apple's clients only if their profile names the issuer.
    #[default]
    Auto,
}

/// A certification authority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authority {
    /// Unique name.
    pub name: String,
    /// The CA's certificate in DER.
    pub certificate: Vec<u8>,
    /// DER of its subject.
    pub subject: Vec<u8>,
    /// DER of its issuer.
    pub issuer: Vec<u8>,
    /// The hash that identifies it in CERTREQ payloads.
    pub key_hash: [u8; KEY_HASH_LEN],
    /// Start of its certificate's validity period.
    pub not_before: UnixMillis,
    /// End of its certificate's validity period.
    pub not_after: UnixMillis,
    /// CRL URIs in addition to those in certificates (`http://` or `file:`).
    pub crl_uris: Vec<String>,
    /// A CRL signed by this CA, in DER or PEM. It is part of the policy, so every member has it.
    pub crl: Option<Arc<Vec<u8>>>,
    /// OCSP responder URIs in addition to those in certificates (`http://`).
    pub ocsp_uris: Vec<String>,
}

/// A local private key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrivateKey {
    /// Unique name.
    pub name: String,
    /// The kind of key.
    pub kind: KeyKind,
    /// The key itself, PKCS #8 in DER.
    pub pkcs8: Secret,
    /// DER of the SubjectPublicKeyInfo of its public key.
    pub spki: Vec<u8>,
}

impl Authentication {
    /// Whether either end signs, in any round.
    pub fn has_signatures(&self) -> bool {
        let locals = self.more_local.iter().map(|r| &r.auth);
        let remotes = self.more_remote.iter().map(|r| &r.auth);
        locals.chain([&self.local]).any(|l| *l != LocalAuth::Psk)
            || remotes.chain([&self.remote]).any(|r| *r != RemoteAuth::Psk)
    }
}

impl Authority {
    /// Creates a CA from its certificate. A self-signed certificate that is not a CA is trusted
    /// only for itself.
    ///
    /// # Errors
    /// If the certificate is not a CA certificate.
    pub fn new(name: String, certificate: &Certificate) -> Result<Self, CertificateError> {
        if !(certificate.is_self_issued() || certificate.is_ca && certificate.may_certify) {
            return Err(CertificateError::Issuer(
                "the issuer may not sign certificates".to_owned(),
            ));
        }
        Ok(Self {
            name,
            certificate: certificate.der.clone(),
            subject: certificate.subject.clone(),
            issuer: certificate.issuer.clone(),
            key_hash: certificate.key_hash(),
            not_before: certificate.not_before,
            not_after: certificate.not_after,
            crl_uris: Vec::new(),
            crl: None,
            ocsp_uris: Vec::new(),
        })
    }
}

impl Policy {
    /// The post-quantum pre-shared key with this identity.
    pub fn ppk(&self, id: &[u8]) -> Option<&Ppk> {
        let named = |ppk: &&Ppk| ppk.ids.iter().any(|own| own == id);
        self.ppks.iter().find(named)
    }

    /// The private key of this name.
    pub fn private_key(&self, name: &str) -> Option<&PrivateKey> {
        self.private_keys.iter().find(|k| k.name == name)
    }

    /// The trust anchors: CAs not issued by another configured CA. The rest are intermediates,
    /// which peers may omit from their chains.
    pub fn anchors(&self) -> impl Iterator<Item = &Authority> {
        let all = &self.authorities;
        all.iter().filter(move |a| {
            a.subject == a.issuer || !all.iter().any(|other| other.subject == a.issuer)
        })
    }
}

impl RemoteAuth {
    /// Whether the peer may present a certificate.
    pub fn takes_certificates(&self, policy: &Policy) -> bool {
        match self.certificates() {
            Self::Psk | Self::Eap(_) => false,
            keys if keys.dns_key_source().is_some() => false,
            Self::Pubkey {
                certificates,
                raw_keys,
                ..
            } => {
                raw_keys.is_empty() || !certificates.is_empty() || !self.anchors(policy).is_empty()
            }
        }
    }

    /// Whether the peer may present a raw public key (RFC 7670).
    pub fn takes_raw_keys(&self) -> bool {
        matches!(self, Self::Pubkey { raw_keys, .. } if !raw_keys.is_empty())
    }

    /// Returns the source of the peer's keys, if they come from DNS (RFC 4025).
    pub fn dns_key_source(&self) -> Option<&DnsKeySource> {
        match self {
            Self::Pubkey { ipseckey, .. } => ipseckey.as_deref(),
            Self::Psk | Self::Eap(_) => None,
        }
    }

    /// The CAs trusted for this peer under `policy`.
    pub fn anchors<'a>(&'a self, policy: &'a Policy) -> Vec<&'a Authority> {
        match self.certificates() {
            Self::Psk | Self::Eap(_) => Vec::new(),
            keys if keys.dns_key_source().is_some() => Vec::new(),
            Self::Pubkey { certificates, .. } if !certificates.is_empty() => Vec::new(),
            Self::Pubkey { authorities, .. } if !authorities.is_empty() => {
                authorities.iter().collect()
            }
            // Pinning raw keys disables the default of trusting all CAs.
            Self::Pubkey { raw_keys, .. } if !raw_keys.is_empty() => Vec::new(),
            Self::Pubkey { .. } => policy.anchors().collect(),
        }
    }
}
