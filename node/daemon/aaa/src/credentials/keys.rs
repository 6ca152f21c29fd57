//! Private keys, ready to sign.

use super::rsa_sha1::RsaSha1Signer;
use aws_lc_rs::{
    rand::SystemRandom,
    signature::{
        ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1_SIGNING,
        ECDSA_P521_SHA256_ASN1_SIGNING, ECDSA_P521_SHA384_ASN1_SIGNING,
        ECDSA_P521_SHA512_ASN1_SIGNING, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair,
        PqdsaKeyPair, RSA_PKCS1_SHA256, RSA_PKCS1_SHA384, RSA_PKCS1_SHA512, RSA_PSS_SHA256,
        RSA_PSS_SHA384, RSA_PSS_SHA512, RsaEncoding, RsaKeyPair,
    },
};
use evergate_ike::{
    policy::{Policy, PrivateKey},
    signature::{Hash, KeyKind, MlDsa, Scheme},
};
use evergate_sync::Mutex;
use std::{collections::HashMap, sync::Arc};

evergate_catalog::limits! {
    /// Cached parsed private keys. The limit is higher than the number of keys that a gateway has.
    const MAX_READY: usize = 256;
}

/// A signing error. It contains no key material.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SignError {
    /// No such key is configured.
    #[error("there is no such key")]
    Unknown,
    /// The policy's data is not a valid key of its kind.
    #[error("the key is damaged")]
    Damaged,
    /// The key cannot make this signature.
    #[error("the key does not support this signature scheme")]
    Scheme,
}

fn ec_algorithm(kind: KeyKind, hash: Hash) -> Option<&'static EcdsaSigningAlgorithm> {
    match (kind, hash) {
        (KeyKind::P256, Hash::Sha256) => Some(&ECDSA_P256_SHA256_ASN1_SIGNING),
        (KeyKind::P384, Hash::Sha384) => Some(&ECDSA_P384_SHA384_ASN1_SIGNING),
        (KeyKind::P521, Hash::Sha256) => Some(&ECDSA_P521_SHA256_ASN1_SIGNING),
        (KeyKind::P521, Hash::Sha384) => Some(&ECDSA_P521_SHA384_ASN1_SIGNING),
        (KeyKind::P521, Hash::Sha512) => Some(&ECDSA_P521_SHA512_ASN1_SIGNING),
        _ => None,
    }
}

fn rsa_encoding(scheme: Scheme) -> Option<&'static dyn RsaEncoding> {
    match scheme {
        Scheme::RsaPkcs1(Hash::Sha256) => Some(&RSA_PKCS1_SHA256),
        Scheme::RsaPkcs1(Hash::Sha384) => Some(&RSA_PKCS1_SHA384),
        Scheme::RsaPkcs1(Hash::Sha512) => Some(&RSA_PKCS1_SHA512),
        Scheme::RsaPss(Hash::Sha256) => Some(&RSA_PSS_SHA256),
        Scheme::RsaPss(Hash::Sha384) => Some(&RSA_PSS_SHA384),
        Scheme::RsaPss(Hash::Sha512) => Some(&RSA_PSS_SHA512),
        _ => None,
    }
}

/// A key that is ready to sign.
enum PreparedSigner {
    Rsa(RsaKeyPair, &'static dyn RsaEncoding),
    RsaSha1(RsaSha1Signer),
    Ec(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
    MlDsa(PqdsaKeyPair),
}

impl PreparedSigner {
    fn new(key: &PrivateKey, scheme: Scheme) -> Result<Self, SignError> {
        let pkcs8 = key.pkcs8.expose();
        match (key.kind, scheme) {
            (KeyKind::Rsa, Scheme::RsaSha1) => {
                let signer = RsaSha1Signer::from_pkcs8(pkcs8);
                signer.map(Self::RsaSha1).ok_or(SignError::Damaged)
            }
            (KeyKind::Rsa, _) => {
                let encoding = rsa_encoding(scheme).ok_or(SignError::Scheme)?;
                let pair = RsaKeyPair::from_pkcs8(pkcs8).map_err(|_| SignError::Damaged)?;
                Ok(Self::Rsa(pair, encoding))
            }
            (KeyKind::Ed25519, Scheme::Ed25519) => {
                let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(pkcs8);
                pair.map(Self::Ed25519).map_err(|_| SignError::Damaged)
            }
            (kind, Scheme::MlDsa(_)) if scheme.fits(kind) => {
                let (_, pair) = MlDsa::read_key(pkcs8).ok_or(SignError::Damaged)?;
                Ok(Self::MlDsa(pair))
            }
            (kind, Scheme::Ecdsa(hash)) => {
                let algorithm = ec_algorithm(kind, hash).ok_or(SignError::Scheme)?;
                let pair = EcdsaKeyPair::from_pkcs8(algorithm, pkcs8);
                pair.map(Self::Ec).map_err(|_| SignError::Damaged)
            }
            _ => Err(SignError::Scheme),
        }
    }

    fn sign(&self, octets: &[u8]) -> Result<Vec<u8>, SignError> {
        let random = SystemRandom::new();
        match self {
            Self::Rsa(pair, encoding) => {
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(*encoding, &random, octets, &mut signature)
                    .map_err(|_| SignError::Scheme)?;
                Ok(signature)
            }
            Self::RsaSha1(signer) => signer.sign(octets).ok_or(SignError::Scheme),
            Self::Ec(pair) => {
                let signature = pair.sign(&random, octets).map_err(|_| SignError::Scheme)?;
                Ok(signature.as_ref().to_vec())
            }
            Self::Ed25519(pair) => Ok(pair.sign(octets).as_ref().to_vec()),
            Self::MlDsa(pair) => {
                let mut signature = vec![0; pair.algorithm().signature_len()];
                pair.sign(octets, &mut signature)
                    .map_err(|_| SignError::Scheme)?;
                Ok(signature)
            }
        }
    }
}

/// Parsed keys, by public key (which is not secret) and signature scheme.
type SignerCache = HashMap<(Vec<u8>, Scheme), Arc<PreparedSigner>>;

/// A cache of parsed and validated keys. Preparing a key costs more than a signature.
#[derive(Default)]
pub struct KeyStore(Mutex<SignerCache>);

impl KeyStore {
    /// Signs with the private key that has this name.
    ///
    /// # Errors
    /// If the key does not exist or cannot make this signature.
    pub fn sign_by_name(
        &self,
        policy: &Policy,
        name: &str,
        scheme: Scheme,
        octets: &[u8],
    ) -> Result<Vec<u8>, SignError> {
        let key = policy.private_key(name).ok_or(SignError::Unknown)?;
        self.sign(key, scheme, octets)
    }

    /// Signs with the given private key.
    ///
    /// # Errors
    /// If the key cannot make this signature.
    pub(super) fn sign(
        &self,
        key: &PrivateKey,
        scheme: Scheme,
        octets: &[u8],
    ) -> Result<Vec<u8>, SignError> {
        let id = (key.spki.clone(), scheme);
        let ready = self.0.lock().get(&id).cloned();
        let signer = match ready {
            Some(signer) => signer,
            None => {
                let signer = Arc::new(PreparedSigner::new(key, scheme)?);
                let mut ready = self.0.lock();
                if ready.len() >= MAX_READY {
                    ready.clear();
                }
                ready.insert(id, Arc::clone(&signer));
                signer
            }
        };
        signer.sign(octets)
    }
}
