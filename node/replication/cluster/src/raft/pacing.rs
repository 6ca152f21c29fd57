//! The times of Raft's own heartbeats, and of its tick.
//!
//! Lease heartbeats show that the members are in contact. Raft's heartbeats add the commit index,
//! later terms, and whether a member's Raft and disk work, which matters little while nothing is
//! written. They are therefore rare while the cluster is idle and all is well. Raft's tick would
//! wake every observer of its metrics twenty times a second, so it runs only while no leader is
//! heard.

use super::{Cluster, config::RAFT_HEARTBEAT, types::NodeId};
use openraft::{Instant as _, async_runtime::WatchReceiver as _};
use std::time::Duration;
use tokio::time::timeout;

/// The interval between Raft's heartbeats in an idle cluster.
pub(super) const IDLE_HEARTBEAT: Duration = Duration::from_secs(1);

/// Sends Raft's heartbeats whenever this member leads, until Raft ends.
pub(super) async fn run(cluster: Cluster) {
    let raft = &cluster.0.raft;
    let mut watched = cluster.0.leader_view.clone();
    let mut progress = None;
    loop {
        let view = watched.borrow_and_update().clone();
        let leads = view.leading.is_some();
        // The only voter elects itself at a tick.
        let follows = view.membership.voter_ids().count() > 1
            && cluster
                .0
                .peers
                .as_ref()
                .is_some_and(|peers| peers.lease_heartbeats().is_bound());
        raft.runtime_config().tick(!leads && !follows);
        if leads && !is_idle(&cluster, &mut progress) && raft.trigger().heartbeat().await.is_err() {
            // A failure of Raft is reported where it is observed.
            return;
        }
        let pause = match leads && !cluster.was_alone() {
            true => RAFT_HEARTBEAT,
            false => IDLE_HEARTBEAT,
        };
        if matches!(timeout(pause, watched.changed()).await, Ok(Err(_))) {
            return;
        }
    }
}

/// The indices of the last entry of the log, and of the last entry that is applied.
type Progress = (Option<u64>, Option<u64>);

/// Whether a heartbeat can be left out: the log is as it was `before`, and every other member has
/// all of it, answers lease heartbeats, and has answered one of Raft's heartbeats recently.
fn is_idle(cluster: &Cluster, before: &mut Option<Progress>) -> bool {
    let metrics = cluster.0.raft.metrics();
    let metrics = metrics.borrow_watched();
    let last = metrics.last_log_index;
    let progress = (last, metrics.last_applied.as_ref().map(|id| id.index));
    let is_current = |id: &NodeId| {
        let matching = metrics.replication.as_ref()?.get(id)?.as_ref()?;
        let acknowledged = metrics.heartbeat.as_ref()?.get(id)?.as_ref()?;
        Some(
            Some(matching.index) == last
                && acknowledged.elapsed() + RAFT_HEARTBEAT / 2 < IDLE_HEARTBEAT
                && lease_silence(cluster, *id)? < RAFT_HEARTBEAT,
        )
    };
    let nodes = metrics.membership_config.nodes();
    let mut others = nodes.filter(|(id, _)| **id != cluster.id());
    before.replace(progress) == Some(progress) && others.all(|(id, _)| is_current(id) == Some(true))
}

/// The age of the last lease heartbeat that a member has answered.
fn lease_silence(cluster: &Cluster, member: NodeId) -> Option<Duration> {
    let lease_heartbeats = cluster.0.peers.as_ref()?.lease_heartbeats();
    Some(lease_heartbeats.answered().latest(member)?.elapsed())
}

/// The time for which a member has been silent, given the age of the last of Raft's messages that
/// it has `acknowledged`. Lease heartbeats count until the next of those is overdue, so a member
/// whose disk hangs still falls silent.
pub(super) fn silence(cluster: &Cluster, member: NodeId, acknowledged: Duration) -> Duration {
    match lease_silence(cluster, member) {
        Some(silence) if acknowledged < IDLE_HEARTBEAT + RAFT_HEARTBEAT => {
            silence.min(acknowledged)
        }
        _ => acknowledged,
    }
}
