//! Private keys, read from files.

mod encrypted;
mod pkcs12;

use aws_lc_rs::{
    encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der},
    signature::{
        ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1_SIGNING,
        ECDSA_P521_SHA512_ASN1_SIGNING, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair,
        KeyPair, RsaKeyPair,
    },
};
use evergate_files::{
    ContentError, Kind,
    pem::{Part, parts},
};
use evergate_ike::{
    policy::PrivateKey,
    signature::{KeyKind, MlDsa},
};
use evergate_model::Secret;
use pkcs8::{EncryptedPrivateKeyInfoRef, PrivateKeyInfoRef};

/// An error reading a private key. Contains no key material.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PrivateKeyError {
    /// The file cannot be split into its parts.
    #[error(transparent)]
    Content(#[from] ContentError),
    /// The file holds several keys.
    #[error("the file has several private keys, expected one")]
    SeveralKeys,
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
    /// The MAC of a PKCS #12 file does not match.
    #[error("the passphrase is wrong")]
    WrongPassphrase,
    /// Decryption failed with a passphrase that is not text.
    #[error(
        "the passphrase is wrong, and is not text in UTF-8: one that begins with 0x or 0s is \
         decoded, so write such a text in hexadecimal"
    )]
    DecodedPassphrase,
    /// A PKCS #12 file cannot be opened, whatever the passphrase.
    #[error(
        "the PKCS #12 file is damaged, or its encryption is not supported; convert it with \
         \"openssl pkcs12\""
    )]
    Unsupported,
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
    let all = parts(file)?;
    let mut keys = Vec::from_iter(all.iter().filter(|part| {
        use Kind::{EncryptedKey, Pkcs12, PrivateKey, SshKey};
        matches!(part.kind, PrivateKey | EncryptedKey | Pkcs12 | SshKey)
    }));
    keys.dedup_by(|a, b| a.der == b.der);
    let is_public = |part: &Part| matches!(part.kind, Kind::Certificate | Kind::PublicKey);
    let part = match keys[..] {
        [part] => part,
        [] if all.iter().any(is_public) => return Err(PrivateKeyError::Public),
        [] => return Err(PrivateKeyError::NoKey),
        _ => return Err(PrivateKeyError::SeveralKeys),
    };
    let passphrase = passphrase.map(Secret::expose);
    let is_text = |bytes| str::from_utf8(bytes).is_ok_and(|text| !text.contains(char::is_control));
    of_part(name, part, passphrase.unwrap_or_default()).map_err(|error| match error {
        PrivateKeyError::Decryption | PrivateKeyError::WrongPassphrase => match passphrase {
            None => PrivateKeyError::NoPassphrase,
            Some(bytes) if is_text(bytes) => error,
            Some(_) => PrivateKeyError::DecodedPassphrase,
        },
        _ => error,
    })
}

/// Whether a file is PKCS #12, as it is or in Base64.
pub(crate) fn is_pkcs12(file: &[u8]) -> bool {
    parts(file).is_ok_and(|all| matches!(&all[..], [only] if only.kind == Kind::Pkcs12))
}

fn of_part(name: &str, part: &Part, passphrase: &[u8]) -> Result<Bundle, PrivateKeyError> {
    let key = match (part.kind, &part.traditional) {
        (Kind::Pkcs12, _) => return of_pkcs12(name, &part.der, passphrase),
        (Kind::SshKey, _) => return Err(PrivateKeyError::Ssh),
        (_, Some(pem)) => {
            let der = encrypted::traditional(pem.as_bytes(), passphrase);
            of_der(name, &der.ok_or(PrivateKeyError::Decryption)?)?
        }
        (Kind::EncryptedKey, None) => of_encrypted(name, &part.der, passphrase)?,
        _ => of_der(name, &part.der)?,
    };
    Ok(Bundle {
        key: Ok(key),
        certificates: Vec::new(),
    })
}

fn of_pkcs12(name: &str, file: &[u8], passphrase: &[u8]) -> Result<Bundle, PrivateKeyError> {
    let contents = match encrypted::pkcs12(file, passphrase)? {
        Some(contents) => contents,
        None => pkcs12::open(file, passphrase)?,
    };
    let key = contents.key.ok_or(PrivateKeyError::Public);
    Ok(Bundle {
        key: key.and_then(|der| of_der(name, &der)),
        certificates: contents.certificates,
    })
}

/// A key in encrypted PKCS #8. One library has scrypt and all of SHA-2, the other the old ciphers.
fn of_encrypted(name: &str, der: &[u8], passphrase: &[u8]) -> Result<PrivateKey, PrivateKeyError> {
    if let Ok(encrypted) = EncryptedPrivateKeyInfoRef::try_from(der)
        && let Ok(plain) = encrypted.decrypt(passphrase)
    {
        return of_pkcs8(name, plain.as_bytes());
    }
    let plain = encrypted::pkcs8(der, passphrase).ok_or(PrivateKeyError::Decryption)?;
    of_der(name, &plain)
}

/// An unencrypted key in any of the formats of DER.
fn of_der(name: &str, der: &[u8]) -> Result<PrivateKey, PrivateKeyError> {
    if let Ok(key) = RsaKeyPair::from_der(der) {
        return of_rsa(name, &key);
    }
    if PrivateKeyInfoRef::try_from(der).is_ok() {
        return of_pkcs8(name, der);
    }
    let sec1 = |algorithm| EcdsaKeyPair::from_private_key_der(algorithm, der).ok();
    of_ec(name, sec1)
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
    use evergate_files::{Fault, pem::encode};

    /// Keys that openssl and pk12util made for these tests; they are used nowhere else.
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
            let der = evergate_files::private_key(pem).unwrap();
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
    fn an_encrypted_key_is_read_in_any_layout() {
        let pass = passphrase("passphrase");
        for pem in [file!("old.pem"), file!("encrypted.pem")] {
            let read = |file: &[u8]| read_private_key("k", file, Some(&pass)).unwrap().spki;
            let text = str::from_utf8(pem).unwrap();
            for end in [" ", "\r\n    ", "\\n"] {
                assert_eq!(read(text.replace('\n', end).as_bytes()), read(pem));
            }
        }
    }

    #[test]
    fn pkcs12_is_read_from_pk12util_without_a_mac_and_in_base64() {
        let read = |file: &[u8], pass: Option<&Secret>| {
            let bundle = read_bundle("k", file, pass).unwrap();
            (bundle.key.unwrap().spki, bundle.certificates)
        };
        let plain = read(file!("plain.p12"), None);
        assert_eq!(plain.1.len(), 1);
        assert_eq!(read(file!("nss.p12"), Some(&passphrase("secret"))), plain);
        let pem = encode("PKCS12", file!("plain.p12"));
        let bare = String::from_iter(pem.lines().filter(|line| !line.starts_with('-')));
        assert_eq!(read(pem.as_bytes(), None), plain);
        assert_eq!(read(bare.as_bytes(), None), plain);
    }

    #[test]
    fn what_cannot_be_used_is_said_without_showing_it() {
        let content = |fault, line| PrivateKeyError::Content(ContentError { fault, line });
        let two = [file!("sec1.pem"), file!("p384.pem")].concat();
        for (file, pass, error) in [
            (file!("encrypted.pem"), None, PrivateKeyError::NoPassphrase),
            (
                file!("encrypted.pem"),
                Some("wrong"),
                PrivateKeyError::Decryption,
            ),
            (file!("scrypt.pem"), Some(""), PrivateKeyError::Decryption),
            (file!("old.pem"), None, PrivateKeyError::NoPassphrase),
            (file!("old.pem"), Some("wrong"), PrivateKeyError::Decryption),
            (file!("x25519.pem"), None, PrivateKeyError::Kind),
            (file!("small.pem"), None, PrivateKeyError::Kind),
            (
                file!("nss.p12"),
                Some("wrong"),
                PrivateKeyError::WrongPassphrase,
            ),
            (file!("camellia.p12"), None, PrivateKeyError::NoPassphrase),
            (
                file!("camellia.p12"),
                Some("secret"),
                PrivateKeyError::Unsupported,
            ),
            (
                file!("camellia.p12"),
                Some("\x12"),
                PrivateKeyError::DecodedPassphrase,
            ),
            (&two[..], None, PrivateKeyError::SeveralKeys),
            (b"no key", None, content(Fault::Unknown, None)),
            (b"", None, content(Fault::Empty, None)),
            (
                &file!("sec1.pem")[..200],
                None,
                content(Fault::NoEnd, Some(4)),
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
