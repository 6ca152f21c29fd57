//! An in-memory store with fault injection, for tests.

use super::{Meta, OpenedStore, SnapshotStore, Store, StoreError};
use evergate_sync::{Mutex, MutexGuard};
use std::{collections::BTreeMap, fmt, ops::Range, path::PathBuf, sync::Arc};

/// A simulated disk that survives crashes. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Disk(Arc<Mutex<DiskContent>>);

/// The point in a write at which the hook is called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WritePhase {
    /// Something is about to be written.
    Before,
    /// The write is durable but not yet acknowledged.
    After,
}

/// A hook called on every write. It may block indefinitely.
#[derive(Clone)]
struct WriteHook(Arc<dyn Fn(WritePhase) + Send + Sync>);

impl fmt::Debug for WriteHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Watcher")
    }
}

#[derive(Clone, Debug, Default)]
struct DiskContent {
    watcher: Option<WriteHook>,
    meta: Meta,
    entries: BTreeMap<u64, Blob>,
    snapshot: Option<(u64, Blob)>,
    /// The index after the last that was ever durable here and was not removed on purpose.
    end: u64,
    appends: u64,
    broken: Option<Broken>,
    /// Counts opens. Only the most recently opened store may write.
    opening: u64,
}

/// Stored bytes with a checksum, as in the real store.
#[derive(Clone, Debug)]
struct Blob {
    bytes: Vec<u8>,
    sum: u32,
}

impl Blob {
    fn new(bytes: Vec<u8>) -> Self {
        let sum = crc32fast::hash(&bytes);
        Self { bytes, sum }
    }

    fn check(&self, what: fmt::Arguments<'_>) -> Result<&[u8], StoreError> {
        if crc32fast::hash(&self.bytes) == self.sum {
            return Ok(&self.bytes);
        }
        Err(StoreError::Damaged {
            path: "memory".into(),
            what: what.to_string(),
        })
    }
}

impl DiskContent {
    /// Runs the checks that the real store runs on open.
    fn check(&self) -> Result<(), StoreError> {
        for (index, entry) in &self.entries {
            entry.check(format_args!("entry {index}"))?;
        }
        if let Some((number, snapshot)) = &self.snapshot {
            snapshot.check(format_args!("snapshot {number}"))?;
        }
        let purged = self.meta.purged.map_or(0, |(_, index)| index + 1);
        let last = self.entries.last_key_value();
        let found = last.map_or(0, |(index, _)| index + 1).max(purged);
        if found < self.end {
            return Err(StoreError::LostTail {
                path: "memory".into(),
                found: found.saturating_sub(1),
                expected: self.end - 1,
            });
        }
        Ok(())
    }
}

/// An injected disk fault.
#[derive(Clone, Copy, Debug)]
enum Broken {
    /// Nothing is written.
    Full,
    /// The next append fails after writing this many entries.
    Torn(usize),
}

impl Disk {
    /// An empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// Opens the disk after a crash or for the first time. Stores that were opened before can write
    /// no more, as if their process was dead.
    ///
    /// # Errors
    /// If data on the disk is damaged or missing.
    pub(super) fn open(&self) -> Result<OpenedStore, StoreError> {
        let mut content = self.lock();
        content.check()?;
        content.opening += 1;
        let store = MemoryStore {
            disk: self.clone(),
            opening: content.opening,
        };
        let entries = content.entries.iter();
        Ok(OpenedStore {
            store: Box::new(store.clone()),
            snapshots: Arc::new(store),
            entries: entries.map(|(n, e)| (*n, e.bytes.clone())).collect(),
        })
    }

    /// Flips one stored bit, chosen by `pick`. Returns whether it did; an empty disk is unaffected.
    pub fn rot(&self, pick: u64) -> bool {
        let mut content = self.lock();
        let DiskContent {
            entries, snapshot, ..
        } = &mut *content;
        let blobs = entries.values_mut();
        let mut blobs: Vec<&mut Blob> = blobs.chain(snapshot.iter_mut().map(|(_, b)| b)).collect();
        let Some(blob) = pick_of(&mut blobs, pick) else {
            return false;
        };
        match pick_of(&mut blob.bytes, pick >> 16) {
            Some(byte) => *byte ^= 1 << (pick >> 48 & 7),
            None => return false,
        }
        true
    }

    /// Drops the last entries, as if they had never become durable. Returns whether there were any.
    pub fn lose_tail(&self, count: u64) -> bool {
        let mut content = self.lock();
        let lost = (0..count).filter_map(|_| content.entries.pop_last());
        lost.count() > 0
    }

    /// Returns an independent disk with the same contents, like a hypervisor's snapshot.
    #[must_use]
    pub fn copy(&self) -> Self {
        Self(Arc::new(Mutex::new(self.lock().clone())))
    }

    /// Erases the disk and clears its faults.
    pub fn wipe(&self) {
        let mut content = self.lock();
        let watcher = content.watcher.take();
        let opening = content.opening;
        *content = DiskContent {
            watcher,
            opening,
            ..DiskContent::default()
        };
    }

    /// Sets whether all writes fail.
    pub fn set_full(&self, full: bool) {
        self.lock().broken = full.then_some(Broken::Full);
    }

    /// Makes the next append fail after writing this many entries.
    pub fn tear_next_append(&self, written: usize) {
        self.lock().broken = Some(Broken::Torn(written));
    }

    /// Clears injected faults.
    pub fn repair(&self) {
        self.lock().broken = None;
    }

    /// Sets a hook that runs on the writing thread, before and after each write.
    pub fn watch(&self, watcher: Arc<dyn Fn(WritePhase) + Send + Sync>) {
        self.lock().watcher = Some(WriteHook(watcher));
    }

    fn notify(&self, moment: WritePhase) {
        let watcher = self.lock().watcher.clone();
        if let Some(WriteHook(tell)) = watcher {
            tell(moment);
        }
    }

    /// The number of appends.
    pub fn appends(&self) -> u64 {
        self.lock().appends
    }

    /// The stored entries.
    pub fn entries(&self) -> Vec<Vec<u8>> {
        let content = self.lock();
        content.entries.values().map(|e| e.bytes.clone()).collect()
    }

    /// All stored entries and snapshots.
    pub fn content(&self) -> Vec<Vec<u8>> {
        let content = self.lock();
        let snapshot = content.snapshot.iter().map(|(_, blob)| blob);
        let all = content.entries.values().chain(snapshot);
        all.map(|blob| blob.bytes.clone()).collect()
    }

    /// Tampers with the stored entries.
    pub fn change(&self, change: impl FnOnce(&mut BTreeMap<u64, Vec<u8>>)) {
        let mut content = self.lock();
        let entries = std::mem::take(&mut content.entries).into_iter();
        let mut entries = entries.map(|(n, e)| (n, e.bytes)).collect();
        change(&mut entries);
        let changed = entries.into_iter().map(|(n, e)| (n, Blob::new(e)));
        content.entries = changed.collect();
        content.end = 0;
    }

    fn lock(&self) -> MutexGuard<'_, DiskContent> {
        self.0.lock()
    }
}

#[derive(Clone, Debug)]
struct MemoryStore {
    disk: Disk,
    opening: u64,
}

impl MemoryStore {
    fn content(&self) -> Result<MutexGuard<'_, DiskContent>, StoreError> {
        let content = self.disk.lock();
        if content.opening != self.opening {
            return Err(StoreError::Simulated(
                "the process that opened this store is dead",
            ));
        }
        Ok(content)
    }

    /// Locks the contents for a write other than an append.
    fn writable(&self) -> Result<MutexGuard<'_, DiskContent>, StoreError> {
        let content = self.content()?;
        if content.broken.is_some() {
            return Err(StoreError::Simulated("no space left on device"));
        }
        Ok(content)
    }
}

impl Store for MemoryStore {
    fn meta(&self) -> Meta {
        self.disk.lock().meta
    }

    fn set_meta(&mut self, meta: Meta) -> Result<(), StoreError> {
        self.disk.notify(WritePhase::Before);
        self.writable()?.meta = meta;
        self.disk.notify(WritePhase::After);
        Ok(())
    }

    fn append(
        &mut self,
        first: u64,
        entries: &[Vec<u8>],
        committed: Option<(u64, u64)>,
    ) -> Result<(), StoreError> {
        self.disk.notify(WritePhase::Before);
        let mut content = self.content()?;
        let (count, torn) = match content.broken {
            None => (entries.len(), false),
            Some(Broken::Full) => return Err(StoreError::Simulated("no space left on device")),
            Some(Broken::Torn(written)) => {
                content.broken = None;
                (written.min(entries.len()), true)
            }
        };
        for (index, entry) in (first..).zip(&entries[..count]) {
            content.entries.insert(index, Blob::new(entry.clone()));
            content.end = index + 1;
        }
        content.appends += 1;
        if torn {
            return Err(StoreError::Simulated("input/output error"));
        }
        content.meta.committed = content.meta.committed.max(committed);
        drop(content);
        self.disk.notify(WritePhase::After);
        Ok(())
    }

    fn read(&self, range: Range<u64>) -> Result<Vec<(u64, Vec<u8>)>, StoreError> {
        let content = self.content()?;
        let found = content.entries.range(range);
        let checked = found.map(|(index, entry)| {
            let bytes = entry.check(format_args!("entry {index}"))?;
            Ok((*index, bytes.to_vec()))
        });
        checked.collect()
    }

    fn truncate(&mut self, from: u64) -> Result<(), StoreError> {
        let mut content = self.writable()?;
        content.entries.split_off(&from);
        content.end = content.end.min(from);
        Ok(())
    }

    fn purge(&mut self, upto: (u64, u64)) -> Result<(), StoreError> {
        let mut content = self.writable()?;
        content.meta.purged = Some(upto);
        content.meta.committed = content.meta.committed.max(Some(upto));
        content.entries = content.entries.split_off(&(upto.1 + 1));
        Ok(())
    }

    fn settle(&mut self) -> Result<(), StoreError> {
        Ok(())
    }
}

impl SnapshotStore for MemoryStore {
    fn place(&self) -> PathBuf {
        "memory".into()
    }

    fn list(&self) -> Result<Vec<u64>, StoreError> {
        Ok(self.disk.lock().snapshot.iter().map(|(n, _)| *n).collect())
    }

    fn read(&self, number: u64) -> Result<Vec<u8>, StoreError> {
        let content = self.disk.lock();
        let found = content.snapshot.as_ref().filter(|(n, _)| *n == number);
        let found = found.ok_or(StoreError::Simulated("there is no such snapshot"))?;
        let bytes = found.1.check(format_args!("snapshot {number}"))?;
        Ok(bytes.to_vec())
    }

    fn clear(&self) -> Result<(), StoreError> {
        self.writable()?.snapshot = None;
        Ok(())
    }

    fn write(&self, number: u64, bytes: &[u8]) -> Result<(), StoreError> {
        self.writable()?.snapshot = Some((number, Blob::new(bytes.to_vec())));
        Ok(())
    }
}

/// Picks an arbitrary element.
fn pick_of<T>(all: &mut [T], pick: u64) -> Option<&mut T> {
    let count = u64::try_from(all.len()).ok().filter(|n| *n > 0)?;
    all.get_mut(usize::try_from(pick % count).ok()?)
}
