//! AES-GCM by `ring`, for processors that have VAES but no AVX-512.
//!
//! AWS-LC uses VAES only on 512 bits. `ring` uses it on 256 bits, and is then about twice as fast
//! as AWS-LC with AES-NI. `ring` does not wipe keys, so this module does.

use crate::{Forged, aead::NONCE_LEN};
use ring::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, Nonce, Tag, UnboundKey};
use std::mem::MaybeUninit;
use zeroize::{Zeroize, zeroize_stack};

/// The only tag length that `ring` supports, in bytes.
const TAG_LEN: usize = 16;
/// Bytes of stack in which expanding a key may leave copies: many times a key's size, which is
/// below 600 bytes.
const STACK_BYTES: usize = 16 * 1024;

// A key that owned other memory could not be wiped in place.
const _: () = assert!(!std::mem::needs_drop::<LessSafeKey>());

/// An expanded key, in a single cache-line-aligned allocation. Wiped on drop.
#[repr(C, align(64))]
pub(crate) struct VaesGcm {
    /// Initialised until it is wiped.
    key: MaybeUninit<LessSafeKey>,
}

impl VaesGcm {
    /// Whether this is faster than AWS-LC on this processor.
    pub(crate) fn is_faster() -> bool {
        #[cfg(target_arch = "x86_64")]
        {
            is_x86_feature_detected!("vaes")
                && is_x86_feature_detected!("vpclmulqdq")
                && is_x86_feature_detected!("avx2")
                && !is_x86_feature_detected!("avx512f")
        }
        #[cfg(not(target_arch = "x86_64"))]
        {
            false
        }
    }

    /// Expands a key. Returns `None` if `ring` does not support the key or tag length.
    pub(crate) fn new(key: &[u8], tag_len: usize) -> Option<Box<Self>> {
        if tag_len != TAG_LEN {
            return None;
        }
        // The unused bytes of a key are copied from the stack, and must not carry another secret.
        zeroize_stack::<STACK_BYTES>();
        let expanded = Self::expand(key);
        zeroize_stack::<STACK_BYTES>();
        expanded
    }

    /// Never inlined, so that all copies of the key lie in frames below the caller's.
    #[inline(never)]
    fn expand(key: &[u8]) -> Option<Box<Self>> {
        let algorithm = match key.len() {
            16 => &AES_128_GCM,
            32 => &AES_256_GCM,
            _ => return None,
        };
        let key = LessSafeKey::new(UnboundKey::new(algorithm, key).ok()?);
        Some(Box::new(Self {
            key: MaybeUninit::new(key),
        }))
    }

    /// Encrypts `text` in place and writes the tag.
    pub(crate) fn seal(
        &self,
        nonce: &[u8; NONCE_LEN],
        aad: &[u8],
        text: &mut [u8],
        tag: &mut [u8],
    ) {
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let sealed = self
            .key()
            .seal_in_place_separate_tag(nonce, Aad::from(aad), text);
        let sealed = sealed.expect("a packet is far below the limit of the cipher");
        tag.copy_from_slice(sealed.as_ref());
    }

    /// Decrypts `text` in place if `tag` is right.
    pub(crate) fn open(
        &self,
        nonce: &[u8; NONCE_LEN],
        aad: &[u8],
        text: &mut [u8],
        tag: &[u8],
    ) -> Result<(), Forged> {
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let tag = Tag::try_from(tag).map_err(|_| Forged)?;
        let opened = self
            .key()
            .open_in_place_separate_tag(nonce, Aad::from(aad), tag, text, 0..);
        opened.map(|_| ()).map_err(|_| Forged)
    }

    #[allow(unsafe_code)]
    fn key(&self) -> &LessSafeKey {
        // SAFETY: `expand` initialises the key, and only `drop` changes it.
        unsafe { self.key.assume_init_ref() }
    }
}

impl Drop for VaesGcm {
    fn drop(&mut self) {
        self.key.zeroize();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::aead::{Aead, Algorithm};
    use proptest::{collection::vec, prelude::*};

    #[test]
    fn other_lengths_are_left_to_the_other_library() {
        assert!(VaesGcm::new(&[1; 24], TAG_LEN).is_none());
        assert!(VaesGcm::new(&[1; 32], 12).is_none());
    }

    proptest! {
        #[test]
        fn both_libraries_seal_alike(
            key in prop_oneof![vec(any::<u8>(), 16), vec(any::<u8>(), 32)],
            nonce in any::<[u8; NONCE_LEN]>(),
            aad in vec(any::<u8>(), 0..40),
            text in vec(any::<u8>(), 0..600),
        ) {
            let vaes = VaesGcm::new(&key, TAG_LEN).unwrap();
            let other = Aead::new(Algorithm::AesGcm, &key, TAG_LEN).unwrap();
            let mut sealed = text.clone();
            let mut tag = [0; TAG_LEN];
            let mut expected = text.clone();
            let mut expected_tag = [0; TAG_LEN];
            vaes.seal(&nonce, &aad, &mut sealed, &mut tag);
            other.seal(&nonce, &aad, &mut expected, &mut expected_tag);
            prop_assert_eq!((&sealed, tag), (&expected, expected_tag));
            prop_assert_eq!(vaes.open(&nonce, &aad, &mut sealed, &tag), Ok(()));
            prop_assert_eq!(sealed, text);
            tag[0] ^= 1;
            prop_assert_eq!(vaes.open(&nonce, &aad, &mut expected, &tag), Err(Forged));
        }
    }
}
