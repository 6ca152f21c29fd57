//! RSA keys in both their forms: for any use, or restricted to RSASSA-PSS (RFC 4055 §1.2).

use super::{Hash, KeyKind};
use aws_lc_rs::digest;
use aws_lc_sys as lc;
use x509_cert::{
    der::{Decode, asn1::UintRef},
    spki::SubjectPublicKeyInfoRef,
};

/// The shortest modulus that is accepted, in bits (RFC 8247 §3.1.1).
pub const MIN_RSA_BITS: usize = 2048;
/// The longest one, as for the library's other RSA schemes.
const MAX_RSA_BITS: usize = 8192;

/// The RSAPublicKey in a SubjectPublicKeyInfo.
fn public_key(spki: &[u8]) -> Option<&[u8]> {
    let is_rsa = matches!(KeyKind::of(spki)?, KeyKind::Rsa | KeyKind::RsaPss);
    let info = SubjectPublicKeyInfoRef::from_der(spki).ok()?;
    info.subject_public_key.as_bytes().filter(|_| is_rsa)
}

/// The length of an RSA key's modulus in bits; `None` for other keys.
pub(crate) fn rsa_bits(spki: &[u8]) -> Option<usize> {
    let numbers = Vec::<UintRef<'_>>::from_der(public_key(spki)?).ok()?;
    let modulus = numbers.first()?.as_bytes();
    Some(modulus.len() * 8 - modulus.first()?.leading_zeros() as usize)
}

/// Whether two SubjectPublicKeyInfos hold the same key, even if one restricts its use.
pub fn is_same_key(a: &[u8], b: &[u8]) -> bool {
    a == b || public_key(a).is_some_and(|key| public_key(b) == Some(key))
}

/// Verifies RSASSA-PSS with a salt of any length. OpenSSL makes it as long as fits, and the
/// library's safe interface takes only the length of the hash.
#[allow(unsafe_code)]
pub(super) fn verify_pss(hash: Hash, spki: &[u8], message: &[u8], signature: &[u8]) -> bool {
    let has_size = |bits| (MIN_RSA_BITS..=MAX_RSA_BITS).contains(&bits);
    let Some(key) = public_key(spki).filter(|_| rsa_bits(spki).is_some_and(has_size)) else {
        return false;
    };
    let (algorithm, md): (_, unsafe extern "C" fn() -> *const lc::EVP_MD) = match hash {
        Hash::Sha256 => (&digest::SHA256, lc::EVP_sha256),
        Hash::Sha384 => (&digest::SHA384, lc::EVP_sha384),
        Hash::Sha512 => (&digest::SHA512, lc::EVP_sha512),
        Hash::Identity => return false,
    };
    let digest = digest::digest(algorithm, message);
    let digest = digest.as_ref();
    // SAFETY: all inputs are valid for their lengths, and the key is freed here.
    unsafe {
        let rsa = lc::RSA_public_key_from_bytes(key.as_ptr(), key.len());
        let is_valid = !rsa.is_null()
            && lc::RSA_verify_pss_mgf1(
                rsa,
                digest.as_ptr(),
                digest.len(),
                md(),
                md(),
                lc::RSA_PSS_SALTLEN_AUTO,
                signature.as_ptr(),
                signature.len(),
            ) == 1;
        lc::RSA_free(rsa);
        lc::ERR_clear_error();
        is_valid
    }
}
