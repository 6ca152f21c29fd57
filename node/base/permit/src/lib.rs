//! The right to make a log entry that changes the policy or a user (invariant 18).
//!
//! `evergate-state` makes such a command only for a [`Permit`], and only `evergate-changes` issues
//! one. No other crate depends on this one, so none can name the type, and the compiler refuses any
//! way around the door. The test of the layers keeps it so.

/// Proves that a change has passed the door.
///
/// It must implement no trait that yields a value, such as `Default` or `Deserialize`: inference
/// would let a crate get one without naming it.
#[derive(Debug)]
pub struct Permit(());

impl Permit {
    /// Vouches for a change that all guards have passed.
    pub fn issue() -> Self {
        Self(())
    }
}
