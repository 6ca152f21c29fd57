//! Reads what can be read of a store without opening it. Nothing is written or locked, so a member
//! may be running.

use super::{
    Meta, OpenedStore, SnapshotStore, Storage, StoreError, copy::copy_all, meta,
    snapshot_file::SnapshotDir, successor,
};
use std::{io, path::Path};

/// What a store has beside its log.
#[derive(Debug)]
pub struct Peeked {
    /// The metadata.
    pub meta: Meta,
    /// The number and the content of the latest snapshot.
    pub snapshot: Option<(u64, Vec<u8>)>,
}

/// Reads the metadata and the latest snapshot of the store in a directory. Returns `None` if there
/// is no store, or it is being replaced.
///
/// # Errors
/// If either cannot be read, is damaged, or is in an unknown version.
pub fn peek(dir: &Path) -> Result<Option<Peeked>, StoreError> {
    if successor::is_pending(dir) {
        return Ok(None);
    }
    let Some(meta) = meta::read(&dir.join("meta"))? else {
        return Ok(None);
    };
    let snapshots = SnapshotDir(dir.join("snapshots"));
    let latest = || match snapshots.numbers()?.pop() {
        Some(number) => Ok(Some((number, snapshots.read(number)?))),
        None => Ok(None),
    };
    let snapshot = match latest() {
        // The member has replaced it since it was listed.
        Err(StoreError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => latest(),
        found => found,
    }?;
    Ok(Some(Peeked { meta, snapshot }))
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
