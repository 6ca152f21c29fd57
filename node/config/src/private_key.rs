//! Private keys, read from files.

use aws_lc_rs::{
    encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der},
    signature::{
        ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1_SIGNING,
        ECDSA_P521_SHA512_ASN1_SIGNING, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair,
        KeyPair, RsaKeyPair,
    },
};
use evergate_ike::{policy::PrivateKey, signature::KeyKind};
use evergate_model::Secret;
use pkcs8::{EncryptedPrivateKeyInfoRef, SecretDocument};
use rustls_pki_types::pem::{PemObject, SectionKind};
use zeroize::Zeroizing;

/// An error reading a private key. Contains no key material.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PrivateKeyError {
    /// The file holds no key that we know.
    #[error("it holds no private key in PEM or DER (PKCS #8, PKCS #1 or SEC 1)")]
    NoKey,
    /// The key uses OpenSSL's weak legacy encryption.
    #[error("it uses legacy OpenSSL encryption; convert it with \"openssl pkcs8 -topk8\"")]
    OldEncryption,
    /// It is encrypted, and there is no passphrase.
    #[error("it is encrypted, and no passphrase is given")]
    NoPassphrase,
    /// Decryption failed.
    #[error("it cannot be decrypted: the passphrase is wrong, or the encryption is not supported")]
    Decryption,
    /// The key type is not supported.
    #[error(
        "it is not an RSA key of 2048 to 8192 bits, ECDSA key on P-256, P-384 or P-521, or Ed25519 key"
    )]
    Kind,
}

/// Reads a private key, decrypting it where necessary.
///
/// # Errors
/// If there is none that can be used.
pub fn read_private_key(
    name: &str,
    file: &[u8],
    passphrase: Option<&Secret>,
) -> Result<PrivateKey, PrivateKeyError> {
    let Ok(text) = std::str::from_utf8(file) else {
        return of_der(name, file);
    };
    if text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(PrivateKeyError::OldEncryption);
    }
    if let Some(at) = text.find("-----BEGIN ENCRYPTED PRIVATE KEY-----") {
        let passphrase = passphrase.ok_or(PrivateKeyError::NoPassphrase)?;
        let (_, document) =
            SecretDocument::from_pem(&text[at..]).map_err(|_| PrivateKeyError::NoKey)?;
        let encrypted = EncryptedPrivateKeyInfoRef::try_from(document.as_bytes())
            .map_err(|_| PrivateKeyError::NoKey)?;
        let plain = encrypted
            .decrypt(passphrase.expose())
            .map_err(|_| PrivateKeyError::Decryption)?;
        return of_pkcs8(name, plain.as_bytes());
    }
    for section in <(SectionKind, Vec<u8>)>::pem_slice_iter(file) {
        let Ok((kind, der)) = section else {
            break;
        };
        let der = Zeroizing::new(der);
        match kind {
            SectionKind::PrivateKey => return of_pkcs8(name, &der),
            SectionKind::RsaPrivateKey => {
                let key = RsaKeyPair::from_der(&der).map_err(|_| PrivateKeyError::Kind)?;
                return of_rsa(name, &key);
            }
            SectionKind::EcPrivateKey => {
                let read = |algorithm| EcdsaKeyPair::from_private_key_der(algorithm, &der).ok();
                return of_ec(name, read);
            }
            _ => {}
        }
    }
    Err(PrivateKeyError::NoKey)
}

/// An unencrypted key in DER, which has no label that tells its format.
fn of_der(name: &str, der: &[u8]) -> Result<PrivateKey, PrivateKeyError> {
    if let Ok(key) = RsaKeyPair::from_der(der) {
        return of_rsa(name, &key);
    }
    let sec1 = |algorithm| EcdsaKeyPair::from_private_key_der(algorithm, der).ok();
    of_pkcs8(name, der)
        .or_else(|_| of_ec(name, sec1))
        .map_err(|_| PrivateKeyError::NoKey)
}

fn of_pkcs8(name: &str, der: &[u8]) -> Result<PrivateKey, PrivateKeyError> {
    if let Ok(key) = RsaKeyPair::from_pkcs8(der) {
        return of_rsa(name, &key);
    }
    if let Ok(key) = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der) {
        let public: PublicKeyX509Der<'_> = key
            .public_key()
            .as_der()
            .map_err(|_| PrivateKeyError::Kind)?;
        let private: Pkcs8V1Der<'_> = key.as_der().map_err(|_| PrivateKeyError::Kind)?;
        return Ok(made(
            name,
            KeyKind::Ed25519,
            private.as_ref(),
            public.as_ref(),
        ));
    }
    of_ec(name, |algorithm| {
        EcdsaKeyPair::from_pkcs8(algorithm, der).ok()
    })
}

fn of_rsa(name: &str, key: &RsaKeyPair) -> Result<PrivateKey, PrivateKeyError> {
    let public: PublicKeyX509Der<'_> = key
        .public_key()
        .as_der()
        .map_err(|_| PrivateKeyError::Kind)?;
    let private: Pkcs8V1Der<'_> = key.as_der().map_err(|_| PrivateKeyError::Kind)?;
    Ok(made(name, KeyKind::Rsa, private.as_ref(), public.as_ref()))
}

fn of_ec(
    name: &str,
    read: impl Fn(&'static EcdsaSigningAlgorithm) -> Option<EcdsaKeyPair>,
) -> Result<PrivateKey, PrivateKeyError> {
    for (kind, algorithm) in [
        (KeyKind::P256, &ECDSA_P256_SHA256_ASN1_SIGNING),
        (KeyKind::P384, &ECDSA_P384_SHA384_ASN1_SIGNING),
        (KeyKind::P521, &ECDSA_P521_SHA512_ASN1_SIGNING),
    ] {
        let Some(key) = read(algorithm) else {
            continue;
        };
        let public: PublicKeyX509Der<'_> = key
            .public_key()
            .as_der()
            .map_err(|_| PrivateKeyError::Kind)?;
        let private = key.to_pkcs8v1().map_err(|_| PrivateKeyError::Kind)?;
        return Ok(made(name, kind, private.as_ref(), public.as_ref()));
    }
    Err(PrivateKeyError::Kind)
}

fn made(name: &str, kind: KeyKind, pkcs8: &[u8], spki: &[u8]) -> PrivateKey {
    PrivateKey {
        name: name.to_owned(),
        kind,
        pkcs8: Secret::new(pkcs8.to_vec()),
        spki: spki.to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keys that openssl made for these tests; they are used nowhere else.
    macro_rules! file {
        ($name:literal) => {
            &include_bytes!(concat!("private_key/testdata/", $name))[..]
        };
    }

    fn passphrase(text: &str) -> Secret {
        Secret::new(text.as_bytes().to_vec())
    }

    #[test]
    fn der_gives_the_same_key_as_pem() {
        for pem in [
            file!("pkcs1.pem"),
            file!("sec1.pem"),
            file!("p384.pem"),
            file!("ed25519.pem"),
        ] {
            let der = rustls_pki_types::PrivateKeyDer::from_pem_slice(pem).unwrap();
            let [a, b] = [pem, der.secret_der()].map(|key| read_private_key("k", key, None));
            assert_eq!(a.unwrap().spki, b.unwrap().spki);
        }
    }

    #[test]
    fn every_form_of_key_is_read() {
        let pass = passphrase("passphrase");
        for (file, pass, kind) in [
            (file!("pkcs1.pem"), None, KeyKind::Rsa),
            (file!("sec1.pem"), None, KeyKind::P256),
            (file!("p384.pem"), None, KeyKind::P384),
            (file!("p521.pem"), None, KeyKind::P521),
            (file!("ed25519.pem"), None, KeyKind::Ed25519),
            (file!("encrypted.pem"), Some(&pass), KeyKind::Ed25519),
            (file!("scrypt.pem"), Some(&pass), KeyKind::P256),
            // An unencrypted key ignores the passphrase.
            (file!("sec1.pem"), Some(&pass), KeyKind::P256),
        ] {
            let key = read_private_key("k", file, pass).unwrap();
            assert_eq!(key.kind, kind);
            assert_eq!(KeyKind::of(&key.spki), Some(kind));
        }
        let plain = read_private_key("k", file!("ed25519.pem"), None).unwrap();
        let opened = read_private_key("k", file!("encrypted.pem"), Some(&pass)).unwrap();
        assert_eq!(plain.spki, opened.spki);
    }

    #[test]
    fn what_cannot_be_used_is_said_without_showing_it() {
        for (file, pass, error) in [
            (file!("encrypted.pem"), None, PrivateKeyError::NoPassphrase),
            (file!("encrypted.pem"), Some("wrong"), PrivateKeyError::Decryption),
            (file!("scrypt.pem"), Some(""), PrivateKeyError::Decryption),
            (
                file!("old.pem"),
                Some("passphrase"),
                PrivateKeyError::OldEncryption,
            ),
            (file!("x25519.pem"), None, PrivateKeyError::Kind),
            (file!("small.pem"), None, PrivateKeyError::Kind),
            (&b"no key"[..], None, PrivateKeyError::NoKey),
            (b"", None, PrivateKeyError::NoKey),
            (b"\xff\xfe", None, PrivateKeyError::NoKey),
            (
                b"-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n",
                None,
                PrivateKeyError::Kind,
            ),
            (
                b"-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n",
                Some("x"),
                PrivateKeyError::NoKey,
            ),
        ] {
            let pass = pass.map(passphrase);
            assert_eq!(
                read_private_key("k", file, pass.as_ref()).err(),
                Some(error)
            );
        }
        let key = read_private_key("k", file!("ed25519.pem"), None).unwrap();
        assert!(format!("{key:?}").contains("Secret("));
    }
}
