//! A member's disk: its log and its snapshots ([`Storage`]), sealed before they get there
//! ([`seal`]) with the keys of the cluster ([`KeyRing`]).
//!
//! Log entries are opaque to this crate: bytes with an index.

mod backup;
mod generation;
mod key;
mod keyring;
pub mod keys_in_use;
mod latency;
pub mod seal;
mod storage;

pub use backup::{Backup, BackupError};
pub use generation::{Generation, ParseGenerationError};
pub use key::{ClusterKey, ClusterKeyError};
pub use keyring::{KeyRing, RingError};
pub use latency::{Histogram, Latencies};
pub use storage::{
    Disk, KEPT, Meta, OpenedStore, Peeked, SnapshotStore, Storage, StorageBackend, Store,
    StoreError, Successor, WritePhase, peek, with_copy,
};
