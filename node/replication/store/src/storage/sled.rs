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
    replacement,
    snapshot_file::{SnapshotDir, sync_dir},
};
use std::{
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Purged batches that one call removes from sled, in about 10 ms. Appends wait meanwhile, and the
/// log of a large state has tens of thousands of batches when it is purged.
const REMOVED_AT_ONCE: usize = 512;

/// The database is replaced once this many of its files of big values have outlived a purge. Each
/// has 128 KiB or more, and each commit lists them all.
const LEAKED_FILES: usize = 16;

/// The most bytes of entries that are copied into a new database. Appends wait meanwhile.
const MOST_COPIED: usize = 16 << 20;

const LOG: &str = "log";

/// A [`Store`] in a directory.
struct SledStore {
    dir: PathBuf,
    meta: MetaFile,
    database: Database,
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
    // sled's own lock does not cover a replacement.
    meta.lock()?;
    make_dir(&log)?;
    // Sync the directory entry, or a power cut could lose the log.
    sync_dir(dir).map_err(StoreError::io(dir))?;
    replacement::recover(&log).map_err(StoreError::io(&log))?;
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
    let meta = MetaFile::create(&path)?;
    // This must happen before the log exists, because a log without `meta` counts as damaged.
    sync_dir(dir).map_err(StoreError::io(dir))?;
    Ok(meta)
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
        let old = Vec::from_iter(self.batches.drain(..count.min(REMOVED_AT_ONCE)));
        self.database.remove(&old)
    }

    /// Reads the batches that are not purged, unless they have more than [`MOST_COPIED`].
    fn batches_to_copy(&self) -> Result<Option<Vec<StoredBatch>>, StoreError> {
        let mut kept = Vec::new();
        let mut bytes = 0;
        for &(first, _) in &self.batches[self.purged_batches()..] {
            let entries = self.database.read_batch(first)?;
            bytes += entries.iter().map(Vec::len).sum::<usize>();
            if bytes > MOST_COPIED {
                return Ok(None);
            }
            kept.push(StoredBatch { first, entries });
        }
        Ok(Some(kept))
    }

    /// Replaces the database by a new one with only these batches.
    fn replace_database(&mut self, kept: &[StoredBatch]) -> Result<(), StoreError> {
        let log = self.dir.join(LOG);
        replacement::begin(&log).map_err(StoreError::io(&log))?;
        self.database = Database::open(&log)?.0;
        for batch in kept {
            self.database.insert(batch.first, &batch.entries)?;
        }
        self.database.sync()?;
        self.batches = kept.iter().map(|b| (b.first, b.last())).collect();
        replacement::commit(&log).map_err(StoreError::io(&log))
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
        self.database.sync()?;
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
        if self.database.surviving_files() >= LEAKED_FILES
            && let Some(kept) = self.batches_to_copy()?
        {
            return self.replace_database(&kept);
        }
        self.remove_purged()
    }

    fn settle(&mut self) -> Result<(), StoreError> {
        self.meta.settle()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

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

    /// A store with the entries 0 to 9, and with files such as sled leaves behind.
    fn leaking(dir: &Path, size: usize) -> Box<dyn Store> {
        let mut store = open(dir).unwrap().store;
        for name in 1..=LEAKED_FILES {
            fs::write(dir.join(format!("log/blobs/{name}")), []).unwrap();
        }
        for index in 0..10 {
            store.append(index, &[vec![1; size]], None).unwrap();
        }
        store
    }

    fn has_leak(dir: &Path) -> bool {
        dir.join("log/blobs/1").exists()
    }

    /// The entries that a new process would find.
    fn stored(dir: &Path) -> Vec<u64> {
        let copy = tempfile::tempdir().unwrap();
        copy_dir(dir, copy.path());
        let entries = open(copy.path()).unwrap().entries;
        assert!(!copy.path().join("log/old").exists());
        entries.into_iter().map(|(index, _)| index).collect()
    }

    fn copy_dir(from: &Path, to: &Path) {
        make_dir(to).unwrap();
        for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
            let to = to.join(entry.file_name());
            match entry.path().is_dir() {
                true => copy_dir(&entry.path(), &to),
                false => drop(fs::copy(entry.path(), to).unwrap()),
            }
        }
    }

    #[test]
    fn files_that_outlive_two_purges_are_removed_and_no_entry_is() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let elsewhere = tempfile::tempdir().unwrap();
        drop(open_meta(dir, &dir.join(LOG)).unwrap());
        std::os::unix::fs::symlink(elsewhere.path(), dir.join(LOG)).unwrap();
        let mut store = leaking(dir, 1);
        store.purge((1, 2)).unwrap();
        assert!(has_leak(dir), "the files may hold entries");
        store.purge((1, 6)).unwrap();
        assert!(!has_leak(dir) && !dir.join("log/old").exists());
        assert!(dir.join(LOG).is_symlink());
        assert_eq!(stored(dir), [7, 8, 9]);
        store.truncate(9).unwrap();
        store.append(9, &[vec![2], vec![3]], None).unwrap();
        assert_eq!(store.read(8..10).unwrap(), [(8, vec![1]), (9, vec![2])]);
        assert_eq!(stored(dir), [7, 8, 9, 10]);
    }

    #[test]
    fn a_long_log_is_not_copied() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = leaking(dir.path(), MOST_COPIED / 7);
        for (upto, leaks) in [(0, true), (1, true), (2, false)] {
            store.purge((1, upto)).unwrap();
            assert_eq!(has_leak(dir.path()), leaks, "{upto}");
        }
    }

    #[test]
    fn an_interrupted_replacement_loses_no_entry() {
        // Entries of this size make sled use files of big values.
        const SIZE: usize = 30_000;
        let running = tempfile::tempdir().unwrap();
        let _store = leaking(running.path(), SIZE);
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        copy_dir(running.path(), dir);
        let log = dir.join(LOG);
        assert!(fs::read_dir(log.join("blobs")).unwrap().count() > LEAKED_FILES);
        let all = Vec::from_iter(0..10);
        replacement::begin(&log).unwrap();
        assert_eq!(stored(dir), all, "before the new database exists");
        fs::rename(log.join("old/blobs"), log.join("blobs")).unwrap();
        assert_eq!(stored(dir), all, "between the two moves");
        fs::rename(log.join("blobs"), log.join("old/blobs")).unwrap();
        let (mut new, _) = Database::open(&log).unwrap();
        for index in 0..10 {
            new.insert(index, &[vec![1; SIZE]]).unwrap();
            new.sync().unwrap();
            assert_eq!(stored(dir), all, "after entry {index}");
        }
        fs::remove_file(log.join("old/db")).unwrap();
        assert_eq!(stored(dir), all, "before the former database is gone");
    }

    #[test]
    fn a_second_process_does_not_undo_a_replacement() {
        let dir = tempfile::tempdir().unwrap();
        let _store = leaking(dir.path(), 1);
        replacement::begin(&dir.path().join(LOG)).unwrap();
        assert!(matches!(open(dir.path()), Err(StoreError::InUse(_))));
        assert!(dir.path().join("log/old/db").exists());
    }
}
