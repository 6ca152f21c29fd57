//! IKEv2 (RFC 7296) without I/O, clock or randomness of its own.
//!
//! Time, entropy and policy are passed in as arguments, and effects are returned as values. One
//! process can therefore run both ends of any exchange in virtual time, and a member that takes
//! over an SA simply continues from its [`record::Record`].

pub mod certificate;
pub mod crypto;
pub mod eap;
mod encoding;
pub mod env;
mod fingerprint;
pub mod identity;
pub mod ipseckey;
#[cfg(test)]
mod memory;
pub mod policy;
pub mod proposal;
pub mod protected_prefixes;
pub mod record;
pub mod sa;
#[cfg(any(test, feature = "testing"))]
pub mod samples;
pub mod signature;
pub mod wire;
