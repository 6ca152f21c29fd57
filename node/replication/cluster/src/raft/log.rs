//! A member's Raft log: stored durably in full, with its tail cached in memory.
//!
//! Nearly all reads hit the tail, to apply or replicate it. Lagging members are served from the
//! store.

use super::{
    measurements::Measurements,
    meta::{log_id, log_id_parts, vote, vote_parts},
    types::{LogEntry, LogId, Membership, NodeId, TypeConfig, Vote},
    writer::{Append, Done, Op, RaftLogWriter},
};
use crate::failure::FailureSignal;
use evergate_store::{
    Generation, Meta, OpenedStore, SnapshotStore, Storage, StoreError, seal::BlobPosition,
};
use evergate_sync::{Mutex, MutexGuard};
use evergate_tasks::Task;
use openraft::{
    EntryPayload, LogState, OptionalSend, RaftLogReader, StoredMembership,
    entry::RaftEntry,
    storage::{IOFlushed, RaftLogStorage},
};
use std::{
    collections::BTreeMap,
    fmt::Debug,
    io,
    ops::{Bound, Range, RangeBounds},
    path::PathBuf,
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};
use tokio::sync::oneshot;

/// Maximum bytes of entries per message to another member, unless a single entry is larger.
const MAX_READ: usize = 1 << 20;

evergate_catalog::limits! {
    /// Log entries kept in memory, in bytes. One full message to another member; older entries are
    /// read from disk for a lagging member.
    const RESIDENT: usize = 1 << 20;
}

/// Raft's log storage. Clones share the same log.
#[derive(Clone)]
pub struct LogStore {
    shared: Arc<SharedLogCache>,
    writer: mpsc::Sender<Op>,
    measurements: Measurements,
}

/// Handle to stop and join the writer thread.
pub struct LogCloser {
    writer: mpsc::Sender<Op>,
    thread: thread::JoinHandle<()>,
}

#[derive(Default)]
struct SharedLogCache(Mutex<LogCache>);

/// An entry of the log.
enum LogSlot {
    Cached(Box<LogEntry>),
    /// Evicted from memory; only the log ID and size remain.
    Evicted(LogId, usize),
}

impl LogSlot {
    fn log_id(&self) -> LogId {
        match self {
            Self::Cached(entry) => entry.log_id(),
            Self::Evicted(id, _) => *id,
        }
    }

    fn size(&self) -> usize {
        match self {
            Self::Cached(entry) => size(entry),
            Self::Evicted(_, size) => *size,
        }
    }
}

#[derive(Default)]
struct LogCache {
    entries: BTreeMap<u64, LogSlot>,
    /// Bytes of proposals in memory.
    resident: usize,
    /// All proposals before this index are evicted.
    resident_from: u64,
    vote: Option<Vote>,
    purged: Option<LogId>,
    committed: Option<LogId>,
    last: Option<LogId>,
}

/// This member's stored identity.
#[derive(Clone, Copy, Debug)]
pub struct StoredIdentity {
    /// The node ID; `None` until assigned.
    pub node: Option<NodeId>,
    /// Number of times the log was opened, including this one.
    pub starts: u64,
    /// No entry or vote was ever stored.
    pub pristine: bool,
    /// The last purged entry, which a snapshot must cover.
    pub purged: Option<u64>,
    /// The cluster's generation; meaningless if the log is pristine.
    pub generation: Generation,
    /// A later generation that has begun.
    pub superseded: Option<Generation>,
    /// How long after its exit the previous process may have promised not to vote.
    pub vote_hold: Duration,
}

/// The result of `LogStore::open`.
pub struct OpenedLog {
    /// The log.
    pub log: LogStore,
    /// The stored identity.
    pub identity: StoredIdentity,
    /// Closes the log.
    pub end: LogCloser,
    /// The snapshot store.
    pub snapshots: Arc<dyn SnapshotStore>,
}

impl LogCache {
    fn insert(&mut self, entry: LogEntry) {
        if matches!(entry.payload, EntryPayload::Normal(_)) {
            self.resident += size(&entry);
        }
        self.last = Some(entry.log_id());
        self.entries
            .insert(entry.index(), LogSlot::Cached(Box::new(entry)));
    }

    /// Evicts the oldest proposals. Later reads go through the writer, which already has their
    /// writes queued.
    fn evict(&mut self) {
        while self.resident > RESIDENT
            && let Some((&index, slot)) = self.entries.range_mut(self.resident_from..).next()
        {
            self.resident_from = index + 1;
            if let LogSlot::Cached(entry) = slot
                && matches!(entry.payload, EntryPayload::Normal(_))
            {
                let size = size(entry);
                self.resident -= size;
                *slot = LogSlot::Evicted(entry.log_id(), size);
            }
        }
    }

    /// The latest membership in the log, if it has one.
    fn membership(&self) -> Option<Membership> {
        self.entries.values().rev().find_map(|slot| match slot {
            LogSlot::Cached(entry) => match &entry.payload {
                EntryPayload::Membership(m) => {
                    Some(StoredMembership::new(Some(entry.log_id()), m.clone()))
                }
                _ => None,
            },
            LogSlot::Evicted(..) => None,
        })
    }

    /// Accounts for entries removed from the log.
    fn gone(&mut self, gone: BTreeMap<u64, LogSlot>) {
        let proposal = |slot: &LogSlot| match slot {
            LogSlot::Cached(entry) if matches!(entry.payload, EntryPayload::Normal(_)) => {
                size(entry)
            }
            _ => 0,
        };
        self.resident -= gone.values().map(proposal).sum::<usize>();
    }

    /// Returns the evicted prefix of the range, and the cached entries after it.
    fn read(&self, range: impl RangeBounds<u64>) -> (Option<Range<u64>>, Vec<LogEntry>) {
        let mut evicted: Option<Range<u64>> = None;
        let mut cached = Vec::new();
        let mut entries = self.entries.range(range).peekable();
        let start = entries.peek().map_or(0, |(index, _)| **index);
        for (&index, slot) in entries {
            match slot {
                // The few cached entries between evicted ones are reread from the store.
                LogSlot::Evicted(..) => {
                    cached.clear();
                    evicted = Some(start..index + 1);
                }
                LogSlot::Cached(entry) => cached.push((**entry).clone()),
            }
        }
        (evicted, cached)
    }
}

impl SharedLogCache {
    fn lock(&self) -> MutexGuard<'_, LogCache> {
        self.0.lock()
    }
}

impl LogStore {
    /// The term of the last entry before the first one of this term, if it is still there.
    pub(crate) fn term_before(&self, term: u64) -> Option<u64> {
        let log = self.shared.lock();
        let terms = log.entries.values().rev().map(LogSlot::log_id);
        terms
            .chain(log.purged)
            .map(|id| log_id_parts(&id).0)
            .find(|t| *t < term)
    }

    /// The measurements that record the durations of writes.
    pub(crate) fn measurements(&self) -> &Measurements {
        &self.measurements
    }

    /// The ID of the last entry.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.shared.lock().last
    }

    /// A lower bound of what is committed.
    pub(super) fn committed(&self) -> Option<LogId> {
        self.shared.lock().committed
    }

    /// The term of the stored vote.
    pub(crate) fn term(&self) -> u64 {
        self.shared.lock().vote.map_or(0, |v| vote_parts(&v).0)
    }

    /// The latest membership in the log, if it has one.
    pub(crate) fn membership(&self) -> Option<Membership> {
        self.shared.lock().membership()
    }

    /// Prevents a restarted leader from resuming its term. Others may hold entries that never
    /// became durable here, and the leader would reuse their indices. Resetting its vote to
    /// uncommitted forces an election in a later term. Not for standalone members.
    pub fn forget_leadership(&self, own: NodeId) {
        let mut log = self.shared.lock();
        if let Some((term, voted, _)) = log.vote.map(|v| vote_parts(&v))
            && voted == own
        {
            log.vote = Some(vote((term, own, false)));
        }
    }

    /// Opens the log. If the log can no longer be written, `failed` gives the reason.
    ///
    /// # Errors
    /// If the log cannot be used, or is damaged.
    pub(crate) fn open(
        storage: &Storage,
        mut opened: OpenedStore,
        failed: FailureSignal,
    ) -> Result<OpenedLog, StoreError> {
        let mut meta = opened.store.meta();
        meta.starts += 1;
        opened.store.set_meta(meta)?;
        let memory = load(storage, meta, opened.entries)?;
        let identity = StoredIdentity {
            node: Some(meta.node).filter(|n| *n != 0),
            starts: meta.starts,
            pristine: memory.last.is_none() && memory.vote.is_none(),
            purged: memory.purged.map(|id| id.index),
            generation: meta.generation,
            superseded: meta.superseded,
            vote_hold: Duration::from_millis(meta.vote_hold_ms),
        };
        let (writer, ops) = mpsc::channel();
        let measurements = Measurements::default();
        let work = RaftLogWriter {
            store: opened.store,
            failed,
            broken: None,
            settle_at: None,
            measurements: measurements.clone(),
        };
        let thread = Task::essential("raft-log")
            .spawn_thread(move || work.run(&ops))
            .map_err(|source| StoreError::Io {
                path: PathBuf::from(storage.to_string()),
                source,
            })?;
        let log = Self {
            shared: Arc::new(SharedLogCache(Mutex::new(memory))),
            writer: writer.clone(),
            measurements,
        };
        Ok(OpenedLog {
            log,
            identity,
            end: LogCloser { writer, thread },
            snapshots: opened.snapshots,
        })
    }

    /// Bytes of proposals that are in memory.
    #[cfg(feature = "testing")]
    pub fn resident(&self) -> usize {
        self.shared.lock().resident
    }

    /// Persists the node ID.
    pub async fn set_node_id(&self, node: NodeId) -> io::Result<()> {
        self.ask(|done| Op::SetNodeId(node, done)).await
    }

    /// Persists for how long this process promises not to vote, before the first such promise.
    pub(crate) async fn set_vote_hold(&self, lasts: Duration) -> io::Result<()> {
        let ms = u64::try_from(lasts.as_micros().div_ceil(1000)).unwrap_or(u64::MAX);
        self.ask(|done| Op::SetVoteHold(ms, done)).await
    }

    /// Persists the cluster generation.
    pub(crate) async fn set_generation(&self, to: Generation) -> io::Result<()> {
        self.ask(|done| Op::SetGeneration(to, done)).await
    }

    /// Marks this log as superseded by a later generation.
    pub(crate) async fn supersede(&self, by: Generation) -> io::Result<()> {
        self.ask(|done| Op::Supersede(by, done)).await
    }

    /// Reads entries, from the store if necessary.
    async fn read(&self, range: impl RangeBounds<u64>) -> io::Result<Vec<LogEntry>> {
        let (evicted, cached) = self.shared.lock().read(range);
        let Some(evicted) = evicted else {
            return Ok(cached);
        };
        let (done, answer) = oneshot::channel();
        let op = Op::Read(evicted.clone(), done);
        self.writer.send(op).map_err(|_| ended())?;
        let stored = answer.await.map_err(|_| ended())??;
        // Skip entries purged in the meantime.
        let purged = self.shared.lock().purged;
        let start = evicted.start.max(next(purged.as_ref()));
        let mut expected = start..evicted.end;
        let mut entries = Vec::new();
        for (index, bytes) in stored.into_iter().filter(|(index, _)| *index >= start) {
            let entry = decode(index, &bytes).filter(|_| expected.next() == Some(index));
            entries.push(entry.ok_or_else(|| damaged(index))?);
        }
        if let Some(missing) = expected.next() {
            return Err(damaged(missing));
        }
        entries.extend(cached);
        Ok(entries)
    }

    async fn ask(&self, op: impl FnOnce(Done) -> Op) -> io::Result<()> {
        let (done, answer) = oneshot::channel();
        self.writer.send(op(done)).map_err(|_| ended())?;
        answer.await.map_err(|_| ended())?
    }
}

impl LogCloser {
    /// Closes the log. Anything not yet written is discarded.
    pub fn close(self) {
        // Fails only if the thread is gone already.
        let _ = self.writer.send(Op::End);
        let _ = self.thread.join();
    }
}

fn ended() -> io::Error {
    io::Error::other("the log is closed")
}

fn damaged(index: u64) -> io::Error {
    io::Error::other(format!("log entry {index} is corrupt"))
}

/// Decodes a stored entry and checks its index.
pub(super) fn decode(index: u64, bytes: &[u8]) -> Option<LogEntry> {
    let entry: LogEntry = postcard::from_bytes(bytes).ok()?;
    (entry.index() == index).then_some(entry)
}

/// The sealed proposals in a stored log entry, and the place that they are sealed for. `None` for
/// Raft's own entries, and for bytes that are not the entry with this index.
pub fn sealed_proposals(index: u64, stored: &[u8]) -> Option<(BlobPosition, Vec<u8>)> {
    match decode(index, stored)?.payload {
        EntryPayload::Normal(batch) => Some((batch.position(), batch.sealed.into())),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

fn next(id: Option<&LogId>) -> u64 {
    id.map_or(0, |id| id.index + 1)
}

/// Builds the in-memory log from the stored entries.
fn load(
    storage: &Storage,
    meta: Meta,
    stored: Vec<(u64, Vec<u8>)>,
) -> Result<LogCache, StoreError> {
    let damaged = |what: String| StoreError::Damaged {
        path: PathBuf::from(storage.to_string()),
        what,
    };
    let purged = meta.purged.map(log_id);
    let mut memory = LogCache {
        vote: meta.vote.map(vote),
        committed: meta.committed.map(log_id),
        last: purged,
        purged,
        ..LogCache::default()
    };
    for (index, bytes) in stored {
        let entry: LogEntry = postcard::from_bytes(&bytes)
            .map_err(|_| damaged(format!("entry {index} cannot be decoded")))?;
        if entry.index() != index {
            return Err(damaged(format!("entry {index} has the wrong index")));
        }
        memory.insert(entry);
        memory.evict();
    }
    Ok(memory)
}

fn encode(entry: &LogEntry) -> io::Result<Vec<u8>> {
    postcard::to_vec(entry).map_err(io::Error::other)
}

/// Approximate wire size of an entry.
fn size(entry: &LogEntry) -> usize {
    64 + match &entry.payload {
        EntryPayload::Normal(batch) => batch.sealed.len(),
        EntryPayload::Blank => 0,
        EntryPayload::Membership(_) => 4096,
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<LogEntry>, io::Error> {
        let start = range.start_bound().cloned();
        let end = range.end_bound().cloned();
        if let (Bound::Included(a), Bound::Excluded(b)) = (start, end)
            && a >= b
        {
            return Ok(Vec::new());
        }
        self.read((start, end)).await
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<LogEntry>, io::Error> {
        let mut bytes = 0;
        let end = {
            let memory = self.shared.lock();
            let fit = memory
                .entries
                .range(start..end.max(start))
                .take_while(|(index, slot)| {
                    bytes += slot.size();
                    **index == start || bytes <= MAX_READ
                });
            fit.last().map_or(start, |(index, _)| index + 1)
        };
        self.read(start..end).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.shared.lock().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let memory = self.shared.lock();
        Ok(LogState {
            last_purged_log_id: memory.purged,
            last_log_id: memory.last,
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.ask(|done| Op::Vote(vote_parts(vote), done)).await?;
        self.shared.lock().vote = Some(*vote);
        Ok(())
    }

    /// The commit index becomes durable with the next append: it only has to be a lower bound.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.shared.lock().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.shared.lock().committed)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut encoded = Vec::new();
        let mut memory = self.shared.lock();
        let mut first = None;
        for entry in entries {
            first.get_or_insert(entry.index());
            encoded.push(encode(&entry)?);
            memory.insert(entry);
        }
        let Some(first) = first else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        // The log read at the next start must reach this index.
        let known = memory.committed.filter(|id| id.index < first);
        let committed = known.as_ref().map(log_id_parts);
        let op = Op::Append(Append {
            first,
            entries: encoded,
            committed,
            done: vec![callback],
        });
        // Queue the write before evicting, so that no read overtakes it.
        self.writer.send(op).map_err(|_| ended())?;
        memory.evict();
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let from = next(last.as_ref());
        self.ask(|done| Op::Truncate(from, done)).await?;
        let mut memory = self.shared.lock();
        let gone = memory.entries.split_off(&from);
        memory.gone(gone);
        memory.resident_from = memory.resident_from.min(from);
        memory.last = memory
            .entries
            .last_key_value()
            .map(|(_, slot)| slot.log_id())
            .or(memory.purged);
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        {
            let mut memory = self.shared.lock();
            if memory.purged.is_some_and(|p| p >= upto) {
                return Ok(());
            }
            memory.purged = Some(upto);
            let rest = memory.entries.split_off(&(upto.index + 1));
            let gone = std::mem::replace(&mut memory.entries, rest);
            memory.gone(gone);
            if memory.entries.is_empty() {
                memory.last = memory.last.max(Some(upto));
                if memory.last.is_some_and(|l| l.index <= upto.index) {
                    memory.last = Some(upto);
                }
            }
        }
        self.ask(|done| Op::Purge(log_id_parts(&upto), done)).await
    }
}
