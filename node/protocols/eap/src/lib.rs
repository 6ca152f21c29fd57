//! EAP (RFC 3748) with MSCHAPv2 and TLS, as server and as peer, without I/O.
//!
//! [`Server`] and [`Peer`] are plain, serialisable values, so another process can continue a
//! conversation. They leave two things to their caller: the server does not know passwords
//! ([`mschapv2::Response::verify`] needs them), and neither holds a [`TlsSession`], which cannot be
//! serialised. The transport must be reliable and ordered, so a packet out of order is an error.

mod error;
mod limits;
pub mod mschapv2;
mod packet;
mod peer;
mod server;
#[cfg(test)]
mod tests;
mod tls;

pub use error::EapError;
pub use limits::MAX_TLS_MESSAGE;
pub use mschapv2::nt_hash;
pub use packet::{EapType, MAX_IDENTITY, Method, Packet};
pub use peer::{Peer, PeerEvent, PeerSettings};
pub use server::{Server, ServerEvent};
pub use tls::{TlsEvidence, TlsRole, TlsSession, TlsSettings, TlsTurn};

/// Length of a Master Session Key in bytes (RFC 3748 §7.10).
pub const MSK_LEN: usize = 64;
