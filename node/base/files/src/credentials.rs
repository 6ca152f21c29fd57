//! The certificates, CRLs and keys in a file. A file may hold several of these kinds.

use crate::{
    ContentError, Fault, Kind,
    pem::{Part, parts},
};
use rustls_pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer, SubjectPublicKeyInfoDer,
};
use std::mem;
use zeroize::Zeroizing;

/// All certificates of a file, in its order; at least one.
///
/// # Errors
/// If it has none, or some that cannot be read.
pub fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, ContentError> {
    let hiding = [Kind::TrustedCertificate, Kind::Pkcs7, Kind::Pkcs12];
    all(file, Kind::Certificate, &hiding)
}

/// The first certificate of a file, which its issuers may follow.
///
/// # Errors
/// As for [`certificates`].
pub fn certificate(file: &[u8]) -> Result<CertificateDer<'static>, ContentError> {
    Ok(certificates(file)?.swap_remove(0))
}

/// All CRLs of a file; at least one.
///
/// # Errors
/// If it has none, or some that cannot be read.
pub fn crls(file: &[u8]) -> Result<Vec<CertificateRevocationListDer<'static>>, ContentError> {
    all(file, Kind::Crl, &[Kind::Pkcs7])
}

/// The only CRL of a file.
///
/// # Errors
/// As for [`crls`], or if it has several.
pub fn crl(file: &[u8]) -> Result<CertificateRevocationListDer<'static>, ContentError> {
    only(crls(file)?, "CRLs")
}

/// The only public key of a file.
///
/// # Errors
/// If it has none, or several.
pub fn public_key(file: &[u8]) -> Result<SubjectPublicKeyInfoDer<'static>, ContentError> {
    only(all(file, Kind::PublicKey, &[])?, "public keys")
}

/// The only private key of a file, which has no passphrase.
///
/// # Errors
/// If it has none, or several.
pub fn private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, ContentError> {
    let key: Zeroizing<Vec<u8>> = only(all(file, Kind::PrivateKey, &[])?, "private keys")?;
    let key = PrivateKeyDer::try_from(&key[..]).map_err(|_| Fault::Damaged)?;
    Ok(key.clone_key())
}

/// The parts of one kind; at least one. Parts of the `hiding` kinds may contain further ones.
fn all<T: From<Vec<u8>>>(
    file: &[u8],
    expected: Kind,
    hiding: &[Kind],
) -> Result<Vec<T>, ContentError> {
    let (wanted, others): (Vec<Part>, Vec<Part>) =
        parts(file)?.into_iter().partition(|p| p.kind == expected);
    let unread = others.iter().find(|part| hiding.contains(&part.kind));
    if wanted.is_empty() {
        // Beside its certificate, an encrypted key is what the reader of a key has to hear of.
        let encrypted = others.iter().find(|part| part.kind == Kind::EncryptedKey);
        let found = unread.or(encrypted).unwrap_or(&others[0]).kind;
        return Err(Fault::Other { found, expected }.into());
    }
    if let Some(part) = unread {
        return Err(Fault::Unread(part.kind).at(part.line));
    }
    let contents = |mut part: Part| mem::take(&mut *part.der).into();
    Ok(wanted.into_iter().map(contents).collect())
}

fn only<T: PartialEq>(mut all: Vec<T>, plural: &'static str) -> Result<T, ContentError> {
    all.dedup();
    let [one] = all.try_into().map_err(|_| Fault::Several(plural))?;
    Ok(one)
}

#[cfg(test)]
mod tests;
