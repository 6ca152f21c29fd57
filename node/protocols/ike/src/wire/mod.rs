//! The IKEv2 wire format (RFC 7296 §3), parsed once into validated types.
//!
//! Emitting is the exact inverse of parsing. Nothing here knows keys, SAs or policy; the protected
//! part of a message is only delimited ([`Protected`]), `crypto` opens it.

mod codec;
mod cursor;
mod encrypted_dns;
mod header;
mod limits;
mod payload;
mod redirect;
#[cfg(test)]
mod tests;
mod types;

pub(crate) use codec::skim;
pub use codec::{emit, emit_chain, parse_chain};
pub use encrypted_dns::*;
pub use header::*;
pub use limits::*;
pub use payload::*;
pub use redirect::*;
pub use types::*;
