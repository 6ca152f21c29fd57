//! The replicated log of a cluster.
//!
//! [`Replica`] is a member's only interface: it proposes commands, returns their outcomes once
//! they are durable and applied, and reads the state. It is backed by [`raft`], even on a
//! standalone member.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod config;
mod context;
mod entry;
mod failure;
mod group_commit;
mod log_events;
mod owners;
mod plaintext;
mod queue;
pub mod raft;
mod replica;

pub use config::{ApplyEntry, ReplicaConfig};
pub use owners::Owners;
pub use queue::{MAX_ENTRY, ProposeError};
pub use replica::{Replica, Stats};
