//! Reseals a member's on-disk data so that old cluster keys can be retired.

use super::machine::Raft;
use crate::context::ReplicaContext;
use evergate_state::{KeyId, State, Topic};
use evergate_store::keys_in_use::ResealStep;
use openraft::async_runtime::WatchReceiver as _;
use std::{sync::Arc, time::Duration};
use tokio::time::{self, MissedTickBehavior};

/// Interval between steps, and least time between two checks. A key rotation takes minutes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The keys needed to open everything on this member's disk.
pub(super) fn needed(raft: &Raft, shared: &ReplicaContext) -> Vec<KeyId> {
    let purged = raft.metrics().borrow_watched().purged.map(|id| id.index);
    shared.keys_in_use.needed(purged)
}

/// Once the cluster agrees on a new key, reseals the disk as soon as possible by taking a snapshot
/// and purging the log before it.
pub(super) async fn reseal(raft: Raft, shared: Arc<ReplicaContext>) {
    let mut look = time::interval(POLL_INTERVAL);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut applied = shared.follow(Topic::Entries);
    let mut is_done = false;
    loop {
        if std::mem::take(&mut is_done) {
            if applied.changed().await.is_err() {
                return;
            }
            // A snapshot that is being installed records its key meanwhile.
            look.reset();
        }
        look.tick().await;
        // Called for its side effect: purged entries are forgotten.
        needed(&raft, &shared);
        let Some(key) = shared.read(State::sealing_key) else {
            is_done = true;
            continue;
        };
        let snapshot = raft.metrics().borrow_watched().snapshot.map(|id| id.index);
        let done = match shared.keys_in_use.next(key, snapshot) {
            ResealStep::Nothing => {
                is_done = true;
                Ok(())
            }
            ResealStep::Snapshot => raft.trigger().snapshot().await,
            ResealStep::Purge(last) => raft.trigger().purge_log(last).await,
        };
        if done.is_err() {
            return;
        }
    }
}
