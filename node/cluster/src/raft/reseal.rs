//! Reseals a member's on-disk data so that old cluster keys can be retired.

use super::types::Raft;
use crate::replica::Shared;
use evergate_state::{KeyId, State};
use evergate_store::sealed::Next;
use openraft::async_runtime::WatchReceiver as _;
use std::{sync::Arc, time::Duration};
use tokio::time::{self, MissedTickBehavior};

/// Polling interval. A key rotation takes minutes.
const LOOK: Duration = Duration::from_secs(1);

/// The keys needed to open everything on this member's disk.
pub(super) fn needed(raft: &Raft, shared: &Shared) -> Vec<KeyId> {
    let purged = raft.metrics().borrow_watched().purged.map(|id| id.index);
    shared.sealed.needed(purged)
}

/// Once the cluster agrees on a new key, reseals the disk as soon as possible by taking a snapshot
/// and purging the log before it.
pub(super) async fn reseal(raft: Raft, shared: Arc<Shared>) {
    let mut look = time::interval(LOOK);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        look.tick().await;
        // Called for its side effect: purged entries are forgotten.
        needed(&raft, &shared);
        let Some(key) = shared.read(State::sealing_key) else {
            continue;
        };
        let snapshot = raft.metrics().borrow_watched().snapshot.map(|id| id.index);
        let done = match shared.sealed.next(key, snapshot) {
            Next::Nothing => Ok(()),
            Next::Snapshot => raft.trigger().snapshot().await,
            Next::Purge(last) => raft.trigger().purge_log(last).await,
        };
        if done.is_err() {
            return;
        }
    }
}
