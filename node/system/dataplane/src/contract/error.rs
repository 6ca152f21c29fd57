//! Errors with which a data plane refuses a call.

use evergate_host::HostError;
use std::{io, ops::Range};

/// An error returned by the data plane.
#[derive(Debug, thiserror::Error)]
pub enum PlaneError {
    /// No Child SA has this inbound SPI.
    #[error("no Child SA has the SPI {0:08x}")]
    NoSuchChild(u32),
    /// The inbound SPI is taken.
    #[error("SPI {0:08x} is in use")]
    SpiInUse(u32),
    /// The SPI is reserved (RFC 4303 §2.1).
    #[error("SPI {0:08x} is reserved")]
    SpiReserved(u32),
    /// A key does not fit the cipher.
    #[error("key does not fit the cipher")]
    Key,
    /// The range of sequence numbers is impossible.
    #[error("range {}..{} of sequence numbers cannot be used", .0.start, .0.end)]
    Reservation(Range<u64>),
    /// This plane does not support the operation.
    #[error("{0}")]
    Unsupported(&'static str),
    /// A limit is reached.
    #[error("limit reached: {0}")]
    Limit(&'static str),
    /// The kernel refused a change: of addresses, routes or rules, or of its IPsec.
    #[error(transparent)]
    Host(#[from] HostError),
    /// A socket or device failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation that failed.
        what: String,
        /// The kernel's error.
        source: io::Error,
    },
}

/// Builds the error for a request that the kernel rejected.
pub(crate) fn refused(what: &str, source: io::Error) -> PlaneError {
    evergate_host::refused(what, source).into()
}
