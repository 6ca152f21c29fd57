//! Key exchange methods: MODP (RFC 3526), ECP (RFC 5903), Curve25519 and Curve448 (RFC 8031),
//! ML-KEM.

use super::{
    mlkem::{self, MlKem},
    modp::Modp,
};
use crate::{env::Entropy, wire::group as iana};
use aws_lc_rs::agreement::{
    self, Algorithm, ECDH_P256, ECDH_P384, ECDH_P521, PrivateKey, UnparsedPublicKey, X25519,
};
use crrl::x448::{x448, x448_base};
use evergate_model::Secret;
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

/// The prefix byte of an uncompressed point, which IKE omits (RFC 5903 §7).
const UNCOMPRESSED: u8 = 0x04;

/// Attempts to draw an ECP scalar before the RNG is considered broken; each fails with probability
/// at most 1/2.
const SCALAR_DRAWS: usize = 64;

/// A key exchange method.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Group {
    /// 2048-bit MODP, group 14.
    Modp2048,
    /// 3072-bit MODP, group 15.
    Modp3072,
    /// 4096-bit MODP, group 16.
    Modp4096,
    /// 6144-bit MODP, group 17.
    Modp6144,
    /// 8192-bit MODP, group 18.
    Modp8192,
    /// 256-bit random ECP, group 19.
    Ecp256,
    /// 384-bit random ECP, group 20.
    Ecp384,
    /// 521-bit random ECP, group 21.
    Ecp521,
    /// Curve25519, group 31.
    Curve25519,
    /// Curve448, group 32.
    Curve448,
    /// ML-KEM-512, method 35.
    MlKem512,
    /// ML-KEM-768, method 36.
    MlKem768,
    /// ML-KEM-1024, method 37.
    MlKem1024,
}

/// The implementation behind a key exchange method.
enum GroupImpl {
    Modp(Modp),
    Curve(Curve),
    X448,
    Kem(MlKem),
}

/// An elliptic curve that AWS-LC implements.
#[derive(Clone, Copy)]
struct Curve {
    algorithm: &'static Algorithm,
    /// The bytes that precede a public value in the library's encoding, but not on the wire.
    prefix: &'static [u8],
}

/// The peer's public value is invalid: it has the wrong length, is not on the curve, produces an
/// all-zero shared secret (RFC 6989, RFC 8031 §5), or is not an encapsulation key (FIPS 203 §7.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the peer's public value is not a valid element of {0:?}")]
pub struct BadPublicValue(pub Group);

/// A key pair for one exchange. Serializable, because the member that takes over must complete any
/// committed request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPair {
    group: Group,
    private: Secret,
    public: Vec<u8>,
}

impl Group {
    /// All methods.
    pub const ALL: [Self; 13] = [
        Self::Modp2048,
        Self::Modp3072,
        Self::Modp4096,
        Self::Modp6144,
        Self::Modp8192,
        Self::Ecp256,
        Self::Ecp384,
        Self::Ecp521,
        Self::Curve25519,
        Self::Curve448,
        Self::MlKem512,
        Self::MlKem768,
        Self::MlKem1024,
    ];

    /// The IANA number.
    pub fn id(self) -> u16 {
        match self {
            Self::Modp2048 => iana::MODP_2048,
            Self::Modp3072 => iana::MODP_3072,
            Self::Modp4096 => iana::MODP_4096,
            Self::Modp6144 => iana::MODP_6144,
            Self::Modp8192 => iana::MODP_8192,
            Self::Ecp256 => iana::ECP_256,
            Self::Ecp384 => iana::ECP_384,
            Self::Ecp521 => iana::ECP_521,
            Self::Curve25519 => iana::CURVE25519,
            Self::Curve448 => iana::CURVE448,
            Self::MlKem512 => iana::ML_KEM_512,
            Self::MlKem768 => iana::ML_KEM_768,
            Self::MlKem1024 => iana::ML_KEM_1024,
        }
    }

    /// The group with this IANA number, if we know it.
    pub fn from_id(id: u16) -> Option<Self> {
        Self::ALL.into_iter().find(|group| group.id() == id)
    }

    /// Whether this method is a cheaper substitute for `other`: a curve at least as strong as that
    /// MODP group.
    pub fn is_cheaper_substitute_for(self, other: Self) -> bool {
        // Strength in bits, per NIST SP 800-57 part 1, table 2.
        let modp = match other {
            Self::Modp2048 => 112,
            Self::Modp3072 => 128,
            Self::Modp4096 => 152,
            Self::Modp6144 => 176,
            Self::Modp8192 => 200,
            _ => return false,
        };
        let curve = match self {
            Self::Curve25519 | Self::Ecp256 => 128,
            Self::Ecp384 => 192,
            Self::Curve448 => 224,
            Self::Ecp521 => 256,
            _ => return false,
        };
        curve >= modp
    }

    fn math(self) -> GroupImpl {
        let curve = |algorithm: &'static Algorithm, prefix: &'static [u8]| {
            GroupImpl::Curve(Curve { algorithm, prefix })
        };
        match self {
            Self::Modp2048 => GroupImpl::Modp(Modp::Bits2048),
            Self::Modp3072 => GroupImpl::Modp(Modp::Bits3072),
            Self::Modp4096 => GroupImpl::Modp(Modp::Bits4096),
            Self::Modp6144 => GroupImpl::Modp(Modp::Bits6144),
            Self::Modp8192 => GroupImpl::Modp(Modp::Bits8192),
            Self::Ecp256 => curve(&ECDH_P256, &[UNCOMPRESSED]),
            Self::Ecp384 => curve(&ECDH_P384, &[UNCOMPRESSED]),
            Self::Ecp521 => curve(&ECDH_P521, &[UNCOMPRESSED]),
            Self::Curve25519 => curve(&X25519, &[]),
            Self::Curve448 => GroupImpl::X448,
            Self::MlKem512 => GroupImpl::Kem(MlKem::MlKem512),
            Self::MlKem768 => GroupImpl::Kem(MlKem::MlKem768),
            Self::MlKem1024 => GroupImpl::Kem(MlKem::MlKem1024),
        }
    }

    /// Length of the initiator's public value in a KE payload, in bytes.
    pub fn public_len(self) -> usize {
        match self {
            Self::Ecp256 => 64,
            Self::Ecp384 => 96,
            Self::Ecp521 => 132,
            Self::Curve25519 => 32,
            Self::Curve448 => 56,
            _ => match self.math() {
                GroupImpl::Modp(modp) => modp.len(),
                GroupImpl::Kem(kem) => kem.public_len(),
                GroupImpl::Curve(_) | GroupImpl::X448 => {
                    unreachable!("named above")
                }
            },
        }
    }

    /// Length of the responder's public value in a KE payload, in bytes.
    pub fn answer_len(self) -> usize {
        match self.math() {
            GroupImpl::Kem(kem) => kem.ciphertext_len(),
            _ => self.public_len(),
        }
    }

    /// Length of a private value, in bytes.
    fn private_len(self) -> usize {
        match self.math() {
            GroupImpl::Modp(modp) => modp.exponent_len(),
            GroupImpl::Curve(_) if self != Self::Curve25519 => self.public_len() / 2,
            GroupImpl::Curve(_) | GroupImpl::X448 => self.public_len(),
            GroupImpl::Kem(_) => mlkem::SEED_LEN,
        }
    }

    /// Performs the responder's side of the exchange with the initiator's public value `peer`.
    /// Returns the KE payload data and the shared secret.
    ///
    /// # Errors
    /// If the value is not acceptable for the group.
    pub fn answer(
        self,
        peer: &[u8],
        rng: &mut dyn Entropy,
    ) -> Result<(Vec<u8>, Secret), BadPublicValue> {
        if let GroupImpl::Kem(kem) = self.math() {
            let mut message = Zeroizing::new([0; mlkem::MESSAGE_LEN]);
            rng.fill(&mut *message);
            return kem.encapsulate(peer, &message).ok_or(BadPublicValue(self));
        }
        if let GroupImpl::Curve(curve) = self.math() {
            // Loading a private key computes its public key, so the key is loaded only once.
            let (key, public) = self.draw(rng, |private| {
                let key = curve.load(private)?;
                let public = curve.public(&key)?;
                Some((key, public))
            });
            let shared = (peer.len() == self.public_len()).then(|| curve.agree(&key, peer));
            return Ok((public, shared.flatten().ok_or(BadPublicValue(self))?));
        }
        let pair = KeyPair::generate(self, rng);
        let shared = pair.agree(peer)?;
        Ok((pair.public, shared))
    }

    /// Draws private values until `load` accepts one.
    fn draw<T>(self, rng: &mut dyn Entropy, load: impl Fn(&[u8]) -> Option<T>) -> T {
        let mut private = Zeroizing::new(vec![0; self.private_len()]);
        for _ in 0..SCALAR_DRAWS {
            rng.fill(&mut private);
            if self == Self::Ecp521 {
                private[0] &= 1; // 521 bits in 66 bytes
            }
            if let Some(loaded) = load(private.as_slice()) {
                return loaded;
            }
        }
        panic!("the source of randomness yields no valid scalar");
    }
}

impl KeyPair {
    /// Generates a key pair.
    ///
    /// # Panics
    /// If `rng` is so broken that it produces no valid scalar.
    pub fn generate(group: Group, rng: &mut dyn Entropy) -> Self {
        group.draw(rng, |private| Self::from_private(group, private))
    }

    /// Builds the pair from a private value, if that is valid for the group.
    fn from_private(group: Group, private: &[u8]) -> Option<Self> {
        let public = match group.math() {
            GroupImpl::Modp(modp) => modp.public(private)?,
            GroupImpl::Curve(curve) => curve.public(&curve.load(private)?)?,
            GroupImpl::X448 => x448_base(private.try_into().ok()?).to_vec(),
            GroupImpl::Kem(kem) => kem.public(private)?,
        };
        let private = Secret::new(private.to_vec());
        Some(Self {
            group,
            private,
            public,
        })
    }

    /// The group of the pair.
    pub fn group(&self) -> Group {
        self.group
    }

    /// The public value as encoded in a KE payload.
    pub fn public(&self) -> &[u8] {
        &self.public
    }

    /// The shared secret with the responder, whose public value is `peer`.
    ///
    /// # Errors
    /// If the value is not acceptable for the group.
    pub fn agree(&self, peer: &[u8]) -> Result<Secret, BadPublicValue> {
        let bad = BadPublicValue(self.group);
        if peer.len() != self.group.answer_len() {
            return Err(bad);
        }
        let private = self.private.expose();
        match self.group.math() {
            GroupImpl::Modp(modp) => modp.agree(private, peer).ok_or(bad),
            GroupImpl::Curve(curve) => curve
                .agree(&curve.load(private).ok_or(bad)?, peer)
                .ok_or(bad),
            GroupImpl::X448 => {
                let peer = peer.try_into().map_err(|_| bad)?;
                let shared = Zeroizing::new(x448(peer, private.try_into().map_err(|_| bad)?));
                if shared.ct_eq(&[0; 56]).into() {
                    return Err(bad);
                }
                Ok(Secret::new(shared.to_vec()))
            }
            GroupImpl::Kem(kem) => kem.decapsulate(private, peer).ok_or(bad),
        }
    }
}

impl Curve {
    /// Loads a private value, if it is valid for the curve.
    fn load(self, private: &[u8]) -> Option<PrivateKey> {
        PrivateKey::from_private_key(self.algorithm, private).ok()
    }

    /// The public value as encoded in a KE payload.
    fn public(self, key: &PrivateKey) -> Option<Vec<u8>> {
        let point = key.compute_public_key().ok()?;
        Some(point.as_ref().strip_prefix(self.prefix)?.to_vec())
    }

    /// Validates the peer's value and computes the shared secret; an all-zero result is also an
    /// error.
    fn agree(self, key: &PrivateKey, peer: &[u8]) -> Option<Secret> {
        let point = [self.prefix, peer].concat();
        let peer = UnparsedPublicKey::new(self.algorithm, point.as_slice());
        agreement::agree(key, peer, (), |secret| Ok(Secret::new(secret.to_vec()))).ok()
    }
}

#[cfg(test)]
mod tests;
