//! Secret bytes: keys, shared secrets and passwords.

use serde::{Deserialize, Serialize};
use std::fmt;
use subtle::ConstantTimeEq;
use zeroize::{Zeroize, ZeroizeOnDrop};

/// Secret bytes: compared in constant time, wiped when dropped, never shown by `Debug`.
#[derive(Clone, Default, Zeroize, ZeroizeOnDrop, Serialize, Deserialize)]
#[serde(from = "Vec<u8>")]
pub struct Secret(Box<[u8]>);

impl From<Vec<u8>> for Secret {
    fn from(bytes: Vec<u8>) -> Self {
        Self::new(bytes)
    }
}

impl Secret {
    /// Takes ownership of `bytes`.
    pub fn new(mut bytes: Vec<u8>) -> Self {
        if bytes.len() == bytes.capacity() {
            return Self(bytes.into_boxed_slice());
        }
        // Shrinking in place might reallocate and leave a copy behind.
        let exact = Self(bytes.as_slice().into());
        bytes.zeroize();
        exact
    }

    /// The bytes themselves. Callers keep them out of logs and error texts.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }

    /// Length in bytes, which is no secret.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no bytes at all.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

impl Eq for Secret {}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secret({} bytes)", self.0.len())
    }
}

/// Whether a file with this mode, owner and group may hold a secret. Only its owner has access, or
/// else root owns it and lets a dedicated group read it: that is how a service that is not root is
/// given a secret that it cannot change, by Kubernetes (`fsGroup`) among others.
pub fn is_private_file(mode: u32, owner: u32, group: u32) -> bool {
    let forbidden = match (owner, group) {
        (0, 1..) => 0o037,
        // Without `fsGroup`, the group of a Secret is root's. Such a file is not writable by
        // anyone, unlike a file that a permissive umask left open.
        (0, 0) if mode & 0o200 == 0 => 0o037,
        _ => 0o077,
    };
    mode & forbidden == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_root_may_share_a_secret_and_only_with_a_group_that_reads() {
        for (mode, owner, group) in [(0o600, 1000, 100), (0o440, 0, 0), (0o440, 0, 65_532)] {
            assert!(is_private_file(mode, owner, group), "{mode:o}");
        }
        for (mode, owner, group) in [
            (0o640, 1000, 100),
            (0o640, 0, 0),
            (0o660, 0, 7),
            (0o444, 0, 7),
        ] {
            assert!(!is_private_file(mode, owner, group), "{mode:o}");
        }
    }
}
