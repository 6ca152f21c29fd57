//! Errors that keep a witness from doing its work.

use evergate_host::HostError;
use std::io;

/// Error that keeps a witness from doing its work.
#[derive(Debug, thiserror::Error)]
pub enum WitnessError {
    /// The system refused something.
    #[error("cannot {0}: {1}")]
    System(&'static str, io::Error),
    /// The kernel refused a change of the network.
    #[error("cannot {0}")]
    Host(#[from] HostError),
    /// The member's message is not a will that this version knows.
    #[error("the member's will cannot be read: member and witness must be of one version")]
    Unreadable,
}

/// Names what was attempted, for `map_err`.
pub(crate) fn cannot<E: Into<io::Error>>(what: &'static str) -> impl Fn(E) -> WitnessError {
    move |error| WitnessError::System(what, error.into())
}
