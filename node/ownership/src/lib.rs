//! Ownership of virtual gateways.
//!
//! The elected leader ([`election`], [`Acks`]) chooses each gateway's owner ([`placement`]) and
//! grants it a time-limited right to serve the gateway ([`lease`]).
//!
//! Pure: there is no I/O here, and clocks are arguments.

mod acks;
pub mod election;
pub mod lease;
pub mod placement;

pub use acks::Acks;
