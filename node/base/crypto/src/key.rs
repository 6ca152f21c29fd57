//! Keys: sealing and opening.

use crate::{
    Cipher, Encryption, MAX_ICV_LEN,
    aead::{Aead, Algorithm, NONCE_LEN},
    forged::Forged,
    gmac,
    integrity::Mac,
    memory::prefetch,
    modes::{self, BLOCK, DetachedAead, UnauthenticatedCipher},
    vaes::VaesGcm,
};
use aes::{
    Aes256,
    cipher::{BlockCipherEncrypt, KeyInit},
};
use aws_lc_rs::hmac;
use std::{fmt, sync::OnceLock};
use subtle::ConstantTimeEq;
use zeroize::{Zeroizing, zeroize_stack};

/// Length of the IV of all counter modes: the unique number.
const NUMBER_LEN: usize = 8;

/// The key material does not fit the cipher. The error does not contain the key bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{len} bytes is not a valid key length for {cipher:?}")]
pub struct KeyMaterialError {
    /// The cipher.
    pub cipher: Cipher,
    /// Length of the supplied material in bytes.
    pub len: usize,
}

/// Data that is authenticated in addition to the ciphertext.
#[derive(Clone, Copy, Debug)]
pub struct AssociatedData<'a> {
    /// Associated data for an AEAD.
    pub aead: &'a [u8],
    /// Input to an integrity algorithm that precedes the IV and the ciphertext.
    pub before: &'a [u8],
    /// Input to an integrity algorithm that follows the ciphertext (the high half of an extended
    /// sequence number, RFC 4303 §2.2.1).
    pub after: &'a [u8],
}

/// The key for one direction, with its salt and integrity key. Key schedules are computed on the
/// first packet, so taking over an SA has no up-front cost, or earlier by [`Self::expand_now`].
#[repr(C)] // what each packet needs lies together
pub struct Key {
    cipher: Cipher,
    /// The cipher's [`CipherLengths`], a byte each.
    lengths: [u8; 3],
    /// A copy of the salt, which every packet needs, so that most packets need not touch
    /// `material`.
    salt: Zeroizing<[u8; MAX_SALT_LEN]>,
    expanded: OnceLock<ExpandedKey>,
    material: Zeroizing<Box<[u8]>>,
}

/// The longest salt, in bytes.
const MAX_SALT_LEN: usize = 4;

/// Per-packet lengths of a [`Cipher`] in bytes, computed once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CipherLengths {
    /// Length of the IV on the wire.
    pub iv_len: usize,
    /// Length of the integrity check value.
    pub icv_len: usize,
    /// Block size, a power of two. Ciphertext lengths are a multiple of it.
    pub block: usize,
}

impl CipherLengths {
    /// The lengths of the IV, the ICV and a block.
    fn packed(cipher: Cipher) -> [u8; 3] {
        let block = cipher.block();
        debug_assert!(block.is_power_of_two());
        let lengths = [cipher.iv_len(), cipher.icv_len(), block];
        lengths.map(|len| u8::try_from(len).expect("none is longer than a hash"))
    }
}

/// An expanded key. Boxed, because many SAs never carry a packet.
enum ExpandedKey {
    /// AES-GCM, ChaCha20-Poly1305.
    Aead(Box<Aead>),
    /// AES-GCM, where this is faster.
    VaesGcm(Box<VaesGcm>),
    Gmac(Box<Aead>),
    Ccm(Box<dyn DetachedAead>),
    Ctr(Box<(Box<dyn UnauthenticatedCipher>, Mac)>),
    Cbc(Box<CbcKey>),
}

/// An expanded CBC key.
struct CbcKey {
    cipher: Box<dyn UnauthenticatedCipher>,
    mac: Mac,
    /// The cipher that generates IVs.
    ivs: Aes256,
}

impl Key {
    /// A key from key material: the key, its salt, and the integrity key.
    ///
    /// # Errors
    /// If the length is wrong or there is no such cipher.
    pub fn new(cipher: Cipher, material: &[u8]) -> Result<Self, KeyMaterialError> {
        let len = material.len();
        if !cipher.is_valid() || len != cipher.material_len() {
            return Err(KeyMaterialError { cipher, len });
        }
        let mut salt = Zeroizing::new([0; MAX_SALT_LEN]);
        let start = cipher.encryption.key_len();
        let salt_len = cipher.encryption.salt_len();
        salt[..salt_len].copy_from_slice(&material[start..start + salt_len]);
        Ok(Self {
            cipher,
            lengths: CipherLengths::packed(cipher),
            expanded: OnceLock::new(),
            salt,
            material: Zeroizing::new(material.into()),
        })
    }

    /// Expands the key now, so that its first packet does not have to.
    pub fn expand_now(&self) {
        self.expanded();
    }

    /// Prefetches the expanded key into the cache. Does not expand it.
    pub fn warm(&self) {
        match self.expanded.get() {
            Some(ExpandedKey::Aead(key)) => prefetch(&**key),
            Some(ExpandedKey::VaesGcm(key)) => prefetch(&**key),
            _ => {}
        }
    }

    /// Returns the cipher's IV, ICV and block lengths.
    #[inline]
    pub fn lengths(&self) -> CipherLengths {
        let [iv_len, icv_len, block] = self.lengths.map(usize::from);
        CipherLengths {
            iv_len,
            icv_len,
            block,
        }
    }

    /// The cipher that the key is for.
    pub fn cipher(&self) -> Cipher {
        self.cipher
    }

    /// Encrypts `text` in place, and writes IV and ICV, which have the cipher's lengths. `number`
    /// must be new for this key.
    ///
    /// In counter modes the IV is the number (RFC 4106 §3.1, RFC 4309 §3.1, RFC 3686 §3.1, RFC
    /// 7634 §2). In CBC it is the number encrypted under a dedicated key, which makes it unique and
    /// unpredictable without the keys (RFC 3602 §3, RFC 7296 §3.14). Sealing therefore needs no
    /// randomness and no state that could be rolled back.
    ///
    /// # Panics
    /// If the lengths are not the cipher's, or `text` is not whole blocks.
    pub fn seal(
        &self,
        number: u64,
        associated: &AssociatedData<'_>,
        iv: &mut [u8],
        text: &mut [u8],
        icv: &mut [u8],
    ) {
        match self.expanded() {
            ExpandedKey::Aead(key) => {
                iv.copy_from_slice(&number.to_be_bytes()[..iv.len()]);
                key.seal(&self.nonce(number), associated.aead, text, icv);
            }
            ExpandedKey::VaesGcm(key) => {
                iv.copy_from_slice(&number.to_be_bytes()[..iv.len()]);
                key.seal(&self.nonce(number), associated.aead, text, icv);
            }
            ExpandedKey::Gmac(key) => {
                iv.copy_from_slice(&number.to_be_bytes());
                // The IV is covered, as in Figure 4 of RFC 4543 and in Linux, although §7 says
                // otherwise.
                gmac::sign(key, &self.nonce(number), &[associated.aead, iv, text], icv);
            }
            ExpandedKey::Ccm(key) => {
                iv.copy_from_slice(&number.to_be_bytes()[..iv.len()]);
                key.seal(&self.nonce::<11>(number), associated.aead, text, icv);
            }
            ExpandedKey::Ctr(key) => {
                let (cipher, mac) = &**key;
                iv.copy_from_slice(&number.to_be_bytes());
                cipher.encrypt(&self.counter_block(number), text);
                mac.compute(&[associated.before, iv, text, associated.after], icv);
            }
            ExpandedKey::Cbc(key) => {
                let CbcKey { cipher, mac, ivs } = &**key;
                let mut block = [0; BLOCK];
                block[BLOCK - NUMBER_LEN..].copy_from_slice(&number.to_be_bytes());
                ivs.encrypt_block((&mut block).into());
                iv.copy_from_slice(&block);
                cipher.encrypt(&block, text);
                mac.compute(&[associated.before, iv, text, associated.after], icv);
            }
        }
    }

    /// Decrypts `sealed` (ciphertext and ICV) in place, leaving the plaintext in front of the ICV.
    /// `number` is used only by ciphers with an implicit IV. Nothing is decrypted before the
    /// integrity check.
    ///
    /// # Errors
    /// If the message was modified, or was not sealed with this key.
    ///
    /// # Panics
    /// If `iv` has the wrong length for the cipher.
    pub fn open(
        &self,
        number: u64,
        associated: &AssociatedData<'_>,
        iv: &[u8],
        sealed: &mut [u8],
    ) -> Result<(), Forged> {
        let number = match <[u8; NUMBER_LEN]>::try_from(iv) {
            Ok(iv) => u64::from_be_bytes(iv),
            Err(_) => number,
        };
        let text_len = sealed.len().checked_sub(self.lengths().icv_len);
        let text_len = text_len.ok_or(Forged)?;
        let (text, icv) = sealed.split_at_mut(text_len);
        match self.expanded() {
            ExpandedKey::Aead(key) => key.open(&self.nonce(number), associated.aead, text, icv),
            ExpandedKey::VaesGcm(key) => key.open(&self.nonce(number), associated.aead, text, icv),
            ExpandedKey::Gmac(key) => {
                gmac::verify(key, &self.nonce(number), &[associated.aead, iv, text], icv)
            }
            ExpandedKey::Ccm(key) => {
                key.open(&self.nonce::<11>(number), associated.aead, text, icv)
            }
            ExpandedKey::Ctr(key) => {
                let (cipher, mac) = &**key;
                verify(mac, &[associated.before, iv, text, associated.after], icv)?;
                cipher.decrypt(&self.counter_block(number), text);
                Ok(())
            }
            ExpandedKey::Cbc(key) => {
                let CbcKey { cipher, mac, .. } = &**key;
                verify(mac, &[associated.before, iv, text, associated.after], icv)?;
                let iv: &[u8; BLOCK] = iv.try_into().expect("the caller knows the IV's length");
                if !text.len().is_multiple_of(BLOCK) {
                    return Err(Forged); // no key of ours seals such a text
                }
                cipher.decrypt(iv, text);
                Ok(())
            }
        }
    }

    fn expanded(&self) -> &ExpandedKey {
        self.expanded.get_or_init(|| {
            let expanded = self.expand();
            expanded.expect("the constructor checked cipher and length")
        })
    }

    fn expand(&self) -> Option<ExpandedKey> {
        let encryption = self.cipher.encryption;
        let key = &self.material[..encryption.key_len()];
        let mac = || {
            let integrity = self.cipher.integrity?;
            let start = encryption.key_len() + encryption.salt_len();
            Some(Mac::new(integrity, &self.material[start..]))
        };
        let aead = |algorithm| {
            let key = Aead::new(algorithm, key, encryption.icv_len())?;
            Some(ExpandedKey::Aead(key))
        };
        match encryption {
            Encryption::AesGcm16 { .. }
            | Encryption::AesGcm16Iiv { .. }
            | Encryption::AesGcm12 { .. }
            | Encryption::AesGcm8 { .. } => {
                let vaes = VaesGcm::is_faster().then(|| VaesGcm::new(key, encryption.icv_len()));
                let vaes = vaes.flatten().map(ExpandedKey::VaesGcm);
                vaes.or_else(|| aead(Algorithm::AesGcm))
            }
            Encryption::ChaCha20Poly1305 | Encryption::ChaCha20Poly1305Iiv => {
                aead(Algorithm::ChaCha20Poly1305)
            }
            Encryption::AesGmac { .. } => {
                Aead::new(Algorithm::AesGcm, key, encryption.icv_len()).map(ExpandedKey::Gmac)
            }
            Encryption::AesCcm16 { .. }
            | Encryption::AesCcm12 { .. }
            | Encryption::AesCcm8 { .. }
            | Encryption::AesCcm8Iiv { .. } => {
                Some(ExpandedKey::Ccm(modes::ccm(key, encryption.icv_len())?))
            }
            Encryption::AesCtr { .. } => {
                Some(ExpandedKey::Ctr(Box::new((modes::ctr(key)?, mac()?))))
            }
            Encryption::AesCbc { .. } => Some(ExpandedKey::Cbc(Box::new(CbcKey {
                cipher: modes::cbc(key)?,
                mac: mac()?,
                ivs: self.iv_cipher(),
            }))),
        }
    }

    /// Returns the cipher that generates CBC IVs, with a key derived from the entire key material.
    fn iv_cipher(&self) -> Aes256 {
        let material = hmac::Key::new(hmac::HMAC_SHA256, &self.material);
        let tag = hmac::sign(&material, b"Evergate: IVs of CBC");
        let mut key = Zeroizing::new([0; 32]);
        key.copy_from_slice(tag.as_ref());
        Aes256::new((&*key).into())
    }

    /// Salt and number make the nonce (RFC 4106 §4, RFC 4309 §4, RFC 5282 §4, RFC 7634 §2, RFC 8750
    /// §4).
    fn nonce<const LEN: usize>(&self, number: u64) -> [u8; LEN] {
        let mut nonce = [0; LEN];
        let (salt, iv) = nonce.split_at_mut(LEN - NUMBER_LEN);
        salt.copy_from_slice(&self.salt[..salt.len()]);
        iv.copy_from_slice(&number.to_be_bytes());
        nonce
    }

    /// Nonce, IV, and a counter from one (RFC 3686 §4).
    fn counter_block(&self, number: u64) -> [u8; BLOCK] {
        let mut block = [0; BLOCK];
        block[..NONCE_LEN].copy_from_slice(&self.nonce::<NONCE_LEN>(number));
        block[BLOCK - 1] = 1;
        block
    }
}

fn verify(mac: &Mac, parts: &[&[u8]], icv: &[u8]) -> Result<(), Forged> {
    let mut expected = [0; MAX_ICV_LEN];
    let expected = &mut expected[..icv.len()];
    mac.compute(parts, expected);
    if expected.ct_eq(icv).into() {
        Ok(())
    } else {
        Err(Forged)
    }
}

impl Drop for Key {
    /// The block ciphers leave key schedules on the stack, from where the padding of other values
    /// can carry them to the heap. IKE drops its key after each message, right above those frames.
    fn drop(&mut self) {
        const STACK_BYTES: usize = 32 * 1024;
        if !matches!(
            self.expanded.get(),
            None | Some(ExpandedKey::Aead(_) | ExpandedKey::VaesGcm(_) | ExpandedKey::Gmac(_))
        ) {
            zeroize_stack::<STACK_BYTES>();
        }
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key")
            .field("cipher", &self.cipher)
            .finish_non_exhaustive()
    }
}
