//! The recognition of a disk that was put back to an earlier state, as by a snapshot of a virtual
//! machine.
//!
//! Such a node has forgotten entries that it acknowledged, and perhaps votes. It shows when the
//! leader refers to one of those entries, or when the log names a later process of the node than
//! this one. The member then gives its node ID up and ends. Its next process is readmitted like one
//! that has lost its disk.

use super::log::LogStore;
use crate::replica::FailureSignal;

const ROLLED_BACK: &str = "the state of this member is older than it has been: its disk was restored from a copy. It rejoins as a new node at its next start";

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
