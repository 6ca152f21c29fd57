//! Symmetric cryptography for IKEv2 and ESP: ciphers, integrity algorithms, and the AES-based MACs
//! that also serve as pseudo-random functions. Uses no I/O, clock or randomness.
//!
//! A [`Cipher`] names the negotiated algorithms, and a [`Key`] seals and opens with them. To seal,
//! the caller supplies a number never used with that key before (the *unique* number: the ESP
//! sequence number or the IKE message counter). The IV is a function of key and number, so unique
//! numbers are enough to guarantee unique IVs.
//!
//! ```
//! use evergate_crypto::{AssociatedData, Cipher, Encryption, Forged, Key};
//!
//! let cipher = Cipher::from(Encryption::AesGcm16 { key_bits: 128 });
//! let key = Key::new(cipher, &vec![7; cipher.material_len()])?;
//! let header = AssociatedData { aead: b"header", before: &[], after: &[] };
//!
//! let (mut iv, mut text, mut icv) = ([0; 8], *b"text", [0; 16]);
//! key.seal(1, &header, &mut iv, &mut text, &mut icv);
//! let mut sealed = [&text[..], &icv[..]].concat();
//!
//! let other = AssociatedData { aead: b"forged", ..header };
//! assert_eq!(key.open(1, &other, &iv, &mut sealed.clone()), Err(Forged));
//! key.open(1, &header, &iv, &mut sealed)?;
//! assert!(sealed.starts_with(b"text"));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod aead;
mod cipher;
mod encryption;
mod forged;
mod gmac;
mod integrity;
mod key;
mod mac;
mod memory;
mod modes;
#[cfg(test)]
mod tests;
mod vaes;

pub use cipher::Cipher;
pub use encryption::Encryption;
pub use forged::Forged;
pub use integrity::Integrity;
pub use key::{AssociatedData, CipherLengths, Key, KeyMaterialError};
pub use mac::{cmac, xcbc};
pub use memory::{prefetch, prefetch_prefix};

/// Length of the longest explicit IV (CBC), in bytes.
pub const MAX_IV_LEN: usize = 16;
/// Length of the longest integrity check value (HMAC-SHA2-512-256), in bytes.
pub const MAX_ICV_LEN: usize = 32;
/// The largest block size that requires padding (CBC), in bytes.
pub const MAX_BLOCK: usize = 16;
