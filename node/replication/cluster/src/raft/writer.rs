//! The log writer thread. It merges all queued appends into one record, syncs once, and notifies
//! all waiters.

use super::measurements::Measurements;
use super::types::{NodeId, TypeConfig};
use crate::failure::FailureSignal;
use evergate_catalog::log;
use evergate_store::{Generation, Meta, Store, StoreError};
use openraft::storage::IOFlushed;
use std::{
    io,
    ops::Range,
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    time::{Duration, Instant},
};
use tokio::sync::oneshot;

/// Maximum bytes per group commit; larger groups gain nothing.
const MAX_GROUP: usize = 8 << 20;

/// Delay before the log's end marker is synced; until then a power cut may roll it back. This saves
/// a second sync per commit. The only cost is that a disk losing entries it acknowledged in this
/// window may go undetected.
const SETTLE: Duration = Duration::from_millis(50);

/// A request to the writer.
pub(super) enum Op {
    Append(Append),
    /// Term, node, and whether the node is the leader.
    Vote((u64, NodeId, bool), Done),
    /// Remove all entries from this index on.
    Truncate(u64, Done),
    /// Everything up to this entry, by term and index, is in a snapshot.
    Purge((u64, u64), Done),
    SetNodeId(NodeId, Done),
    /// For how many milliseconds this process promises not to vote.
    SetVoteHold(u64, Done),
    /// The generation of the cluster.
    SetGeneration(Generation, Done),
    /// A later generation has begun.
    Supersede(Generation, Done),
    /// Read a range of previously appended entries.
    Read(Range<u64>, oneshot::Sender<io::Result<Entries>>),
    End,
}

/// Entries to append.
pub(super) struct Append {
    pub(super) first: u64,
    pub(super) entries: Vec<Vec<u8>>,
    /// Term and index of the last entry known to be committed.
    pub(super) committed: Option<(u64, u64)>,
    /// Callbacks to run once the entries are durable.
    pub(super) done: Vec<IOFlushed<TypeConfig>>,
}

/// Entries as they are stored, by their indices.
pub(super) type Entries = Vec<(u64, Vec<u8>)>;

/// Channel that reports durability, or the error.
pub(super) type Done = oneshot::Sender<io::Result<()>>;

/// The log writer.
pub(super) struct RaftLogWriter {
    pub(super) store: Box<dyn Store>,
    /// Receives the reason when writing fails.
    pub(super) failed: FailureSignal,
    /// The error that stopped all writes, leaving the disk contents unknown.
    pub(super) broken: Option<Arc<StoreError>>,
    /// Deadline for syncing the log's end marker, if one is pending.
    pub(super) settle_at: Option<Instant>,
    /// Receives the durations of writes.
    pub(super) measurements: Measurements,
}

impl RaftLogWriter {
    /// Writes until stopped or all senders are dropped.
    pub(super) fn run(mut self, ops: &mpsc::Receiver<Op>) {
        let mut held: Option<Op> = None;
        while let Some(op) = held.take().or_else(|| self.next(ops)) {
            let (result, answer) = match op {
                Op::End => break,
                Op::Append(mut append) => {
                    held = append.gather(ops);
                    let result = self.timed(|store| {
                        store.append(append.first, &append.entries, append.committed)
                    });
                    self.settle_at
                        .get_or_insert_with(|| Instant::now() + SETTLE);
                    for done in append.done {
                        done.io_completed(result.clone().map_err(io::Error::other));
                    }
                    continue;
                }
                Op::Read(range, done) => {
                    let mut entries = Vec::new();
                    let result = self.guarded(|store| {
                        entries = store.read(range)?;
                        Ok(())
                    });
                    // The caller may be gone.
                    let _ = done.send(result.map(|()| entries).map_err(io::Error::other));
                    continue;
                }
                Op::Vote(vote, done) => (self.set(|m| m.vote = Some(vote)), done),
                Op::SetNodeId(node, done) => (self.set(|m| m.node = node), done),
                Op::SetVoteHold(ms, done) => (self.set(|m| m.vote_hold_ms = ms), done),
                Op::SetGeneration(to, done) => (self.set(|m| m.generation = to), done),
                Op::Supersede(by, done) => (self.set(|m| m.superseded = Some(by)), done),
                Op::Truncate(from, done) => (self.guarded(|s| s.truncate(from)), done),
                Op::Purge(upto, done) => (self.guarded(|s| s.purge(upto)), done),
            };
            // The caller may be gone.
            let _ = answer.send(result.map_err(io::Error::other));
        }
        // Any failure has already been reported.
        let _ = self.guarded(|store| store.settle());
    }

    /// Waits for the next request, syncing the log's end marker when due.
    fn next(&mut self, ops: &mpsc::Receiver<Op>) -> Option<Op> {
        while let Some(at) = self.settle_at {
            let left = at.saturating_duration_since(Instant::now());
            if !left.is_zero() {
                match ops.recv_timeout(left) {
                    Ok(op) => return Some(op),
                    Err(RecvTimeoutError::Disconnected) => return None,
                    Err(RecvTimeoutError::Timeout) => {}
                }
            }
            self.settle_at = None;
            // If this sync fails, the next append fails too.
            let _ = self.guarded(|store| store.settle());
        }
        ops.recv().ok()
    }

    fn set(&mut self, change: impl FnOnce(&mut Meta)) -> Result<(), Arc<StoreError>> {
        let before = self.store.meta();
        let mut meta = before;
        change(&mut meta);
        // Unchanged metadata is already durable, like everything set here.
        match meta == before {
            true => self.guarded(|_| Ok(())),
            false => self.timed(|store| store.set_meta(meta)),
        }
    }

    fn timed(
        &mut self,
        work: impl FnOnce(&mut dyn Store) -> Result<(), StoreError>,
    ) -> Result<(), Arc<StoreError>> {
        self.measurements.clone().write(|| self.guarded(work))
    }

    /// After a failure nothing is written any more.
    fn guarded(
        &mut self,
        work: impl FnOnce(&mut dyn Store) -> Result<(), StoreError>,
    ) -> Result<(), Arc<StoreError>> {
        if let Some(why) = &self.broken {
            return Err(why.clone());
        }
        let result = self.measurements.access(|| work(self.store.as_mut()));
        result.map_err(|e| {
            let why = e.to_string();
            log!(StorageFailed, %why, "cannot write the replicated log");
            self.failed.set(&why);
            self.broken.insert(Arc::new(e)).clone()
        })
    }
}

impl Append {
    fn bytes(&self) -> usize {
        self.entries.iter().map(Vec::len).sum()
    }

    /// Merges queued contiguous appends into one record. Returns the first request that cannot be
    /// merged.
    fn gather(&mut self, ops: &mpsc::Receiver<Op>) -> Option<Op> {
        let mut bytes = self.bytes();
        while bytes < MAX_GROUP {
            match ops.try_recv().ok()? {
                Op::Append(next) if next.first == self.first + self.entries.len() as u64 => {
                    bytes += next.bytes();
                    self.entries.extend(next.entries);
                    self.committed = next.committed;
                    self.done.extend(next.done);
                }
                other => return Some(other),
            }
        }
        None
    }
}
