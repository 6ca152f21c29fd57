//! Ownership of virtual gateways.
//!
//! The elected leader ([`election`], [`Acks`]) chooses each gateway's owner ([`placement`]) and
//! grants it a time-limited right to serve the gateway ([`lease`]). Peers are spread over the
//! gateways by the load of their owners ([`balance`]).
//!
//! Pure: there is no I/O here, and clocks are arguments.

mod acks;
pub mod balance;
pub mod election;
pub mod lease;
pub mod placement;
mod pledge;
mod rivals;

pub use acks::Acks;
pub use pledge::Pledge;
pub use rivals::{Candidacy, Rivals};
