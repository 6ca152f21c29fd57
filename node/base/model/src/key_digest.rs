//! The name of a public key.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The SHA-256 of a SubjectPublicKeyInfo in DER. Its text is hexadecimal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyDigest(pub [u8; 32]);

impl KeyDigest {
    /// Reads the text of a digest.
    pub fn parse(text: &str) -> Option<Self> {
        let mut digits = text.chars().map(|c| c.to_digit(16));
        let mut digest = [0; 32];
        for byte in &mut digest {
            *byte = u8::try_from(digits.next()?? << 4 | digits.next()??).ok()?;
        }
        digits.next().is_none().then_some(Self(digest))
    }
}

impl fmt::Display for KeyDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for KeyDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A host's public key, and the role that the host has with it (invariant 15).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberKey {
    /// The key.
    pub digest: KeyDigest,
    /// Whether the host only votes.
    pub is_arbiter: bool,
}
