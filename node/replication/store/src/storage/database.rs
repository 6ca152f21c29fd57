//! A member's log in sled, several entries per record, with workarounds for sled's limitations.
//!
//! sled's `flush` does not make data durable, it never syncs large pages, it panics on some
//! corruption, and it silently drops a damaged tail. This module therefore syncs the files itself,
//! keeps [records](super::records) small and catches panics on open. Callers must check the
//! contents against what they expect.

use super::{
    StoreError,
    records::{Record, SEGMENT, content, key, pack, padding, records, unframe, unkey, unpack},
    snapshot_file::sync_dir,
};
use evergate_tasks::{Task, contain};
use std::{
    fs, io,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

/// sled's cache size. The log is read only at startup and for lagging members.
const CACHE: u64 = 1 << 20;

/// The file in which sled has its pages.
pub(super) const DATA_FILE: &str = "db";

/// The file in which sled has its version and its segment size.
const SETTINGS: &str = "conf";

/// The prefix of the files that only index the data file.
pub(super) const INDEX: &str = "snap.";

/// sled, and what it takes to make it durable.
pub(super) struct Database {
    db: sled::Db,
    dir: PathBuf,
    /// Must be dropped after `db`.
    file: DataFile,
    /// The position in sled's own log before which everything is durable.
    durable: u64,
}

/// A second handle to the file that sled writes.
struct DataFile(fs::File);

impl Drop for DataFile {
    /// Waits up to a second for sled's lock, which its threads hold a little longer than the
    /// database exists. Otherwise the next open could find the log in use.
    fn drop(&mut self) {
        for _ in 0..1000 {
            if !matches!(self.0.try_lock(), Err(fs::TryLockError::WouldBlock)) {
                break;
            }
            thread::sleep(Duration::from_millis(1));
        }
    }
}

/// Entries that were appended together.
pub(super) struct StoredBatch {
    pub(super) first: u64,
    pub(super) entries: Vec<Vec<u8>>,
}

impl StoredBatch {
    pub(super) fn last(&self) -> u64 {
        self.first + self.entries.len() as u64 - 1
    }
}

impl Database {
    /// Opens sled and reads all of it, on a thread of its own whose panics are caught: random
    /// damage makes sled panic.
    pub(super) fn open(dir: &Path) -> Result<(Self, Vec<StoredBatch>), StoreError> {
        let own = dir.to_owned();
        let thread = Task::contained("open-log").spawn_thread(move || Self::open_here(&own));
        let result = thread.map_err(StoreError::io(dir))?.join();
        result.unwrap_or_else(|_| {
            Err(StoreError::Damaged {
                path: dir.to_owned(),
                what: "the database cannot read its files".into(),
            })
        })
    }

    fn open_here(dir: &Path) -> Result<(Self, Vec<StoredBatch>), StoreError> {
        remove_unfinished(dir).map_err(StoreError::io(dir))?;
        let config = || {
            // Flush only explicitly.
            sled::Config::new()
                .path(dir)
                .segment_size(SEGMENT)
                .cache_capacity(CACHE)
                .mode(sled::Mode::HighThroughput)
                .flush_every_ms(None)
        };
        let db = match config().open() {
            Err(sled::Error::Corruption { .. }) => {
                remove_indexes(dir).map_err(StoreError::io(dir))?;
                config().open()
            }
            other => other,
        };
        let db = db.map_err(|e| match e {
            sled::Error::Io(e) if e.to_string().contains("could not acquire lock") => {
                StoreError::InUse(dir.to_owned())
            }
            e => failed(dir, &e),
        })?;
        let path = dir.join(DATA_FILE);
        let file = fs::File::open(&path).map_err(StoreError::io(&path))?;
        let mut database = Self {
            db,
            dir: dir.to_owned(),
            file: DataFile(file),
            durable: 0,
        };
        let settings = dir.join(SETTINGS);
        let synced = fs::File::open(&settings).and_then(|file| file.sync_all());
        synced.map_err(StoreError::io(&settings))?;
        sync_dir(dir).map_err(StoreError::io(dir))?;
        database.sync()?;
        let batches = database.read()?;
        Ok((database, batches))
    }

    /// Reads all batches, in order. An incomplete batch never became durable, unless `meta` says
    /// otherwise, and must be the last. Only the first batch may lack its beginning, after an
    /// interrupted removal. The remains of both are removed.
    fn read(&mut self) -> Result<Vec<StoredBatch>, StoreError> {
        let damaged = |what: String| StoreError::Damaged {
            path: self.dir.clone(),
            what,
        };
        let mut batches = Vec::new();
        let mut unfinished: Option<(u64, u32, Vec<u8>)> = None;
        let mut remains = Vec::new();
        for item in self.db.iter() {
            let (key, value) = item.map_err(|e| failed(&self.dir, &e))?;
            let (first, number) =
                unkey(&key).ok_or_else(|| damaged("a key has the wrong length".into()))?;
            let (follow, bytes) = unframe(&key, &value)
                .ok_or_else(|| damaged(format!("the checksum of entry {first} is wrong")))?;
            if number > 0 && batches.is_empty() && unfinished.is_none() {
                remains.push((first, number));
                continue;
            }
            let (_, _, collected) = match &mut unfinished {
                Some(u) if u.0 == first && u.1 == number => u,
                None if number == 0 => unfinished.insert((first, 0, Vec::new())),
                _ => return Err(damaged(format!("a part of entry {first} is missing"))),
            };
            collected.extend(bytes);
            if follow > 0 {
                unfinished = unfinished.map(|(f, n, c)| (f, n + 1, c));
            } else if let Some((first, _, bytes)) = unfinished.take() {
                let entries =
                    unpack(&bytes).ok_or_else(|| damaged(format!("entry {first} is malformed")))?;
                batches.push(StoredBatch { first, entries });
            }
        }
        if let Some((first, number, _)) = unfinished {
            // From the end, so that an interruption leaves an incomplete batch again.
            remains.extend((0..number).rev().map(|n| (first, n)));
        }
        if !remains.is_empty() {
            let keys = remains.into_iter().map(|(first, n)| key(first, n));
            self.write(keys, |db, key| db.remove(key))?;
            self.sync()?;
        }
        Ok(batches)
    }

    /// Reads one batch.
    pub(super) fn read_batch(&self, first: u64) -> Result<Vec<Vec<u8>>, StoreError> {
        let damaged = || StoreError::Damaged {
            path: self.dir.clone(),
            what: format!("entry {first} is corrupt"),
        };
        let mut chunks = Vec::new();
        self.guarded(|db| {
            for item in db.range(key(first, 0)..=key(first, u32::MAX)) {
                chunks.push(item?);
            }
            Ok(())
        })?;
        let mut bytes = Vec::new();
        for (key, value) in &chunks {
            bytes.extend(unframe(key, value).ok_or_else(damaged)?.1);
        }
        unpack(&bytes).ok_or_else(damaged)
    }

    /// Adds a batch, durably.
    pub(super) fn insert(&mut self, first: u64, entries: &[Vec<u8>]) -> Result<(), StoreError> {
        let packed = pack(entries).ok_or_else(|| self.too_big())?;
        if packed.len() < SEGMENT / 4 {
            self.write(records(first, &packed), insert)?;
            return self.sync();
        }
        // In order, this much could need several syncs.
        self.write(padding(first, &packed), insert)?;
        self.commit(Vec::new(), content(first, &packed))
    }

    /// Adds many batches, durably.
    pub(super) fn fill<'a>(
        &mut self,
        batches: impl Iterator<Item = &'a StoredBatch>,
    ) -> Result<(), StoreError> {
        let mut all = Vec::new();
        for batch in batches {
            let packed = pack(&batch.entries).ok_or_else(|| self.too_big())?;
            all.extend(records(batch.first, &packed));
        }
        self.write(all, insert)?;
        self.sync()
    }

    /// Durably removes the first of these batches, until `most` records are gone. Returns the
    /// number of those batches.
    pub(super) fn remove(
        &mut self,
        batches: &[(u64, u64)],
        most: usize,
    ) -> Result<usize, StoreError> {
        let mut keys = Vec::new();
        let mut count = 0;
        while count < batches.len() && keys.len() < most {
            keys.extend(self.keys(&batches[count..=count])?);
            count += 1;
        }
        self.write(keys, |db, key| db.remove(key))?;
        self.sync()?;
        Ok(count)
    }

    /// Atomically removes batches, keeping the first batch's entries before this index.
    pub(super) fn cut(&mut self, batches: &[(u64, u64)], from: u64) -> Result<(), StoreError> {
        let mut kept = Vec::new();
        let first = match batches.first() {
            Some(&(first, _)) if first < from => {
                kept = self.read_batch(first)?;
                kept.truncate(usize::try_from(from - first).unwrap_or(usize::MAX));
                first
            }
            _ => from,
        };
        let packed = pack(&kept).ok_or_else(|| self.too_big())?;
        self.commit(self.keys(batches)?, records(first, &packed))
    }

    fn keys(&self, batches: &[(u64, u64)]) -> Result<Vec<sled::IVec>, StoreError> {
        let (Some(&(first, _)), Some(&(last, _))) = (batches.first(), batches.last()) else {
            return Ok(Vec::new());
        };
        let range = key(first, 0)..=key(last, u32::MAX);
        self.guarded(|db| db.range(range).keys().collect())
    }

    fn too_big(&self) -> StoreError {
        StoreError::Damaged {
            path: self.dir.clone(),
            what: "an entry of 4 GiB or more cannot be stored".into(),
        }
    }

    /// Makes changes in this order, after a sync. A power cut keeps the first ones.
    fn write<C, R>(
        &mut self,
        changes: impl IntoIterator<Item = C>,
        apply: impl Fn(&sled::Db, C) -> sled::Result<R>,
    ) -> Result<(), StoreError> {
        for (number, change) in changes.into_iter().enumerate() {
            if number > 0 {
                // The rest of the segment has room for a split, and the two pages that it moves.
                self.sync_if_beyond(SEGMENT / 4)?;
            }
            self.guarded(|db| apply(db, change))?;
        }
        Ok(())
    }

    /// Removes and inserts records atomically and durably.
    fn commit(
        &mut self,
        removed: Vec<sled::IVec>,
        inserted: impl Iterator<Item = Record>,
    ) -> Result<(), StoreError> {
        let mut change = sled::Batch::default();
        removed.into_iter().for_each(|key| change.remove(key));
        inserted.for_each(|(key, value)| change.insert(&key, value));
        // sled trusts no further segment until the whole `Batch` is written, however long it is.
        self.sync_if_beyond(0)?;
        self.guarded(|db| db.apply_batch(change))?;
        self.sync()
    }

    /// Syncs if sled is this far into the segment after the one that was synced last.
    ///
    /// sled trusts a segment once it has written it, without a sync. It may say so in the header of
    /// the second segment after it, and then reuses the space of the pages that were replaced. Its
    /// recovery skips a hole in a trusted segment, and applies what follows.
    fn sync_if_beyond(&mut self, margin: usize) -> Result<(), StoreError> {
        // Only a reservation tells the position. The number of the page does not matter.
        let (position, _) = self.guarded(|db| {
            let log = &db.context.pagecache.log;
            log.reserve(sled::LogKind::Link, 2, &(), &sled::pin())?
                .abort()
        })?;
        let segment = SEGMENT as u64;
        let next_segment = (self.durable / segment + 1) * segment;
        if position.unsigned_abs() >= next_segment + margin as u64 {
            self.sync()?;
        }
        Ok(())
    }

    /// Makes everything durable that sled has changed.
    pub(super) fn sync(&mut self) -> Result<(), StoreError> {
        self.guarded(|db| db.flush())?;
        let flushed = self.db.context.pagecache.log.stable_offset() + 1;
        let synced = self.file.0.sync_data();
        synced.map_err(|e| StoreError::io(&self.dir.join(DATA_FILE))(e))?;
        self.durable = flushed.unsigned_abs();
        Ok(())
    }

    /// Runs a sled operation, turning panics into errors.
    fn guarded<T>(&self, work: impl FnOnce(&sled::Db) -> sled::Result<T>) -> Result<T, StoreError> {
        match contain("database", || work(&self.db)) {
            Some(result) => result.map_err(|e| failed(&self.dir, &e)),
            None => Err(StoreError::Database {
                path: self.dir.clone(),
                reason: "the database panicked".into(),
            }),
        }
    }
}

fn insert(db: &sled::Db, (key, value): Record) -> sled::Result<()> {
    db.insert(key, value).map(drop)
}

fn failed(dir: &Path, error: &sled::Error) -> StoreError {
    match error {
        sled::Error::Corruption { .. } => StoreError::Damaged {
            path: dir.to_owned(),
            what: "the database reports corruption".into(),
        },
        e => StoreError::Database {
            path: dir.to_owned(),
            reason: without_dump(&e.to_string()).to_owned(),
        },
    }
}

/// The system's message in an error of sled, which repeats an earlier I/O error in debug format.
fn without_dump(error: &str) -> &str {
    let message = error.split_once("message: \"").map(|(_, rest)| rest);
    message
        .and_then(|rest| rest.split('"').next())
        .unwrap_or(error)
}

/// Removes what sled was writing when it was interrupted, and would stumble over. It writes these
/// files again.
fn remove_unfinished(dir: &Path) -> io::Result<()> {
    let is_torn = |settings: Vec<u8>| {
        let parts = settings.split_last_chunk();
        parts.is_none_or(|(text, sum)| crc32fast::hash(text) != u32::from_le_bytes(*sum))
    };
    remove_files(dir, |name| match name {
        SETTINGS => fs::read(dir.join(name)).is_ok_and(is_torn),
        _ => name.starts_with(INDEX) && name.ends_with(".generating"),
    })
}

/// Removes the indexes of the data file. sled rebuilds them.
pub(super) fn remove_indexes(dir: &Path) -> io::Result<()> {
    remove_files(dir, |name| name.starts_with(INDEX))
}

fn remove_files(dir: &Path, which: impl Fn(&str) -> bool) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(&which) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An entry of many chunks, which differ.
    fn large() -> Vec<Vec<u8>> {
        vec![(0..=250).cycle().take(100_000).collect()]
    }

    fn open() -> (tempfile::TempDir, Database) {
        let dir = tempfile::tempdir().unwrap();
        let (database, _) = Database::open(dir.path()).unwrap();
        (dir, database)
    }

    #[test]
    fn a_padded_batch_is_read_whole_or_not_at_all() {
        let (_dir, mut database) = open();
        database.insert(0, &[vec![1]]).unwrap();
        let records: Vec<_> = records(1, &pack(&large()).unwrap()).collect();
        for written in [1, records.len() / 2]
            .into_iter()
            .chain(records.len() - 3..records.len())
        {
            for (key, value) in &records[..written] {
                database.db.insert(key, value.as_slice()).unwrap();
            }
            assert_eq!(database.read().unwrap().len(), 1, "{written}");
            assert_eq!(database.db.len(), 1, "{written}");
        }
        database.insert(1, &large()).unwrap();
        assert_eq!(database.read().unwrap()[1].entries, large());
        assert_eq!(database.read_batch(1).unwrap(), large());
    }

    #[test]
    fn no_page_gets_a_file_of_its_own() {
        let (dir, mut database) = open();
        let has_files = || dir.path().join("blobs").read_dir().unwrap().count() > 0;
        // The first size fills one record exactly, and the second five.
        let sizes = [6 * 1024 - 4, 30 * 1024 - 4, 12_000, 150_000];
        for (first, size) in (0..).zip(sizes.into_iter().flat_map(|size| [size; 40])) {
            database.insert(first, &[vec![1; size]]).unwrap();
            assert!(!has_files(), "after batch {first}");
        }
        // From the end, so that sled merges each leaf into a full one.
        for first in (0..160).rev() {
            database.cut(&[(first, first)], first).unwrap();
            assert!(!has_files(), "without batch {first}");
        }
        assert!(database.db.is_empty());
    }

    #[test]
    fn only_the_first_batch_may_lack_its_beginning() {
        let (_dir, mut database) = open();
        for first in 0..3 {
            database.insert(first, &large()).unwrap();
        }
        database.db.remove(key(0, 0)).unwrap();
        assert_eq!(database.read().unwrap()[0].first, 1);
        assert_eq!(database.db.first().unwrap().unwrap().0, key(1, 0));
        database.db.remove(key(2, 0)).unwrap();
        assert!(matches!(database.read(), Err(StoreError::Damaged { .. })));
    }
}
