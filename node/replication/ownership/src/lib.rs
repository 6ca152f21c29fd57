//! Ownership of virtual gateways.
//!
//! The elected leader ([`election`], [`Acks`]) chooses each gateway's owner ([`placement`]) and
//! grants it a time-limited right to serve the gateway ([`lease`]); [`leadership`] decides when.
//! While an owner may be in holdover, a [`survey`] of the links shows who could serve instead.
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
mod promises;
mod raft_node;
pub mod survey;
mod tie_break;
mod vote_hold;

pub use acks::Acks;
pub use backoff::ElectionBackoff;
pub use promises::{Promise, Promises, VOTE_HOLDS_PER_PROMISE};
pub use tie_break::{Candidacy, PreVoteTieBreak};
pub use vote_hold::VoteHold;
