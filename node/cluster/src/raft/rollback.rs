//! The recognition of a disk that was put back to an earlier state, as by a snapshot of a virtual
//! machine.
//!
//! Such a node has forgotten entries that it acknowledged, and perhaps votes. It shows when the
//! leader refers to one of those entries, or when the log names a process of the node that the disk
//! has not counted. The member then gives its node ID up and ends. Its next process is readmitted
//! like one that has lost its disk.

use super::{log::LogStore, types::Incarnation};
use crate::replica::FailureSignal;

const ROLLED_BACK: &str = "the state of this member is older than it has been: its disk was restored from a copy. It rejoins as a new node at its next start";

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
    tracing::error!(event = "rolled-back", "{ROLLED_BACK}");
    // If this fails, the next process comes to the same conclusion.
    let _ = log.set_node_id(0).await;
    failed.set(ROLLED_BACK);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_process_with_the_same_count_of_starts_is_a_rollback() {
        let process = |(starts, random): (u128, u128)| starts << 64 | random;
        let others = [(1, 9), (2, 5), (2, 1), (2, 9), (3, 1)].map(process);
        let found = others.map(|other| is_forgotten(other, process((2, 5))));
        assert_eq!(found, [false, false, true, true, true]);
    }
}
