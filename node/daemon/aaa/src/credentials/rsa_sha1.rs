//! RSA signatures with SHA-1, for peers that support no other kind (RFC 7296 §3.8).
//!
//! Calls C directly, because the safe interface only verifies such signatures.

#![allow(unsafe_code)]

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use aws_lc_sys::{
    CBS, EVP_PKEY_free, EVP_PKEY_get1_RSA, EVP_parse_private_key, NID_sha1, RSA, RSA_free,
    RSA_sign, RSA_size,
};
use std::ptr::NonNull;

/// An RSA private key.
pub(super) struct RsaSha1Signer(NonNull<RSA>);

// SAFETY: the key is never modified, and AWS-LC locks what it caches in a key while signing.
unsafe impl Send for RsaSha1Signer {}
// SAFETY: as above.
unsafe impl Sync for RsaSha1Signer {}

impl RsaSha1Signer {
    /// Reads a key from PKCS #8; `None` if that holds no RSA key.
    pub(super) fn from_pkcs8(pkcs8: &[u8]) -> Option<Self> {
        let mut input = CBS {
            data: pkcs8.as_ptr(),
            len: pkcs8.len(),
        };
        // SAFETY: `input` describes a live slice. The RSA key has a reference of its own when the
        // parsed key is freed.
        let rsa = unsafe {
            let key = NonNull::new(EVP_parse_private_key(&raw mut input))?;
            let rsa = EVP_PKEY_get1_RSA(key.as_ptr());
            EVP_PKEY_free(key.as_ptr());
            rsa
        };
        NonNull::new(rsa).map(Self)
    }

    /// Signs with RSASSA-PKCS1-v1_5.
    pub(super) fn sign(&self, octets: &[u8]) -> Option<Vec<u8>> {
        let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, octets);
        let hash = hash.as_ref();
        let key = self.0.as_ptr();
        // SAFETY: the key is live.
        let mut len = unsafe { RSA_size(key) };
        let mut signature = vec![0; usize::try_from(len).ok()?];
        let out = signature.as_mut_ptr();
        // SAFETY: `out` has room for `RSA_size` bytes, which is the length of every signature.
        let done = unsafe { RSA_sign(NID_sha1, hash.as_ptr(), hash.len(), out, &raw mut len, key) };
        (done == 1).then_some(signature)
    }
}

impl Drop for RsaSha1Signer {
    fn drop(&mut self) {
        // SAFETY: this is our only reference. AWS-LC wipes what it frees.
        unsafe { RSA_free(self.0.as_ptr()) }
    }
}
