//! Detection of a disk that was rolled back to an earlier state, for example by a snapshot of a
//! virtual machine.
//!
//! Such a node has forgotten entries that it acknowledged, and perhaps votes. The rollback is
//! detected when the leader refers to one of those entries, or when the log names a process of the
//! node that the disk has not counted. The member then gives up its node ID and exits. Its next
//! process is readmitted like a member that has lost its disk.

use super::{
    log::LogStore,
    machine::ProposerProgress,
    types::{Incarnation, NodeId},
};
use crate::failure::FailureSignal;
use evergate_catalog::log;
use evergate_store::{Meta, OpenedStore, Storage, StoreError};
use evergate_sync::Mutex;
use std::collections::BTreeMap;

pub(super) const ROLLED_BACK: &str = "the state of this member was rolled back: its disk was restored from a copy. The member rejoins as a new node at its next start";

/// Whether the disk of the process `own` has forgotten another process of its node. Each start
/// raises a count on the disk, so an equal count is a rollback too, whatever the random bits.
pub(super) fn is_forgotten(other: Incarnation, own: Incarnation) -> bool {
    other != own && other >> 64 >= own >> 64
}

/// Ends this member, so that its next process has no node ID.
pub(crate) async fn give_up(log: &LogStore, failed: &FailureSignal) {
    if failed.get().is_some() {
        return;
    }
    log!(RolledBack, "{ROLLED_BACK}");
    // If this fails, the next process comes to the same conclusion.
    let _ = log.set_node_id(0).await;
    failed.set(ROLLED_BACK);
}

/// Opens the storage, and empties it if its node has given up its node ID. That node's log may
/// differ from the cluster's in entries with the same term and index, which Raft would never
/// replace.
pub(super) fn open_storage(storage: &Storage) -> Result<OpenedStore, StoreError> {
    let mut opened = storage.open()?;
    let meta = opened.store.meta();
    if meta.node == 0 && meta.vote.is_some() && meta.superseded.is_none() {
        opened.snapshots.clear()?;
        opened.store.truncate(0)?;
        opened.entries.clear();
        // This step comes last, so that the next process starts over after a crash.
        opened.store.set_meta(Meta {
            vote: None,
            purged: None,
            committed: None,
            ..meta
        })?;
    }
    Ok(opened)
}

/// The result of comparing this disk with another member's.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Fits,
    RolledBack,
    /// More entries must be applied here first.
    Undecided,
}

/// Maximum number of processes that are remembered of one node.
const MAX_PROCESSES: usize = 256;

/// The number of the last applied batch, by node and process.
type Batches = BTreeMap<NodeId, BTreeMap<Incarnation, u64>>;

/// The processes whose batches were applied since a snapshot was last read.
#[derive(Default)]
pub(super) struct History(Mutex<Batches>);

impl History {
    /// Forgets the nodes that fail the test.
    pub(super) fn retain(&self, keep: impl Fn(&NodeId) -> bool) {
        self.0.lock().retain(|node, _| keep(node));
    }

    pub(super) fn note(&self, node: NodeId, progress: ProposerProgress) {
        let mut all = self.0.lock();
        let processes = all.entry(node).or_default();
        processes.insert(progress.incarnation, progress.last);
        if processes.len() > MAX_PROCESSES {
            processes.pop_first();
        }
    }

    pub(super) fn latest(&self, node: NodeId) -> ProposerProgress {
        let all = self.0.lock();
        let latest = all.get(&node).and_then(BTreeMap::last_key_value);
        latest
            .map(|(&incarnation, &last)| ProposerProgress { incarnation, last })
            .unwrap_or_default()
    }

    /// Judges the disk of the process `own` by the last batch of its node that another member has
    /// applied.
    pub(super) fn judge(
        &self,
        node: NodeId,
        own: Incarnation,
        theirs: ProposerProgress,
    ) -> Verdict {
        let ProposerProgress { incarnation, last } = theirs;
        let known = self.0.lock().get(&node).cloned().unwrap_or_default();
        let is_applied = known.get(&incarnation).copied().unwrap_or_default() >= last;
        let is_before_history = known
            .keys()
            .next()
            .is_some_and(|first| incarnation < *first);
        if is_forgotten(incarnation, own) {
            Verdict::RolledBack
        } else if incarnation == own || is_applied || is_before_history {
            Verdict::Fits
        } else if known.keys().any(|later| *later > incarnation) {
            Verdict::RolledBack
        } else {
            Verdict::Undecided
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_that_this_log_has_passed_over_is_a_rollback() {
        let batch = |starts: u128, last| ProposerProgress {
            incarnation: starts << 64,
            last,
        };
        let history = History::default();
        history.note(1, batch(2, 5));
        history.note(1, batch(4, 5));
        let judge = |(starts, last)| history.judge(1, 6 << 64, batch(starts, last));
        for fitting in [(0, 0), (1, 9), (2, 5), (4, 1), (6, 1)] {
            assert_eq!(judge(fitting), Verdict::Fits);
        }
        for lost in [(2, 6), (3, 1), (7, 1)] {
            assert_eq!(judge(lost), Verdict::RolledBack);
        }
        assert_eq!(judge((4, 6)), Verdict::Undecided);
    }

    #[test]
    fn another_process_with_the_same_count_of_starts_is_a_rollback() {
        let process = |(starts, random): (u128, u128)| starts << 64 | random;
        let others = [(1, 9), (2, 5), (2, 1), (2, 9), (3, 1)].map(process);
        let found = others.map(|other| is_forgotten(other, process((2, 5))));
        assert_eq!(found, [false, false, true, true, true]);
    }
}
