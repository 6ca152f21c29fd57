//! Private keys, read from files.

mod encrypted;

use crate::files::{find, without_bom};
use aws_lc_rs::{
    encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der},
    signature::{
        ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1_SIGNING,
        ECDSA_P521_SHA512_ASN1_SIGNING, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair,
        KeyPair, RsaKeyPair,
    },
};
use evergate_ike::{
    policy::PrivateKey,
    signature::{KeyKind, MlDsa},
};
use evergate_model::Secret;
use pkcs8::{EncryptedPrivateKeyInfoRef, PrivateKeyInfoRef, SecretDocument, der::AnyRef};
use rustls_pki_types::pem::{PemObject, SectionKind};
use zeroize::Zeroizing;

/// An error reading a private key. Contains no key material.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PrivateKeyError {
    /// The file holds no key that we know.
    #[error(
        "the file holds no private key in PEM or DER (PKCS #8, PKCS #1 or SEC 1), or in PKCS #12"
    )]
    NoKey,
    /// The file holds a certificate or a public key.
    #[error("the file holds only a certificate or a public key")]
    Public,
    /// The key is in a format of SSH.
    #[error("the file is a key for SSH; convert it with \"ssh-keygen -p -m pkcs8\"")]
    Ssh,
    /// The key is encrypted, and there is no passphrase.
    #[error("the key is encrypted, and no passphrase is given")]
    NoPassphrase,
    /// Decryption failed.
    #[error(
        "the key cannot be decrypted: the passphrase is wrong, or the encryption is not supported"
    )]
    Decryption,
    /// The key type is not supported.
    #[error(
        "the key is not an RSA key of 2048 to 8192 bits, ECDSA key on P-256, P-384 or P-521, or \
         Ed25519 or ML-DSA key"
    )]
    Kind,
}

/// The contents of a private key file.
pub(crate) struct Bundle {
    /// The private key. A PKCS #12 file may have certificates only.
    pub(crate) key: Result<PrivateKey, PrivateKeyError>,
    /// The certificates of a PKCS #12 file, in DER.
    pub(crate) certificates: Vec<Vec<u8>>,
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
    read_bundle(name, file, passphrase)?.key
}

/// The certificates of a PKCS #12 file in DER; none if it is another file, or cannot be decrypted.
pub fn bundled_certificates(file: &[u8], passphrase: Option<&Secret>) -> Vec<Vec<u8>> {
    read_bundle("", file, passphrase).map_or_else(|_| Vec::new(), |bundle| bundle.certificates)
}

/// Reads a private key, and the certificates that only its passphrase opens.
pub(crate) fn read_bundle(
    name: &str,
    file: &[u8],
    passphrase: Option<&Secret>,
) -> Result<Bundle, PrivateKeyError> {
    let file = without_bom(file);
    let passphrase = passphrase.map(Secret::expose);
    if is_pkcs12(file) {
        let opened = encrypted::pkcs12(file, passphrase.unwrap_or_default());
        let (key, certificates) = opened.ok_or(match passphrase {
            Some(_) => PrivateKeyError::Decryption,
            None => PrivateKeyError::NoPassphrase,
        })?;
        let key = key.ok_or(PrivateKeyError::Public);
        let key = key.and_then(|der| of_der(name, &der));
        return Ok(Bundle { key, certificates });
    }
    let key = match find(file, "-----BEGIN ") {
        Some(_) => of_pem(name, file, passphrase),
        None if is_encrypted(file) => of_encrypted(name, file, passphrase),
        None => of_der(name, file),
    };
    let certificates = Vec::new();
    Ok(Bundle { key, certificates })
}

/// Whether a file begins as PKCS #12 does: with a SEQUENCE, and version 3 (RFC 7292 §4).
pub(crate) fn is_pkcs12(file: &[u8]) -> bool {
    let [0x30, length, rest @ ..] = file else {
        return false;
    };
    let content = rest.get(usize::from(length.saturating_sub(0x80))..);
    content.is_some_and(|content| content.starts_with(b"\x02\x01\x03\x30"))
}

/// Whether DER is an EncryptedPrivateKeyInfo: an algorithm, and a string of octets.
fn is_encrypted(der: &[u8]) -> bool {
    use pkcs8::der::{Decode, Tag, Tagged};
    let fields = Vec::<AnyRef<'_>>::from_der(der).unwrap_or_default();
    let tags = fields.iter().map(Tagged::tag);
    tags.eq([Tag::Sequence, Tag::OctetString])
}

fn of_pem(
    name: &str,
    file: &[u8],
    passphrase: Option<&[u8]>,
) -> Result<PrivateKey, PrivateKeyError> {
    const END: &str = "-----END ENCRYPTED PRIVATE KEY-----";
    if find(file, "Proc-Type: 4,ENCRYPTED").is_some() {
        let passphrase = passphrase.ok_or(PrivateKeyError::NoPassphrase)?;
        let der = encrypted::traditional(file, passphrase).ok_or(PrivateKeyError::Decryption)?;
        return of_der(name, &der);
    }
    let begin = find(file, "-----BEGIN ENCRYPTED PRIVATE KEY-----");
    if let Some((begin, end)) = begin.zip(find(file, END)) {
        let text = file.get(begin..end + END.len()).unwrap_or_default();
        let text = std::str::from_utf8(text).unwrap_or_default();
        let (_, document) = SecretDocument::from_pem(text).map_err(|_| PrivateKeyError::NoKey)?;
        return of_encrypted(name, document.as_bytes(), passphrase);
    }
    let mut instead = match find(file, "OPENSSH PRIVATE KEY") {
        Some(_) => PrivateKeyError::Ssh,
        None => PrivateKeyError::NoKey,
    };
    for (kind, der) in <(SectionKind, Vec<u8>)>::pem_slice_iter(file).map_while(Result::ok) {
        let der = Zeroizing::new(der);
        match kind {
            SectionKind::PrivateKey => return of_pkcs8(name, &der),
            SectionKind::RsaPrivateKey | SectionKind::EcPrivateKey => {
                return of_der(name, &der).map_err(|_| PrivateKeyError::Kind);
            }
            SectionKind::Certificate | SectionKind::PublicKey => instead = PrivateKeyError::Public,
            _ => {}
        }
    }
    Err(instead)
}

/// A key in encrypted PKCS #8. One library has scrypt and all of SHA-2, the other the old ciphers.
fn of_encrypted(
    name: &str,
    der: &[u8],
    passphrase: Option<&[u8]>,
) -> Result<PrivateKey, PrivateKeyError> {
    let passphrase = passphrase.ok_or(PrivateKeyError::NoPassphrase)?;
    if let Ok(encrypted) = EncryptedPrivateKeyInfoRef::try_from(der)
        && let Ok(plain) = encrypted.decrypt(passphrase)
    {
        return of_pkcs8(name, plain.as_bytes());
    }
    let plain = encrypted::pkcs8(der, passphrase).ok_or(PrivateKeyError::Decryption)?;
    of_der(name, &plain)
}

/// An unencrypted key in DER, which has no label that tells its format.
fn of_der(name: &str, der: &[u8]) -> Result<PrivateKey, PrivateKeyError> {
    if let Ok(key) = RsaKeyPair::from_der(der) {
        return of_rsa(name, &key);
    }
    if PrivateKeyInfoRef::try_from(der).is_ok() {
        return of_pkcs8(name, der);
    }
    let sec1 = |algorithm| EcdsaKeyPair::from_private_key_der(algorithm, der).ok();
    of_ec(name, sec1).map_err(|_| PrivateKeyError::NoKey)
}

fn of_pkcs8(name: &str, der: &[u8]) -> Result<PrivateKey, PrivateKeyError> {
    // The algorithm may be RSASSA-PSS, which only the certificate has to tell.
    if let Ok(info) = PrivateKeyInfoRef::try_from(der)
        && let Ok(key) = RsaKeyPair::from_der(info.private_key.as_bytes())
    {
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
    if let Some((set, key)) = MlDsa::read_key(der) {
        let public: PublicKeyX509Der<'_> = key
            .public_key()
            .as_der()
            .map_err(|_| PrivateKeyError::Kind)?;
        // The library writes only the seed, which a file need not have.
        let seed = key.to_pkcs8v1();
        let private = seed.as_ref().map_or(der, AsRef::as_ref);
        return Ok(made(name, KeyKind::MlDsa(set), private, public.as_ref()));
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
            (file!("old.pem"), Some(&pass), KeyKind::Rsa),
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
            (file!("old.pem"), None, PrivateKeyError::NoPassphrase),
            (file!("old.pem"), Some("wrong"), PrivateKeyError::Decryption),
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
