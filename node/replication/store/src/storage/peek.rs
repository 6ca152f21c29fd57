//! Reads what can be read of a store without opening it. Nothing is written or locked, so a member
//! may be running.

use super::{SnapshotStore, StoreError, meta, snapshot_file::SnapshotDir, successor};
use std::{io, path::Path};

/// A store's latest snapshot.
#[derive(Debug)]
pub enum Peeked {
    /// There is no store, or it is being replaced.
    Nothing,
    /// The store has only its log.
    NoSnapshot,
    /// The snapshot's number, and its sealed content.
    Snapshot(u64, Vec<u8>),
}

/// Checks the metadata of the store in a directory, and reads its latest snapshot.
///
/// # Errors
/// If either cannot be read, is damaged, or is in an unknown version.
pub fn peek(dir: &Path) -> Result<Peeked, StoreError> {
    if successor::is_pending(dir) || meta::read(&dir.join("meta"))?.is_none() {
        return Ok(Peeked::Nothing);
    }
    let snapshots = SnapshotDir(dir.join("snapshots"));
    let latest = || match snapshots.numbers()?.pop() {
        Some(number) => Ok(Peeked::Snapshot(number, snapshots.read(number)?)),
        None => Ok(Peeked::NoSnapshot),
    };
    match latest() {
        // The member has replaced it since it was listed.
        Err(StoreError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => latest(),
        found => found,
    }
}
