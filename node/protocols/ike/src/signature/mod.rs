//! Signatures in AUTH payloads: Digital Signature (RFC 7427, RFC 8420, ML-DSA) and the older
//! methods (RFC 7296 §3.8, RFC 4754).
//!
//! Verification is a pure function and happens here. Signing needs randomness and a private key, so
//! it is delegated to the caller ([`crate::sa::Question::Sign`]).

mod constraint;
mod ecdsa;
mod identifier;
pub(crate) mod key_oid;
mod methods;
mod mldsa;
mod rsa;
#[cfg(test)]
mod tests;

pub use constraint::{Constraint, ConstraintError, KeyFamily};
pub(crate) use methods::ANY_AUTHORITY;
pub use methods::AuthMethods;
pub use mldsa::MlDsa;
pub(crate) use rsa::rsa_bits;
pub use rsa::{MIN_RSA_BITS, is_same_key};

use crate::wire::AuthMethod;
use aws_lc_rs::signature::{RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY, UnparsedPublicKey};
use rustls_pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};
use serde::{Deserialize, Serialize};
use std::fmt;
use webpki::{RawPublicKeyEntity, aws_lc_rs as algorithms};
use x509_cert::{
    der::{Decode, referenced::OwnedToRef},
    spki::SubjectPublicKeyInfoOwned,
};

evergate_catalog::limits! {
    /// Length of a signature, in bytes. That of ML-DSA-87, the longest.
    pub const MAX_SIGNATURE: usize = 4627;
}

/// Hash algorithms of SIGNATURE_HASH_ALGORITHMS (RFC 7427 §7, RFC 8420 §2). SHA-1 is not among them
/// (RFC 8247 §3.2.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Hash {
    /// SHA2-256.
    Sha256,
    /// SHA2-384.
    Sha384,
    /// SHA2-512.
    Sha512,
    /// No hash: the message is signed directly (RFC 8420).
    Identity,
}

impl Hash {
    /// All hashes that we announce.
    pub const ALL: [Self; 4] = [Self::Sha256, Self::Sha384, Self::Sha512, Self::Identity];

    /// The hash's IANA number.
    pub fn id(self) -> u16 {
        match self {
            Self::Sha256 => 2,
            Self::Sha384 => 3,
            Self::Sha512 => 4,
            Self::Identity => 5,
        }
    }

    /// The data of a SIGNATURE_HASH_ALGORITHMS notify that announces all (RFC 7427 §4).
    pub fn announcement() -> Vec<u8> {
        Self::ALL
            .iter()
            .flat_map(|h| h.id().to_be_bytes())
            .collect()
    }

    /// Parses an announcement, keeping the hashes that we support.
    pub fn announced(data: &[u8]) -> Vec<Self> {
        let (pairs, _) = data.as_chunks();
        let ids = pairs.iter().copied().map(u16::from_be_bytes);
        let known = |id| Self::ALL.into_iter().find(|h| h.id() == id);
        let mut hashes: Vec<Self> = ids.filter_map(known).collect();
        hashes.sort_unstable();
        hashes.dedup();
        hashes
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Sha256 => "sha256",
            Self::Sha384 => "sha384",
            Self::Sha512 => "sha512",
            Self::Identity => "identity",
        })
    }
}

/// The algorithm of a public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum KeyKind {
    /// RSA.
    Rsa,
    /// ECDSA on the curve P-256.
    P256,
    /// ECDSA on the curve P-384.
    P384,
    /// ECDSA on the curve P-521.
    P521,
    /// Ed25519.
    Ed25519,
    /// RSA, for RSASSA-PSS only (RFC 4055 §1.2).
    RsaPss,
    /// ML-DSA.
    MlDsa(MlDsa),
}

impl KeyKind {
    /// The kind of a key, given its SubjectPublicKeyInfo; `None` for kinds that cannot be used.
    pub fn of(spki: &[u8]) -> Option<Self> {
        use key_oid::{EC, ED25519, P256, P384, P521, PSS, RSA};
        let info = SubjectPublicKeyInfoOwned::from_der(spki).ok()?;
        let info = info.owned_to_ref();
        match info.algorithm.oid {
            RSA => Some(Self::Rsa),
            PSS => Some(Self::RsaPss),
            ED25519 => Some(Self::Ed25519),
            EC => match info.algorithm.parameters_oid().ok()? {
                P256 => Some(Self::P256),
                P384 => Some(Self::P384),
                P521 => Some(Self::P521),
                _ => None,
            },
            oid => {
                let set = MlDsa::ALL.into_iter().find(|set| set.oid() == oid);
                set.map(Self::MlDsa)
            }
        }
    }

    /// Whether its signatures are expected to withstand a quantum computer.
    pub fn is_post_quantum(self) -> bool {
        matches!(self, Self::MlDsa(_))
    }
}

impl fmt::Display for KeyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Rsa => "RSA",
            Self::RsaPss => "RSASSA-PSS",
            Self::P256 => "ECDSA P-256",
            Self::P384 => "ECDSA P-384",
            Self::P521 => "ECDSA P-521",
            Self::Ed25519 => "Ed25519",
            Self::MlDsa(set) => return set.fmt(f),
        })
    }
}

/// A signature algorithm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Scheme {
    /// RSASSA-PKCS1-v1_5.
    RsaPkcs1(Hash),
    /// RSASSA-PSS: MGF1 with the same hash. Our salt is as long as the hash output; any salt length
    /// is accepted.
    RsaPss(Hash),
    /// ECDSA on any curve.
    Ecdsa(Hash),
    /// Ed25519.
    Ed25519,
    /// RSASSA-PKCS1-v1_5 with SHA-1, for AUTH method 1 only (RFC 7296 §3.8). Peers without RFC 7427
    /// assume this hash, and Windows has no other way to use RSA.
    RsaSha1,
    /// ML-DSA.
    MlDsa(MlDsa),
}

impl Scheme {
    /// The scheme of an AlgorithmIdentifier in DER; `None` if it is none of these.
    pub(crate) fn parse(identifier: &[u8]) -> Option<Self> {
        identifier::parse(identifier)
    }

    /// The scheme's AlgorithmIdentifier in DER.
    #[cfg(test)]
    pub(crate) fn identifier(self) -> Vec<u8> {
        identifier::of(self)
    }

    /// The scheme's hash; `None` for SHA-1, which is neither announced nor configured.
    pub fn hash(self) -> Option<Hash> {
        match self {
            Self::RsaPkcs1(hash) | Self::RsaPss(hash) | Self::Ecdsa(hash) => Some(hash),
            Self::Ed25519 | Self::MlDsa(_) => Some(Hash::Identity),
            Self::RsaSha1 => None,
        }
    }

    /// Whether keys of this kind sign with it.
    pub fn fits(self, key: KeyKind) -> bool {
        match self {
            Self::RsaPkcs1(_) | Self::RsaSha1 => key == KeyKind::Rsa,
            Self::RsaPss(_) => matches!(key, KeyKind::Rsa | KeyKind::RsaPss),
            Self::Ecdsa(_) => matches!(key, KeyKind::P256 | KeyKind::P384 | KeyKind::P521),
            Self::Ed25519 => key == KeyKind::Ed25519,
            Self::MlDsa(set) => key == KeyKind::MlDsa(set),
        }
    }

    /// The verification algorithm for keys of this kind.
    fn algorithm(self, key: KeyKind) -> Option<&'static dyn SignatureVerificationAlgorithm> {
        use Hash::{Sha256, Sha384, Sha512};
        Some(match (self, key) {
            (Self::RsaPkcs1(Sha256), KeyKind::Rsa) => algorithms::RSA_PKCS1_2048_8192_SHA256,
            (Self::RsaPkcs1(Sha384), KeyKind::Rsa) => algorithms::RSA_PKCS1_2048_8192_SHA384,
            (Self::RsaPkcs1(Sha512), KeyKind::Rsa) => algorithms::RSA_PKCS1_2048_8192_SHA512,
            (Self::Ecdsa(Sha256), KeyKind::P256) => algorithms::ECDSA_P256_SHA256,
            (Self::Ecdsa(Sha384), KeyKind::P256) => algorithms::ECDSA_P256_SHA384,
            (Self::Ecdsa(Sha512), KeyKind::P256) => algorithms::ECDSA_P256_SHA512,
            (Self::Ecdsa(Sha256), KeyKind::P384) => algorithms::ECDSA_P384_SHA256,
            (Self::Ecdsa(Sha384), KeyKind::P384) => algorithms::ECDSA_P384_SHA384,
            (Self::Ecdsa(Sha512), KeyKind::P384) => algorithms::ECDSA_P384_SHA512,
            (Self::Ecdsa(Sha256), KeyKind::P521) => algorithms::ECDSA_P521_SHA256,
            (Self::Ecdsa(Sha384), KeyKind::P521) => algorithms::ECDSA_P521_SHA384,
            (Self::Ecdsa(Sha512), KeyKind::P521) => algorithms::ECDSA_P521_SHA512,
            (Self::Ed25519, KeyKind::Ed25519) => algorithms::ED25519,
            (Self::MlDsa(set), _) if self.fits(key) => set.verification(),
            _ => return None,
        })
    }

    /// Verifies `signature` over `message` with the key in this SubjectPublicKeyInfo.
    pub fn verify(self, spki: &[u8], message: &[u8], signature: &[u8]) -> bool {
        if let Self::RsaPss(hash) = self {
            return rsa::verify_pss(hash, spki, message, signature);
        }
        if self == Self::RsaSha1 {
            return verify_rsa_sha1(spki, message, signature);
        }
        let spki = SubjectPublicKeyInfoDer::from(spki);
        let Some(algorithm) = KeyKind::of(&spki).and_then(|key| self.algorithm(key)) else {
            return false;
        };
        RawPublicKeyEntity::try_from(&spki)
            .is_ok_and(|key| key.verify_signature(algorithm, message, signature).is_ok())
    }

    /// The schemes that we can sign with for this kind of key, best first.
    fn of_key(key: KeyKind, pss: bool) -> Vec<Self> {
        use Hash::{Sha256, Sha384, Sha512};
        let rsa = |hash| {
            if pss || key == KeyKind::RsaPss {
                Self::RsaPss(hash)
            } else {
                Self::RsaPkcs1(hash)
            }
        };
        match key {
            KeyKind::Rsa | KeyKind::RsaPss => vec![rsa(Sha256), rsa(Sha384), rsa(Sha512)],
            KeyKind::P256 => vec![Self::Ecdsa(Sha256)],
            KeyKind::P384 => vec![Self::Ecdsa(Sha384)],
            KeyKind::P521 => vec![
                Self::Ecdsa(Sha512),
                Self::Ecdsa(Sha384),
                Self::Ecdsa(Sha256),
            ],
            KeyKind::Ed25519 => vec![Self::Ed25519],
            KeyKind::MlDsa(set) => vec![Self::MlDsa(set)],
        }
    }
}

/// Verifies RSA with SHA-1, for which webpki has no algorithm.
fn verify_rsa_sha1(spki: &[u8], message: &[u8], signature: &[u8]) -> bool {
    let key = UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY, spki);
    KeyKind::of(spki) == Some(KeyKind::Rsa) && key.verify(message, signature).is_ok()
}

impl fmt::Display for Scheme {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RsaPkcs1(hash) => write!(f, "rsa-{hash}"),
            Self::RsaPss(hash) => write!(f, "rsa/pss-{hash}"),
            Self::Ecdsa(hash) => write!(f, "ecdsa-{hash}"),
            Self::Ed25519 => f.write_str("ed25519"),
            Self::RsaSha1 => f.write_str("rsa-sha1"),
            Self::MlDsa(set) => f.write_str(set.keyword()),
        }
    }
}

/// The authentication method and algorithm selected for our signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SigningMethod {
    /// The method.
    pub method: AuthMethod,
    /// The algorithm.
    pub scheme: Scheme,
}

impl SigningMethod {
    /// Selects a scheme from the key kind and the peer's announced hashes (RFC 7427 §4). Without an
    /// announcement, uses the legacy methods: RSA with SHA-1 (RFC 7296 §3.8) unless the constraint
    /// names hashes, or ECDSA with the curve's own hash (RFC 4754).
    pub fn make(key: KeyKind, peer: Option<&[Hash]>, constraint: &Constraint) -> Option<Self> {
        Self::all(key, peer, constraint).next()
    }

    /// All methods among which [`Self::make`] selects, best first. Some may occur twice.
    pub(crate) fn all(
        key: KeyKind,
        peer: Option<&[Hash]>,
        constraint: &Constraint,
    ) -> impl Iterator<Item = Self> {
        let sha1 = Some(Scheme::RsaSha1).filter(|s| s.fits(key));
        let schemes = [false, true].map(|pss| Scheme::of_key(key, pss));
        let all = sha1.into_iter().chain(schemes.into_iter().flatten());
        let allowed = all.filter(|s| constraint.allows(*s));
        allowed.filter_map(move |scheme| {
            let method = match peer {
                Some(hashes) => hashes
                    .contains(&scheme.hash()?)
                    .then_some(AuthMethod::SIGNATURE),
                None => old_method(key, scheme),
            }?;
            Some(Self { method, scheme })
        })
    }

    /// Encodes a signature (ASN.1 for ECDSA) as AUTH payload data.
    pub fn auth_data(self, key: KeyKind, signature: &[u8]) -> Option<Vec<u8>> {
        match self.method {
            AuthMethod::SIGNATURE => {
                let identifier = identifier::of(self.scheme);
                let mut data = vec![u8::try_from(identifier.len()).ok()?];
                data.extend(identifier);
                data.extend(signature);
                Some(data)
            }
            AuthMethod::RSA => Some(signature.to_vec()),
            _ => ecdsa::to_fixed(signature, ecdsa::field_len(key)?),
        }
    }
}

/// The older method for this key and scheme.
fn old_method(key: KeyKind, scheme: Scheme) -> Option<AuthMethod> {
    match (key, scheme) {
        (KeyKind::Rsa, Scheme::RsaSha1 | Scheme::RsaPkcs1(_)) => Some(AuthMethod::RSA),
        (KeyKind::P256, Scheme::Ecdsa(Hash::Sha256)) => Some(AuthMethod::ECDSA_256),
        (KeyKind::P384, Scheme::Ecdsa(Hash::Sha384)) => Some(AuthMethod::ECDSA_384),
        (KeyKind::P521, Scheme::Ecdsa(Hash::Sha512)) => Some(AuthMethod::ECDSA_521),
        _ => None,
    }
}

/// A signature as a peer sent it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerSignature {
    schemes: Vec<Scheme>,
    /// The signature; ASN.1 for ECDSA.
    signature: Vec<u8>,
}

/// An error from parsing the signature in an AUTH payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SignatureError {
    /// The AlgorithmIdentifier is missing, truncated or unsupported.
    #[error("the signature algorithm is not accepted")]
    Algorithm,
    /// The signature is too long or malformed.
    #[error("the signature is malformed")]
    Form,
}

impl PeerSignature {
    /// Whether this is a signature method.
    pub fn is_method(method: AuthMethod) -> bool {
        matches!(
            method,
            AuthMethod::SIGNATURE
                | AuthMethod::RSA
                | AuthMethod::ECDSA_256
                | AuthMethod::ECDSA_384
                | AuthMethod::ECDSA_521
        )
    }

    /// Reads the data of an AUTH payload.
    ///
    /// # Errors
    /// If the algorithm is unsupported or the signature is malformed.
    pub fn parse(method: AuthMethod, data: &[u8]) -> Result<Self, SignatureError> {
        let (schemes, signature) = match method {
            AuthMethod::SIGNATURE => {
                let (len, rest) = data.split_first().ok_or(SignatureError::Algorithm)?;
                let (identifier, signature) = rest
                    .split_at_checked(usize::from(*len))
                    .ok_or(SignatureError::Algorithm)?;
                let scheme = identifier::parse(identifier).ok_or(SignatureError::Algorithm)?;
                (vec![scheme], signature.to_vec())
            }
            // The hash is identified inside the signature (RFC 7296 §3.8), so try each.
            AuthMethod::RSA => {
                let sha2 = [Hash::Sha256, Hash::Sha384, Hash::Sha512].map(Scheme::RsaPkcs1);
                ([&[Scheme::RsaSha1][..], &sha2].concat(), data.to_vec())
            }
            AuthMethod::ECDSA_256 => (
                vec![Scheme::Ecdsa(Hash::Sha256)],
                asn1(data, KeyKind::P256)?,
            ),
            AuthMethod::ECDSA_384 => (
                vec![Scheme::Ecdsa(Hash::Sha384)],
                asn1(data, KeyKind::P384)?,
            ),
            AuthMethod::ECDSA_521 => (
                vec![Scheme::Ecdsa(Hash::Sha512)],
                asn1(data, KeyKind::P521)?,
            ),
            _ => return Err(SignatureError::Algorithm),
        };
        if signature.is_empty() || signature.len() > MAX_SIGNATURE {
            return Err(SignatureError::Form);
        }
        Ok(Self { schemes, signature })
    }

    /// A signature of a TLS handshake, by the number of its scheme (RFC 8446 §4.2.3,
    /// draft-ietf-tls-mldsa).
    pub(crate) fn of_tls(scheme: u16, signature: Vec<u8>) -> Option<Self> {
        let hash = |number| match number {
            4 => Some(Hash::Sha256),
            5 => Some(Hash::Sha384),
            6 => Some(Hash::Sha512),
            _ => None,
        };
        let schemes = vec![match scheme.to_be_bytes() {
            [8, 7] => Scheme::Ed25519,
            [8, number] => Scheme::RsaPss(hash(number)?),
            [9, 4] => Scheme::MlDsa(MlDsa::P44),
            [9, 5] => Scheme::MlDsa(MlDsa::P65),
            [9, 6] => Scheme::MlDsa(MlDsa::P87),
            [number, 1] => Scheme::RsaPkcs1(hash(number)?),
            [number, 3] => Scheme::Ecdsa(hash(number)?),
            _ => return None,
        }];
        Some(Self { schemes, signature })
    }

    /// Verifies the signature over `message` and returns the scheme used; `None` if no allowed
    /// scheme verifies it.
    pub fn verify(&self, spki: &[u8], message: &[u8], constraint: &Constraint) -> Option<Scheme> {
        let mut allowed = self.schemes.iter().filter(|s| constraint.allows(**s));
        allowed
            .find(|s| s.verify(spki, message, &self.signature))
            .copied()
    }

    /// The schemes that it may have used.
    pub(crate) fn schemes(&self) -> &[Scheme] {
        &self.schemes
    }

    /// Whether any of its possible schemes is allowed.
    pub fn is_allowed(&self, constraint: &Constraint) -> bool {
        self.schemes.iter().any(|s| constraint.allows(*s))
    }
}

/// A signature of RFC 4754 §7 in ASN.1 form.
fn asn1(fixed: &[u8], key: KeyKind) -> Result<Vec<u8>, SignatureError> {
    let len = ecdsa::field_len(key).ok_or(SignatureError::Form)?;
    ecdsa::to_asn1(fixed, len).ok_or(SignatureError::Form)
}
