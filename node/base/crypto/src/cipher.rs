//! The negotiated cipher of an SA.

use crate::{Encryption, Integrity};
use serde::{Deserialize, Serialize};

/// The algorithms that protect an SA's traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Cipher {
    /// The encryption algorithm.
    pub encryption: Encryption,
    /// The integrity algorithm; `None` if `encryption` is an AEAD.
    pub integrity: Option<Integrity>,
}

impl From<Encryption> for Cipher {
    /// A cipher without an integrity algorithm, which is valid only for an AEAD.
    fn from(encryption: Encryption) -> Self {
        Self {
            encryption,
            integrity: None,
        }
    }
}

impl Cipher {
    /// Whether this is either an AEAD alone, or a non-AEAD cipher with an integrity algorithm.
    pub fn is_valid(self) -> bool {
        self.encryption.exists() && self.encryption.is_aead() == self.integrity.is_none()
    }

    /// Length of all key material for one direction, in bytes: the key, its salt, and the integrity
    /// key.
    pub fn material_len(self) -> usize {
        self.encryption.key_len() + self.encryption.salt_len() + self.integrity_key_len()
    }

    /// Length of the integrity key in bytes; zero for an AEAD.
    pub fn integrity_key_len(self) -> usize {
        self.integrity.map_or(0, Integrity::key_len)
    }

    /// Length of the IV on the wire, in bytes.
    pub fn iv_len(self) -> usize {
        self.encryption.iv_len()
    }

    /// Length of the integrity check value in bytes.
    pub fn icv_len(self) -> usize {
        self.integrity
            .map_or(self.encryption.icv_len(), Integrity::icv_len)
    }

    /// Block size in bytes. Ciphertext lengths are a multiple of it.
    pub fn block(self) -> usize {
        self.encryption.block()
    }
}
