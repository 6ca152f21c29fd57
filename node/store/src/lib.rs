//! A member's disk: its log and its snapshots ([`Storage`]), sealed before they get there
//! ([`seal`]) with the keys of the cluster ([`KeyRing`]).
//!
//! Log entries are opaque to this crate: bytes with an index.

mod backup;
mod generation;
mod key;
mod keyring;
mod latency;
pub mod seal;
pub mod sealed;
mod storage;

pub use backup::{Backup, BackupError};
pub use generation::{Generation, NoGeneration};
pub use key::{ClusterKey, KeyError};
pub use keyring::{KeyRing, RingError};
pub use latency::{Histogram, Latencies};
pub use storage::{
    Disk, Meta, Moment, Opened, Snapshots, Storage, StorageBackend, Store, StoreError,
};
