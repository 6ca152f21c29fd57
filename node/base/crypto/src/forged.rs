//! The error of a failed integrity check.

/// The message was modified, or was not sealed with this key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the integrity check failed")]
pub struct Forged;
