//! A member's log in sled, several entries per record, with workarounds for sled's limitations.
//!
//! sled's `flush` leaves data in the page cache, it never syncs large values, it panics on some
//! corruption, and it silently drops a damaged tail. This module therefore syncs the files itself,
//! keeps values small and catches panics on open. Callers must check the contents against what they
//! expect. sled also never deletes some files of removed values, so callers must replace the
//! database at times (`findings/sled-keeps-files-of-removed-values.sh`).

use super::{StoreError, snapshot_file};
use evergate_tasks::{Task, contain};
use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs, io, mem,
    path::{Path, PathBuf},
};

/// sled puts values of a quarter of its segments (512 KiB) and more into files of their own; these
/// stay below. A leaf of several values may still get a file.
const CHUNK: usize = 112 * 1024;

/// The most keys in a leaf of sled's tree. With one more, sled splits the leaf.
const LEAF: usize = 16;

/// The keys that stay in the left half of a split leaf.
const HALF_LEAF: usize = 9;

/// The size from which a batch is cheaper to write with [padding](padded_chunks).
const PADDED_FROM: usize = 32 * 1024;

/// sled's cache size. The log is read only at startup and for lagging members.
const CACHE: u64 = 1 << 20;

/// A log entry in a batch is preceded by its length.
const LENGTH: usize = 4;

/// A chunk begins with the checksum of the rest and the number of chunks that follow it in its
/// batch.
const CHUNK_HEADER: usize = 8;

/// The file in which sled has all but its large pages.
pub(super) const DATA_FILE: &str = "db";

/// The directory in which each large page has a file.
pub(super) const BLOBS: &str = "blobs";

/// sled, and what it takes to make it durable.
pub(super) struct Database {
    db: sled::Db,
    dir: PathBuf,
    /// A second handle to the file that sled writes.
    file: fs::File,
    /// Files of big values that are synced.
    synced: BTreeSet<OsString>,
    /// The files of big values at the last call of [`Self::surviving_files`], or at the start.
    earlier: BTreeSet<OsString>,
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
        remove_files(dir, |name| {
            name.starts_with("snap.") && name.ends_with(".generating")
        })
        .map_err(StoreError::io(dir))?;
        let config = || {
            // Flush only explicitly.
            sled::Config::new()
                .path(dir)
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
            file,
            synced: BTreeSet::new(),
            earlier: blobs(dir)?,
        };
        snapshot_file::sync_dir(dir).map_err(StoreError::io(dir))?;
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
        for &(first, number) in &remains {
            let removed = self.db.remove(key(first, number));
            removed.map_err(|e| failed(&self.dir, &e))?;
        }
        if !remains.is_empty() {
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

    /// Adds a batch, which is durable after the next [`Self::sync`].
    pub(super) fn insert(&mut self, first: u64, entries: &[Vec<u8>]) -> Result<(), StoreError> {
        let packed = pack(entries).ok_or_else(|| self.too_big())?;
        self.guarded(|db| {
            let insert = |(key, value): (ChunkKey, Vec<u8>)| db.insert(key, value).map(drop);
            match packed.len() < PADDED_FROM {
                true => chunks(first, &packed).try_for_each(insert),
                false => padded_chunks(first, &packed).try_for_each(insert),
            }
        })
    }

    pub(super) fn remove(&mut self, batches: &[(u64, u64)]) -> Result<(), StoreError> {
        self.guarded(|db| {
            for &(first, _) in batches {
                for item in db.range(key(first, 0)..=key(first, u32::MAX)).keys() {
                    db.remove(item?)?;
                }
            }
            Ok(())
        })?;
        self.sync()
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
        self.guarded(|db| {
            let mut change = sled::Batch::default();
            for &(first, _) in batches {
                for item in db.range(key(first, 0)..=key(first, u32::MAX)).keys() {
                    change.remove(item?);
                }
            }
            for (key, value) in chunks(first, &packed) {
                change.insert(&key, value);
            }
            db.apply_batch(change)
        })?;
        self.sync()
    }

    fn too_big(&self) -> StoreError {
        StoreError::Damaged {
            path: self.dir.clone(),
            what: "an entry of 4 GiB or more cannot be stored".into(),
        }
    }

    /// Makes everything durable that was inserted or removed.
    pub(super) fn sync(&mut self) -> Result<(), StoreError> {
        self.guarded(|db| db.flush().map(drop))?;
        self.sync_blobs()?;
        self.file
            .sync_data()
            .map_err(StoreError::io(&self.dir.join(DATA_FILE)))
    }

    /// sled merges small values into pages, and a page may become a file of its own.
    fn sync_blobs(&mut self) -> Result<(), StoreError> {
        let dir = self.dir.join(BLOBS);
        let present = blobs(&self.dir)?;
        let new: Vec<_> = present.difference(&self.synced).cloned().collect();
        for name in &new {
            let path = dir.join(name);
            match fs::File::open(&path).and_then(|f| f.sync_all()) {
                // Removed by sled meanwhile: nothing needs it.
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                other => other.map_err(StoreError::io(&path))?,
            }
        }
        if !new.is_empty() {
            snapshot_file::sync_dir(&dir).map_err(StoreError::io(&dir))?;
        }
        self.synced = present;
        Ok(())
    }

    /// The number of files of big values that already existed at the last call, or at the start.
    pub(super) fn surviving_files(&mut self) -> usize {
        let earlier = mem::replace(&mut self.earlier, self.synced.clone());
        earlier.intersection(&self.synced).count()
    }

    /// Runs a sled operation, turning panics into errors.
    fn guarded(&self, work: impl FnOnce(&sled::Db) -> sled::Result<()>) -> Result<(), StoreError> {
        match contain("database", || work(&self.db)) {
            Some(result) => result.map_err(|e| failed(&self.dir, &e)),
            None => Err(StoreError::Database {
                path: self.dir.clone(),
                reason: "the database panicked".into(),
            }),
        }
    }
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

/// Removes the files that only index the data file. sled rebuilds them.
pub(super) fn remove_indexes(dir: &Path) -> io::Result<()> {
    remove_files(dir, |name| name.starts_with("snap."))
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

/// The names of the files of big values, in the database with this directory.
fn blobs(dir: &Path) -> Result<BTreeSet<OsString>, StoreError> {
    let dir = dir.join(BLOBS);
    let entries = fs::read_dir(&dir).map_err(StoreError::io(&dir))?;
    let names = entries.map(|entry| Ok(entry.map_err(StoreError::io(&dir))?.file_name()));
    names.collect()
}

type ChunkKey = [u8; 12];

/// The key of a chunk: the first index of its batch, and which chunk of it.
fn key(first: u64, number: u32) -> ChunkKey {
    let mut out = [0; 12];
    out[..8].copy_from_slice(&first.to_be_bytes());
    out[8..].copy_from_slice(&number.to_be_bytes());
    out
}

fn unkey(key: &[u8]) -> Option<(u64, u32)> {
    let (first, number) = key.split_first_chunk::<8>()?;
    Some((
        u64::from_be_bytes(*first),
        u32::from_be_bytes(number.try_into().ok()?),
    ))
}

/// The records of a batch.
fn chunks(first: u64, packed: &[u8]) -> impl Iterator<Item = (ChunkKey, Vec<u8>)> + '_ {
    let count = packed.len().div_ceil(CHUNK);
    let numbered = packed.chunks(CHUNK).enumerate();
    numbered.map(move |(number, chunk)| record(first, number, count - 1, chunk))
}

/// The records of a large batch, in the order in which they must be inserted.
///
/// Keys in ascending order go to the last leaf, and sled rewrites all values of a leaf when it
/// splits the leaf: each value is written three times. So empty chunks come first and cause the
/// splits. Then the data replaces one empty chunk in each leaf, and no such leaf is split again.
/// The final chunk comes last, so the batch is incomplete until all its data is there.
fn padded_chunks(first: u64, packed: &[u8]) -> impl Iterator<Item = (ChunkKey, Vec<u8>)> + '_ {
    let last = packed.len().saturating_sub(1) / CHUNK * HALF_LEAF + LEAF + 1;
    let empty = move |number: usize| record(first, number, last, &[]);
    let numbered = (0..).step_by(HALF_LEAF).zip(packed.chunks(CHUNK));
    let data = numbered.map(move |(number, chunk)| record(first, number, last, chunk));
    (0..last).map(empty).chain(data).chain([empty(last)])
}

/// The key and value of the chunk with this number, in a batch whose final chunk is `last`.
fn record(first: u64, number: usize, last: usize, chunk: &[u8]) -> (ChunkKey, Vec<u8>) {
    let follow = u32::try_from(last - number).unwrap_or(u32::MAX);
    let key = key(first, u32::try_from(number).unwrap_or(u32::MAX));
    (key, frame(&key, follow, chunk))
}

/// A chunk with its checksum (over its key too) and the number of chunks that follow.
fn frame(key: &ChunkKey, follow: u32, chunk: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(CHUNK_HEADER + chunk.len());
    out.extend([0_u8; 4]);
    out.extend(follow.to_be_bytes());
    out.extend(chunk);
    let sum = checksum(key, &out[4..]);
    out[..4].copy_from_slice(&sum.to_be_bytes());
    out
}

fn unframe<'a>(key: &[u8], value: &'a [u8]) -> Option<(u32, &'a [u8])> {
    let (header, chunk) = value.split_first_chunk::<CHUNK_HEADER>()?;
    let (sum, follow) = header.split_first_chunk::<4>()?;
    if checksum(key, &value[4..]) != u32::from_be_bytes(*sum) {
        return None;
    }
    Some((u32::from_be_bytes(follow.try_into().ok()?), chunk))
}

fn checksum(key: &[u8], rest: &[u8]) -> u32 {
    let mut sum = crc32fast::Hasher::new();
    sum.update(key);
    sum.update(rest);
    sum.finalize()
}

fn pack(entries: &[Vec<u8>]) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(entries.iter().map(|e| e.len() + LENGTH).sum());
    for entry in entries {
        out.extend(u32::try_from(entry.len()).ok()?.to_be_bytes());
        out.extend(entry);
    }
    Some(out)
}

/// The entries of a batch; there is at least one.
fn unpack(mut bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut entries = Vec::new();
    while !bytes.is_empty() {
        let (length, rest) = bytes.split_first_chunk::<LENGTH>()?;
        let (entry, rest) =
            rest.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
        entries.push(entry.to_vec());
        bytes = rest;
    }
    (!entries.is_empty()).then_some(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An entry of two chunks, which differ.
    fn large() -> Vec<Vec<u8>> {
        vec![(0..=250).cycle().take(CHUNK + 1000).collect()]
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
        let records: Vec<_> = padded_chunks(1, &pack(&large()).unwrap()).collect();
        for written in [1, LEAF]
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
    fn large_batches_get_no_files_of_their_own() {
        let (_dir, mut database) = open();
        for first in 0..10 {
            database.insert(first, &large()).unwrap();
            database.sync().unwrap();
            assert!(database.synced.is_empty(), "{first}");
        }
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
