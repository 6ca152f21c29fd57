//! The keys of an authority, and of the certificates that it issues.

use super::{MAX_GATEWAY_DAYS, templates};
use crate::AuthorityError;
use aws_lc_rs::signature::{KeyPair as _, PqdsaKeyPair};
use evergate_ike::signature::MlDsa;
use rcgen::{
    Error, KeyPair, PKCS_ML_DSA_44, PKCS_ML_DSA_65, PKCS_ML_DSA_87, PKCS_RSA_SHA256, PublicKeyData,
    RsaKeySize, SignatureAlgorithm, SigningKey,
};

/// The kind of all keys of an authority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    /// RSA, the only kind that Android, and iOS without a profile, accept.
    Rsa,
    /// ML-DSA, which no built-in client accepts.
    MlDsa(MlDsa),
}

impl KeyType {
    /// All kinds.
    pub fn all() -> impl Iterator<Item = Self> {
        std::iter::once(Self::Rsa).chain(MlDsa::ALL.map(Self::MlDsa))
    }

    /// The key type's name on the command line.
    pub fn keyword(self) -> &'static str {
        match self {
            Self::Rsa => "rsa",
            Self::MlDsa(set) => set.keyword(),
        }
    }

    /// A new key. `size` applies to RSA.
    pub(super) fn generate(self, size: RsaKeySize) -> Result<KeyPair, Error> {
        match self {
            Self::Rsa => KeyPair::generate_rsa_for(&PKCS_RSA_SHA256, size),
            Self::MlDsa(set) => KeyPair::generate_for(algorithm(set)),
        }
    }
}

fn algorithm(set: MlDsa) -> &'static SignatureAlgorithm {
    match set {
        MlDsa::P44 => &PKCS_ML_DSA_44,
        MlDsa::P65 => &PKCS_ML_DSA_65,
        MlDsa::P87 => &PKCS_ML_DSA_87,
    }
}

/// A new RSA key of a user, a gateway or a portal.
pub struct HolderKey(KeyPair);

impl HolderKey {
    /// Generates a key of 2048 bits.
    ///
    /// # Errors
    /// If the cryptography fails.
    pub fn generate() -> Result<Self, AuthorityError> {
        Ok(Self(KeyType::Rsa.generate(RsaKeySize::_2048)?))
    }

    /// The SubjectPublicKeyInfo in DER.
    pub fn spki(&self) -> Vec<u8> {
        self.0.subject_public_key_info()
    }

    /// The private key: PKCS #8 in DER.
    pub fn pkcs8(&self) -> &[u8] {
        self.0.serialized_der()
    }

    /// A PKCS #12 file with the key and its certificate in DER.
    ///
    /// # Errors
    /// If the certificate cannot be read.
    pub fn pkcs12(
        &self,
        name: &str,
        certificate: &[u8],
        password: &str,
    ) -> Result<Vec<u8>, AuthorityError> {
        templates::pkcs12(name, certificate, &self.0, password)
    }

    /// A self-signed certificate for a server with this host name or address, in DER.
    ///
    /// # Errors
    /// If no certificate can have the name.
    pub fn self_signed(&self, host: &str) -> Result<Vec<u8>, AuthorityError> {
        let params = templates::gateway(host, &[host.to_owned()], |_| true, MAX_GATEWAY_DAYS)?;
        Ok(params.self_signed(&self.0)?.der().to_vec())
    }
}

/// The private key of an authority. rcgen makes ML-DSA keys, but cannot read them back.
pub(super) enum AuthorityKey {
    Classical(Box<KeyPair>),
    MlDsa(MlDsa, PqdsaKeyPair),
}

impl AuthorityKey {
    pub(super) fn from_der(pkcs8: &[u8]) -> Result<Self, Error> {
        match MlDsa::read_key(pkcs8) {
            Some((set, pair)) => Ok(Self::MlDsa(set, pair)),
            None => Ok(Self::Classical(Box::new(KeyPair::try_from(pkcs8)?))),
        }
    }

    /// The kind of the keys that it certifies.
    pub(super) fn certifies(&self) -> KeyType {
        match self {
            Self::Classical(_) => KeyType::Rsa,
            Self::MlDsa(set, _) => KeyType::MlDsa(*set),
        }
    }
}

impl PublicKeyData for AuthorityKey {
    fn der_bytes(&self) -> &[u8] {
        match self {
            Self::Classical(pair) => pair.der_bytes(),
            Self::MlDsa(_, pair) => pair.public_key().as_ref(),
        }
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        match self {
            Self::Classical(pair) => KeyPair::algorithm(pair),
            Self::MlDsa(set, _) => algorithm(*set),
        }
    }
}

impl SigningKey for AuthorityKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        match self {
            Self::Classical(pair) => pair.sign(message),
            Self::MlDsa(_, pair) => {
                let mut signature = vec![0; pair.algorithm().signature_len()];
                pair.sign(message, &mut signature)
                    .map_err(|_| Error::RingUnspecified)?;
                Ok(signature)
            }
        }
    }
}
