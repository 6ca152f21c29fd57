//! Containers of private keys that only AWS-LC opens: PKCS #12 (RFC 7292), PKCS #8 under 3DES or
//! RC2, and OpenSSL's traditional encrypted PEM.
//!
//! The library's safe interface has none of them, so this module calls C. The unsafe code is
//! confined to this file.

#![allow(unsafe_code)]

use super::PrivateKeyError;
use aws_lc_sys::{
    BIO_free, BIO_new_mem_buf, CBB, CBB_init_fixed, CBB_len, CBS, ERR_clear_error,
    ERR_peek_last_error, EVP_PKEY, EVP_PKEY_free, EVP_PKEY_get0_RSA, EVP_marshal_private_key,
    OPENSSL_free, OPENSSL_sk_free, OPENSSL_sk_new_null, OPENSSL_sk_pop, PEM_read_bio_PrivateKey,
    PKCS8_R_INCORRECT_PASSWORD, PKCS8_R_KEYGEN_FAILURE, PKCS8_R_MISSING_MAC,
    PKCS8_R_MULTIPLE_PRIVATE_KEYS_IN_PKCS12, PKCS8_parse_encrypted_private_key,
    PKCS12_get_key_and_certs, RSA_marshal_private_key, X509, X509_free, i2d_X509,
};
use std::{mem::MaybeUninit, ptr, slice};
use zeroize::Zeroizing;

/// Room for a private key in DER, in bytes. One for RSA with 8192 bits needs less than 5000.
const MAX_KEY: usize = 16_384;
/// The bits of the library's error code that have the reason.
const REASON: i32 = 0xfff;

/// A private key in DER: PKCS #1 for RSA, otherwise PKCS #8.
pub(super) type PlainKey = Zeroizing<Vec<u8>>;

/// What a PKCS #12 file holds.
#[derive(Default)]
pub(super) struct Contents {
    pub(super) key: Option<PlainKey>,
    pub(super) certificates: Vec<Vec<u8>>,
}

/// Decrypts an EncryptedPrivateKeyInfo (RFC 5958 §3).
pub(super) fn pkcs8(der: &[u8], passphrase: &[u8]) -> Option<PlainKey> {
    let text = passphrase.as_ptr().cast();
    let len = passphrase.len();
    // SAFETY: both inputs are valid for their lengths, and the key is ours.
    unsafe {
        take_key(PKCS8_parse_encrypted_private_key(
            &mut input(der),
            text,
            len,
        ))
    }
}

/// Decrypts the first private key in PEM with the header `Proc-Type: 4,ENCRYPTED`.
pub(super) fn traditional(pem: &[u8], passphrase: &[u8]) -> Option<PlainKey> {
    let mut passphrase = terminated(passphrase);
    // SAFETY: the BIO borrows `pem` and is freed here. Without a callback, the last argument is
    // read as a C string. The key is ours.
    unsafe {
        let bio = BIO_new_mem_buf(pem.as_ptr().cast(), pem.len().try_into().ok()?);
        if bio.is_null() {
            return None;
        }
        let text = passphrase.as_mut_ptr().cast();
        let key = PEM_read_bio_PrivateKey(bio, ptr::null_mut(), None, text);
        BIO_free(bio);
        take_key(key)
    }
}

/// Opens a PKCS #12 file, in DER or BER. `None` if the file has no MAC, or has the right one and
/// keys that the library cannot derive.
pub(super) fn pkcs12(file: &[u8], passphrase: &[u8]) -> Result<Option<Contents>, PrivateKeyError> {
    let passphrase = terminated(passphrase);
    let mut key = ptr::null_mut();
    let mut certificates = Vec::new();
    // SAFETY: the inputs are valid. The key and the certificates on the stack become ours, and
    // each is freed once; after a failure there are none.
    unsafe {
        let stack = OPENSSL_sk_new_null();
        if stack.is_null() {
            return Err(PrivateKeyError::Unsupported);
        }
        let text = passphrase.as_ptr().cast();
        let is_open = PKCS12_get_key_and_certs(&mut key, stack.cast(), &mut input(file), text) == 1;
        let reason = ERR_peek_last_error().cast_signed() & REASON;
        while let Some(certificate) = ptr::NonNull::new(OPENSSL_sk_pop(stack)) {
            certificates.extend(take_certificate(certificate.as_ptr().cast()));
        }
        OPENSSL_sk_free(stack);
        certificates.reverse();
        let key = take_key(key);
        match reason {
            _ if is_open => Ok(Some(Contents { key, certificates })),
            PKCS8_R_MISSING_MAC | PKCS8_R_KEYGEN_FAILURE => Ok(None),
            PKCS8_R_INCORRECT_PASSWORD => Err(PrivateKeyError::WrongPassphrase),
            PKCS8_R_MULTIPLE_PRIVATE_KEYS_IN_PKCS12 => Err(PrivateKeyError::SeveralKeys),
            _ => Err(PrivateKeyError::Unsupported),
        }
    }
}

fn input(bytes: &[u8]) -> CBS {
    CBS {
        data: bytes.as_ptr(),
        len: bytes.len(),
    }
}

fn terminated(passphrase: &[u8]) -> Zeroizing<Vec<u8>> {
    Zeroizing::new([passphrase, &[0]].concat())
}

/// Encodes and frees a key, and clears the thread's error queue.
///
/// # Safety
/// `key` is null, or valid and owned by the caller.
unsafe fn take_key(key: *mut EVP_PKEY) -> Option<PlainKey> {
    let mut der = Zeroizing::new(vec![0; MAX_KEY]);
    let mut builder = MaybeUninit::<CBB>::zeroed();
    let builder = builder.as_mut_ptr();
    // SAFETY: the builder writes only to `der`, and owns nothing.
    let len = unsafe {
        CBB_init_fixed(builder, der.as_mut_ptr(), der.len());
        // The library cannot write PKCS #8 for keys that are restricted to RSASSA-PSS.
        let is_written = !key.is_null()
            && match EVP_PKEY_get0_RSA(key) {
                rsa if rsa.is_null() => EVP_marshal_private_key(builder, key) == 1,
                rsa => RSA_marshal_private_key(builder, rsa) == 1,
            };
        EVP_PKEY_free(key);
        ERR_clear_error();
        is_written.then(|| CBB_len(builder))?
    };
    der.truncate(len);
    Some(der)
}

/// Encodes and frees a certificate.
///
/// # Safety
/// `certificate` is valid and owned by the caller.
unsafe fn take_certificate(certificate: *mut X509) -> Option<Vec<u8>> {
    let mut bytes = ptr::null_mut();
    // SAFETY: a positive result is the length of a new allocation, which is ours.
    unsafe {
        let len = usize::try_from(i2d_X509(certificate, &mut bytes)).ok();
        let len = len.filter(|len| *len > 0);
        let der = len.map(|len| slice::from_raw_parts(bytes, len).to_vec());
        OPENSSL_free(bytes.cast());
        X509_free(certificate);
        der
    }
}
