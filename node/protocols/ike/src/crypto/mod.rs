//! Algorithms, key schedule, and the protection of IKE messages.
//!
//! Keys are passed as [`Secret`](evergate_model::Secret). Nothing here keeps state or draws its own
//! randomness.

mod group;
mod keys;
mod mlkem;
mod modp;
mod prf;
mod protect;
#[cfg(test)]
mod tests;

pub use evergate_crypto::{AssociatedData, Cipher, Encryption, Integrity, Key};
pub use group::*;
pub use keys::*;
pub use prf::*;
pub use protect::*;

use serde::{Deserialize, Serialize};

/// The negotiated algorithms of an IKE SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IkeSuite {
    /// Encrypts messages.
    pub encryption: Encryption,
    /// Authenticates messages, if `encryption` does not.
    pub integrity: Option<Integrity>,
    /// Derives keys.
    pub prf: Prf,
    /// The key exchange of IKE_SA_INIT, or of the last IKE rekey.
    pub group: Group,
    /// The additional key exchanges.
    pub additional: Additional,
}

/// The negotiated algorithms of a Child SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EspSuite {
    /// Encrypts packets.
    pub encryption: Encryption,
    /// Authenticates packets, if `encryption` does not.
    pub integrity: Option<Integrity>,
    /// The key exchange method for perfect forward secrecy, if negotiated.
    pub group: Option<Group>,
    /// The additional key exchanges.
    pub additional: Additional,
    /// Extended (64-bit) sequence numbers (RFC 4303 §2.2.1).
    pub esn: bool,
    /// Whether packets are wrapped (RFC 5840). A notify negotiates that, not a transform.
    #[serde(default)]
    pub wesp: bool,
}

evergate_catalog::limits! {
    /// Additional key exchanges of one exchange. RFC 9370 §2.2.1.
    pub const ADDITIONAL: usize = 7;
}

/// The negotiated additional key exchanges (RFC 9370): at most one per transform type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Additional(pub [Option<Group>; ADDITIONAL]);

impl Additional {
    /// The methods in the order in which they are carried out.
    pub fn methods(self) -> impl Iterator<Item = Group> {
        self.0.into_iter().flatten()
    }

    /// Whether there is none.
    pub fn is_empty(self) -> bool {
        self.methods().next().is_none()
    }
}

impl IkeSuite {
    /// The cipher that protects messages.
    pub fn cipher(self) -> Cipher {
        Cipher {
            encryption: self.encryption,
            integrity: self.integrity,
        }
    }
}

impl EspSuite {
    /// The cipher that protects packets.
    pub fn cipher(self) -> Cipher {
        Cipher {
            encryption: self.encryption,
            integrity: self.integrity,
        }
    }
}
