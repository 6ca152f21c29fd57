//! The production store: the log in sled, with snapshots and metadata in separate files.
//!
//! ```text
//! DIR/meta                    what must be there (see the module `meta`)
//! DIR/log/                    sled
//! DIR/snapshots/snapshot-N    the state after N entries
//! ```
//! sled silently drops a damaged tail (see the module `database`), so its contents are checked
//! against the metadata.

use super::{
    Meta, OpenedStore, Store, StoreError,
    database::{Database, StoredBatch},
    make_dir,
    meta::MetaFile,
    old_layout,
    snapshot_file::{SnapshotDir, sync_dir},
};
use std::{
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Purged records that one call removes from sled, in about 10 ms. Appends wait meanwhile, and the
/// log of a large state has tens of thousands of records when it is purged.
const REMOVED_AT_ONCE: usize = 512;

const LOG: &str = "log";

/// A [`Store`] in a directory.
struct SledStore {
    dir: PathBuf,
    database: Database,
    /// Has the lock, so it is dropped after the database.
    meta: MetaFile,
    /// First and last index of the batches that are in sled. The first may be purged.
    batches: Vec<(u64, u64)>,
}

/// Opens the store in a directory, which is made if it does not exist, and reads what is in it.
///
/// # Errors
/// If the directory is in use, unusable, damaged or missing data.
pub(super) fn open(dir: &Path) -> Result<OpenedStore, StoreError> {
    let log = dir.join(LOG);
    let snapshots = dir.join("snapshots");
    make_dir(dir)?;
    make_dir(&snapshots)?;
    let meta = open_meta(dir, &log)?;
    // sled's own lock does not cover the rewriting of an old log.
    meta.lock()?;
    make_dir(&log)?;
    // Sync the directory entry, or a power cut could lose the log.
    sync_dir(dir).map_err(StoreError::io(dir))?;
    if !meta.is_marked() {
        old_layout::rewrite(&log, meta.get().purged.map(|(_, index)| index))?;
    }
    let (database, batches) = Database::open(&log)?;
    let mut store = SledStore {
        dir: dir.to_owned(),
        meta,
        database,
        batches: Vec::new(),
    };
    let entries = store.load_entries(batches)?;
    Ok(OpenedStore {
        store: Box::new(store),
        snapshots: Arc::new(SnapshotDir(snapshots)),
        entries,
    })
}

fn open_meta(dir: &Path, log: &Path) -> Result<MetaFile, StoreError> {
    let path = dir.join("meta");
    if let Some(meta) = MetaFile::open(&path)? {
        return Ok(meta);
    }
    if log.exists() {
        return Err(StoreError::Damaged {
            path: dir.to_owned(),
            what: "there is a log, but its file `meta` is missing".into(),
        });
    }
    // The directories above may be new as well. One that cannot be synced, because it is not
    // readable or not on a disk, was not made for this store.
    let absolute = dir.canonicalize().map_err(StoreError::io(dir))?;
    for above in absolute.ancestors().skip(1) {
        let _ = sync_dir(above);
    }
    // This must be durable before the log exists, because a log without `meta` counts as damaged.
    MetaFile::create(&path)
}

impl SledStore {
    /// Loads the unpurged entries, checking for gaps and a lost tail.
    fn load_entries(
        &mut self,
        batches: Vec<StoredBatch>,
    ) -> Result<Vec<(u64, Vec<u8>)>, StoreError> {
        let meta = self.meta.get();
        let start = meta.purged.map_or(0, |(_, index)| index + 1);
        let mut next = start;
        let mut entries = Vec::new();
        for batch in batches {
            self.batches.push((batch.first, batch.last()));
            for (index, entry) in (batch.first..).zip(batch.entries) {
                if index < start {
                    // Purged, but not yet removed.
                    continue;
                }
                if index != next {
                    return Err(StoreError::Damaged {
                        path: self.dir.join(LOG),
                        what: format!("entry {next} is missing"),
                    });
                }
                next += 1;
                entries.push((index, entry));
            }
        }
        if next < meta.durable_next {
            return Err(StoreError::LostTail {
                path: self.dir.clone(),
                found: next.saturating_sub(1),
                expected: meta.durable_next - 1,
            });
        }
        // Record entries that a crash kept out of the metadata. The caller continues from here, and
        // writes `meta` first.
        self.database.sync()?;
        self.meta.note(Meta {
            durable_next: next,
            ..meta
        })?;
        Ok(entries)
    }

    /// The number of batches in sled whose entries are all purged. They are the first ones.
    fn purged_batches(&self) -> usize {
        let purged = self.meta.get().purged.map(|(_, index)| index);
        self.batches
            .partition_point(|(_, last)| Some(*last) <= purged)
    }

    /// Removes the next purged batches, if any. Later appends remove the rest.
    fn remove_purged(&mut self) -> Result<(), StoreError> {
        let count = self.purged_batches();
        if count == 0 {
            return Ok(());
        }
        let purged = &self.batches[..count];
        let removed = self.database.remove(purged, REMOVED_AT_ONCE)?;
        self.batches.drain(..removed);
        Ok(())
    }
}

impl Store for SledStore {
    fn meta(&self) -> Meta {
        self.meta.get()
    }

    fn set_meta(&mut self, meta: Meta) -> Result<(), StoreError> {
        self.meta.write(Meta {
            durable_next: self.meta.get().durable_next,
            ..meta
        })
    }

    fn append(
        &mut self,
        first: u64,
        entries: &[Vec<u8>],
        committed: Option<(u64, u64)>,
    ) -> Result<(), StoreError> {
        let next = first + entries.len() as u64;
        if next == first {
            return Ok(());
        }
        self.database.insert(first, entries)?;
        // Not synced yet: this survives a process crash now, and a power cut soon (see `settle`).
        // The entries themselves are durable.
        self.meta.note(Meta {
            durable_next: next,
            committed: self.meta.get().committed.max(committed),
            ..self.meta.get()
        })?;
        self.batches.push((first, next - 1));
        self.remove_purged()
    }

    fn read(&self, range: Range<u64>) -> Result<Vec<(u64, Vec<u8>)>, StoreError> {
        let mut entries = Vec::new();
        let from = self
            .batches
            .partition_point(|(_, last)| *last < range.start);
        let wanted = self.batches[from..].iter();
        for &(first, _) in wanted.take_while(|(first, _)| *first < range.end) {
            let batch = (first..).zip(self.database.read_batch(first)?);
            entries.extend(batch.filter(|(index, _)| range.contains(index)));
        }
        Ok(entries)
    }

    fn truncate(&mut self, from: u64) -> Result<(), StoreError> {
        let meta = self.meta.get();
        self.meta.write(Meta {
            durable_next: meta.durable_next.min(from),
            ..meta
        })?;
        let (rest, old): (Vec<_>, Vec<_>) = self.batches.iter().partition(|(_, last)| *last < from);
        self.database.cut(&old, from)?;
        self.batches = rest;
        if let Some(&(first, _)) = old.first()
            && first < from
        {
            self.batches.push((first, from - 1));
        }
        Ok(())
    }

    fn purge(&mut self, upto: (u64, u64)) -> Result<(), StoreError> {
        let (_, index) = upto;
        let meta = self.meta.get();
        self.meta.write(Meta {
            purged: Some(upto),
            durable_next: meta.durable_next.max(index + 1),
            committed: meta.committed.max(Some(upto)),
            ..meta
        })?;
        self.remove_purged()
    }

    fn settle(&mut self) -> Result<(), StoreError> {
        self.meta.settle()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_purge_is_spread_over_appends() {
        let dir = tempfile::tempdir().unwrap();
        let end = REMOVED_AT_ONCE as u64 + 10;
        let mut store = open(dir.path()).unwrap().store;
        for index in 0..=end {
            store.append(index, &[vec![1]], None).unwrap();
        }
        store.purge((1, end - 1)).unwrap();
        assert_eq!(store.read(0..end).unwrap().len(), 10);
        store.append(end + 1, &[vec![2]], None).unwrap();
        let rest = store.read(0..end + 2).unwrap();
        assert_eq!(rest, [(end, vec![1]), (end + 1, vec![2])]);
    }

    #[test]
    fn a_store_is_opened_only_once() {
        let dir = tempfile::tempdir().unwrap();
        let first = open(dir.path()).unwrap();
        assert!(matches!(open(dir.path()), Err(StoreError::InUse(_))));
        drop(first);
        open(dir.path()).unwrap();
    }
}
