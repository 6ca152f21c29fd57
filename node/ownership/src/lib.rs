//! Ownership of virtual gateways.
//!
//! The elected leader ([`election`], [`Acks`]) chooses each gateway's owner ([`placement`]) and
//! grants it a time-limited right to serve the gateway ([`lease`]); [`leadership`] decides when.
//! Peers are spread over the gateways by the load of their owners ([`balance`]). Timers follow the
//! round trips on the [`paths`] between members.
//!
//! Pure: there is no I/O here, and clocks are arguments.

mod acks;
mod backoff;
pub mod balance;
pub mod election;
pub mod leadership;
pub mod lease;
pub mod paths;
pub mod placement;
mod pledge;
mod promises;
mod rivals;

pub use acks::Acks;
pub use backoff::ElectionBackoff;
pub use pledge::Pledge;
pub use promises::{PLEDGES_PER_PROMISE, Promise, Promises};
pub use rivals::{Candidacy, Rivals};
