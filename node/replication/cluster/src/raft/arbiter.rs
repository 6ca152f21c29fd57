//! Arbiters: voters that store the sealed log, and have no key to open it.
//!
//! An arbiter applies only changes of the membership. It cannot make a snapshot, so the leader
//! sends its own. An arbiter leads only to pass on entries that a candidate lacks.

use super::{
    Cluster, MemberStatus,
    config::RAFT_PATIENCE,
    leader_view::LeaderView,
    machine::{Raft, SnapshotManager},
    transport::Network,
    types::{NodeId, Snapshot, Vote, is_arbiter},
};
use evergate_catalog::log;
use evergate_tasks::Task;
use openraft::{
    RaftNetworkFactory, RaftNetworkV2, async_runtime::WatchReceiver as _, network::RPCOption,
};
use std::{collections::BTreeMap, future::pending, io, sync::Arc, time::Duration};
use tokio::time::sleep;
use tracing::debug;

/// Pause after a snapshot that an arbiter has not accepted.
const SEND_AGAIN: Duration = Duration::from_secs(5);

/// On an arbiter: whenever it leads, transfers the leadership to the first member that has all
/// entries.
pub(super) async fn hand_over(cluster: Cluster) {
    let mut leader_view = cluster.0.leader_view.clone();
    let mut metrics = cluster.0.raft.metrics();
    while leader_view.wait_for(|o| o.leading.is_some()).await.is_ok() {
        if let Some(next) = cluster.next_leader().filter(|m| m.lag == Some(0)) {
            log!(
                SteppingDown,
                member = next.name,
                "{:?} has caught up with this arbiter; transferring leadership to that member",
                next.name
            );
            if let Err(error) = cluster.transfer_leader(&next.name).await {
                debug!(%error, "leadership transfer failed");
            }
        }
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

/// On an arbiter: replaces the entries that a leader's snapshot covers. Raft itself ignores a
/// snapshot of entries that it has.
pub(super) async fn compact(
    raft: &Raft,
    store: Arc<SnapshotManager>,
    snapshot: Snapshot,
) -> io::Result<()> {
    let last = snapshot.meta.last_log_id.map(|id| id.index);
    let wait = raft.wait(Some(RAFT_PATIENCE));
    let applied = wait.applied_index_at_least(last, "a snapshot's entries");
    applied.await.map_err(io::Error::other)?;
    Task::contained("arbiter-snapshot")
        .spawn_blocking(move || store.keep_sealed(&snapshot))
        .await??;
    raft.trigger().snapshot().await.map_err(io::Error::other)
}

/// On any other member: sends each new snapshot to the arbiters, whenever this member leads.
pub(super) async fn supply_snapshots(cluster: Cluster) {
    let mut leader_view = cluster.0.leader_view.clone();
    let mut metrics = cluster.0.raft.metrics();
    let supplies = |leader_view: &LeaderView| {
        leader_view.leading.is_some()
            && leader_view
                .membership
                .nodes()
                .any(|(id, _)| is_arbiter(*id))
    };
    // The last index of the snapshot that each arbiter has accepted.
    let mut taken: BTreeMap<NodeId, u64> = BTreeMap::new();
    while let Ok(Some(vote)) = leader_view.wait_for(supplies).await.map(|o| o.leading) {
        let latest = metrics.borrow_watched().snapshot.map(|id| id.index);
        let members = cluster.members();
        taken.retain(|id, _| members.iter().any(|m| m.id == *id));
        // Raft itself replicates to an arbiter that lacks some of the snapshot's entries.
        let is_due = |m: &&MemberStatus| {
            m.is_arbiter()
                && m.answers()
                && taken.get(&m.id).copied() < latest
                && m.next_index > latest
        };
        if let Some((arbiter, latest)) = members.iter().find(is_due).zip(latest) {
            match send_snapshot(&cluster, vote, arbiter).await {
                Some(()) => drop(taken.insert(arbiter.id, latest)),
                None => sleep(SEND_AGAIN).await,
            }
        }
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

/// Returns `None` if the arbiter has not accepted the snapshot. The connection logs the reason.
async fn send_snapshot(cluster: &Cluster, vote: Vote, arbiter: &MemberStatus) -> Option<()> {
    let snapshot = cluster.0.raft.get_snapshot().await.ok()??;
    // A snapshot from a later term must not be sent under this vote.
    LeaderView::of(&cluster.0.raft)
        .leading
        .filter(|now| *now == vote)?;
    let mut network = Network(cluster.0.peers.clone());
    let mut link = network
        .new_snapshot_client(arbiter.id, &arbiter.node())
        .await;
    let sent = link.full_snapshot(vote, snapshot, pending(), RPCOption::new(RAFT_PATIENCE));
    (sent.await.ok()?.vote == vote).then_some(())
}
