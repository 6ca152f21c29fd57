//! How the members of a cluster agree on one log.
//!
//! [`Replica`] is all that a server sees: it proposes commands, is told what became of them once
//! they are durable and applied, and reads the state. Behind it stands [`raft`], also for a member
//! that is alone.

mod entry;
mod queue;
pub mod raft;
mod replica;

pub use queue::ProposeError;
pub use replica::{ApplyEntry, Config, Replica, Stats};

/// How members reach one another.
pub use evergate_links::{names, pki};
/// Who has which virtual gateway.
pub use evergate_ownership::{lease, placement};
/// What is on a member's disk, and the keys that it is sealed with.
pub use evergate_store::{
    Backup, BackupError, ClusterKey, Generation, KeyError, KeyRing, Latencies, NoGeneration,
    RingError,
};

/// Where a member keeps its log and its snapshots.
pub mod store {
    pub use evergate_store::{Disk, Moment, Storage, StoreError};
}
