//! Errors from configuring the host.

use std::io;

/// The kernel refused an operation.
#[derive(Debug, thiserror::Error)]
#[error("{what}: {source}")]
pub struct HostError {
    /// The operation that failed.
    pub what: String,
    /// The kernel's error.
    pub source: io::Error,
}

/// Builds an error from the failed operation and the kernel's error.
pub fn refused(what: &str, source: io::Error) -> HostError {
    HostError {
        what: what.to_owned(),
        source,
    }
}
