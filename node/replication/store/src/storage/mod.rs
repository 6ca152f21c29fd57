//! Storage for a member's log and snapshots. All data arrives already sealed.
//!
//! A [`Store`] is the durable log, used by one thread; [`SnapshotStore`] are kept alongside. Both
//! are opened from a [`Storage`]: a directory in production, or an in-memory disk with fault
//! injection in tests.

mod copy;
mod database;
mod memory;
mod meta;
mod old_layout;
mod peek;
mod records;
mod sled;
mod snapshot_file;
mod successor;

pub use memory::{Disk, WritePhase};
pub use meta::Meta;
pub use peek::{Peeked, peek, with_copy};
pub use successor::{KEPT, Successor};

use std::{
    fmt, fs, io,
    ops::Range,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The log of one member as it is on its disk. Entries have consecutive indices. After an error the
/// store must not be used any more: what the disk holds is unknown then, and is only determined
/// when the store is next opened.
pub trait Store: Send {
    /// The persistent metadata.
    fn meta(&self) -> Meta;

    /// Persists the metadata, except for the end of the log, which the store maintains itself.
    fn set_meta(&mut self, meta: Meta) -> Result<(), StoreError>;

    /// Appends entries at this index, which must be the next. They are durable on return; on
    /// failure, any prefix may be. `committed` becomes durable eventually.
    fn append(
        &mut self,
        first: u64,
        entries: &[Vec<u8>],
        committed: Option<(u64, u64)>,
    ) -> Result<(), StoreError>;

    /// The stored entries in this range, in order.
    fn read(&self, range: Range<u64>) -> Result<Vec<(u64, Vec<u8>)>, StoreError>;

    /// Removes the entries from this index on.
    fn truncate(&mut self, from: u64) -> Result<(), StoreError>;

    /// Removes entries up to this entry (term and index), which a snapshot covers. A shorter log
    /// continues after that index.
    fn purge(&mut self, upto: (u64, u64)) -> Result<(), StoreError>;

    /// Syncs the log's end marker, so that a lost tail is detected even after a power cut. Called
    /// off the commit path.
    fn settle(&mut self) -> Result<(), StoreError>;
}

/// Snapshot storage, keyed by the number of entries each covers.
pub trait SnapshotStore: Send + Sync {
    /// The location, for error messages.
    fn place(&self) -> PathBuf;

    /// The numbers of the stored snapshots, ascending.
    fn list(&self) -> Result<Vec<u64>, StoreError>;

    /// Reads one snapshot. A damaged snapshot is reported as an error.
    fn read(&self, number: u64) -> Result<Vec<u8>, StoreError>;

    /// Persists a snapshot atomically and removes all others.
    fn write(&self, number: u64, bytes: &[u8]) -> Result<(), StoreError>;

    /// Removes all snapshots, durably.
    fn clear(&self) -> Result<(), StoreError>;
}

/// An opened storage.
pub struct OpenedStore {
    /// The durable side of the log.
    pub store: Box<dyn Store>,
    /// The snapshots beside it.
    pub snapshots: Arc<dyn SnapshotStore>,
    /// The entries, without a gap.
    pub entries: Vec<(u64, Vec<u8>)>,
}

/// Storage that is implemented outside this crate. `Display` names its location in messages.
pub trait StorageBackend: fmt::Debug + fmt::Display + Send + Sync {
    /// Opens the log and the snapshots.
    ///
    /// # Errors
    /// As for [`Storage::open`].
    fn open(&self) -> Result<OpenedStore, StoreError>;
}

/// The location of a member's log and snapshots.
#[derive(Clone, Debug)]
pub enum Storage {
    /// In a directory, which is made if it does not exist.
    Directory(PathBuf),
    /// In memory.
    Memory(Disk),
    /// In a backend that the caller supplies.
    Other(Arc<dyn StorageBackend>),
}

impl Storage {
    /// Opens the storage. Performs file I/O.
    ///
    /// # Errors
    /// If the storage is in use, unusable, damaged or missing data.
    pub fn open(&self) -> Result<OpenedStore, StoreError> {
        match self {
            Self::Directory(dir) => successor::finish(dir).and_then(|()| sled::open(dir)),
            Self::Memory(disk) => disk.open(),
            Self::Other(backend) => backend.open(),
        }
    }
}

impl fmt::Display for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(dir) => dir.display().fmt(f),
            Self::Memory(_) => f.write_str("memory"),
            Self::Other(backend) => fmt::Display::fmt(backend, f),
        }
    }
}

/// A storage error.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A file cannot be read or written.
    #[error("{path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The log's database reports an error.
    #[error("log in {path}: {reason}")]
    Database {
        /// The database's directory.
        path: PathBuf,
        /// The database's error message.
        reason: String,
    },
    /// Another process uses the storage.
    #[error("{0} is in use by another process")]
    InUse(PathBuf),
    /// Another version of the program wrote the file.
    #[error(
        "{path} is in version {format}, which this release does not know: install the release that \
         wrote it"
    )]
    Format {
        /// The file.
        path: PathBuf,
        /// The format that the file declares.
        format: String,
    },
    /// The stored data is inconsistent or fails its checksums.
    #[error(
        "{path} is damaged ({what}). State that is rolled back would use sequence numbers again, \
         so this member does not start from it: move the directory away; a cluster member then \
         rejoins, and the peers of a standalone member set up new tunnels"
    )]
    Damaged {
        /// The file or directory.
        path: PathBuf,
        /// A description of the damage.
        what: String,
    },
    /// Entries that had been durable are missing.
    #[error(
        "the log in {path} ends at entry {found}, but entry {expected} had been stored: the disk \
         lost data, or an old copy was put back. State that is rolled back would use sequence \
         numbers again, so this member does not start from it: move the directory away; a cluster \
         member then rejoins, and the peers of a standalone member set up new tunnels"
    )]
    LostTail {
        /// The directory.
        path: PathBuf,
        /// The last entry found.
        found: u64,
        /// The last entry that had been stored.
        expected: u64,
    },
    /// A fault injected by a test.
    #[error("{0}")]
    Simulated(&'static str),
}

impl StoreError {
    fn io(path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { path, source }
    }
}

/// Creates a directory accessible only to its owner, unless it exists.
fn make_dir(dir: &Path) -> Result<(), StoreError> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(StoreError::io(dir))
}
