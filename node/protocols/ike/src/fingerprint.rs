//! Short hashes of keys and certificates.

use aws_lc_rs::digest;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Recognises a key or certificate without holding it: the first half of its SHA-256 hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Fingerprint([u8; 16]);

impl Fingerprint {
    /// The fingerprint of these bytes.
    pub fn of(bytes: &[u8]) -> Self {
        let mut half = [0; 16];
        half.copy_from_slice(&digest::digest(&digest::SHA256, bytes).as_ref()[..16]);
        Self(half)
    }
}

/// Shows nothing, since the hash of a weak pre-shared key allows guessing that key.
impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Fingerprint")
    }
}
