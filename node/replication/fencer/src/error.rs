//! Errors that keep a fencer from doing its work.

use evergate_host::HostError;
use std::io;

/// Error that keeps a fencer from doing its work.
#[derive(Debug, thiserror::Error)]
pub enum FencerError {
    /// The system refused an operation.
    #[error("cannot {0}: {1}")]
    System(&'static str, io::Error),
    /// The kernel refused a change of the network.
    #[error("cannot {0}")]
    Host(#[from] HostError),
    /// The member's message is not a fence order that this version knows.
    #[error("the member's fence order cannot be read: restart the fencer with its release")]
    Unreadable,
}

/// Names what was attempted, for `map_err`.
pub(crate) fn cannot<E: Into<io::Error>>(what: &'static str) -> impl Fn(E) -> FencerError {
    move |error| FencerError::System(what, error.into())
}
