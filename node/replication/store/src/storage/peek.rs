//! Reads what can be read of a store without opening it. Nothing is written or locked, so a member
//! may be running.

use super::{
    Meta, OpenedStore, SnapshotStore, Storage, StoreError, copy::copy_all, meta,
    snapshot_file::SnapshotDir, successor,
};
use std::{io, path::Path};

/// A store's latest snapshot.
#[derive(Debug)]
pub enum Peeked {
    /// There is no store, or it is being replaced.
    Nothing,
    /// The store has only its log.
    NoSnapshot,
    /// The store has a snapshot.
    Snapshot {
        /// The ID of the store's node.
        node: u64,
        /// The snapshot's number.
        number: u64,
        /// The snapshot's content.
        blob: Vec<u8>,
    },
}

/// Checks the metadata of the store in a directory, and reads its latest snapshot.
///
/// # Errors
/// If either cannot be read, is damaged, or is in an unknown version.
pub fn peek(dir: &Path) -> Result<Peeked, StoreError> {
    if successor::is_pending(dir) {
        return Ok(Peeked::Nothing);
    }
    let Some(Meta { node, .. }) = meta::read(&dir.join("meta"))? else {
        return Ok(Peeked::Nothing);
    };
    let snapshots = SnapshotDir(dir.join("snapshots"));
    let latest = || match snapshots.numbers()?.pop() {
        Some(number) => snapshots
            .read(number)
            .map(|blob| Peeked::Snapshot { node, number, blob }),
        None => Ok(Peeked::NoSnapshot),
    };
    match latest() {
        // The member has replaced it since it was listed.
        Err(StoreError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => latest(),
        found => found,
    }
}

/// Calls a function with a temporary copy of the store in a directory. sled writes when it opens,
/// so this is the only way to read the log and leave it alone.
///
/// # Errors
/// If there is no room for the copy, or a running member has changed the files meanwhile.
pub fn with_copy<T>(dir: &Path, read: impl FnOnce(&OpenedStore) -> T) -> Result<T, StoreError> {
    let copy = tempfile::tempdir().map_err(StoreError::io(&std::env::temp_dir()))?;
    // The metadata comes first, so that it promises no more entries than the copied log has.
    for name in ["meta", "log", "snapshots"] {
        let from = dir.join(name);
        copy_all(&from, &copy.path().join(name)).map_err(StoreError::io(&from))?;
    }
    let opened = Storage::Directory(copy.path().to_owned()).open()?;
    Ok(read(&opened))
}
