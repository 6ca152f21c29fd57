//! Background tasks that keep elections possible and fast.

use super::{
    Cluster,
    bootstrap::key_check,
    generation_guard::GenerationGuard,
    member_list::{KnownMembers, MemberList},
    pulse::{self, Pulses},
    transport::{MemberClients, decode},
    types::{NodeId, Raft, RaftNode},
};
use crate::replica::ReplicaContext;
use bytes::Bytes;
use evergate_proto::cluster::HelloRequest;
use evergate_store::KeyRing;
use openraft::async_runtime::WatchReceiver as _;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    task::JoinSet,
    time::{self, MissedTickBehavior},
};

/// Interval between reconnection attempts.
const WARM: Duration = Duration::from_secs(1);

/// The failure message of a removed member.
const REMOVED_TEXT: &str = "this member was removed from the cluster: to rejoin, it needs a new token and an empty state_dir";

/// Initial and maximum number of heartbeats without a quorum response after which a leader pauses
/// them. The count doubles each time no other leader is elected, so that pauses do not stall a
/// machine too slow to hold an election.
const UNANSWERED: (u32, u32) = (10, 320);

/// Spawns the tasks that run for the member's lifetime.
pub(super) fn spawn(
    tasks: &mut JoinSet<()>,
    cluster: &Cluster,
    ring: KeyRing,
    known: KnownMembers,
    shared: Arc<ReplicaContext>,
    generation_guard: GenerationGuard,
) {
    // A member that is alone has nobody to talk to.
    let Some(peers) = cluster.0.peers.clone() else {
        return;
    };
    pulse::spawn(tasks, cluster, &peers);
    let (raft, pulses) = (&cluster.0.raft, peers.pulses().clone());
    let keeper = LinkWarmer {
        raft: raft.clone(),
        own: cluster.id(),
        peers,
        ring,
        known,
        shared,
        generation_guard,
    };
    tasks.spawn(keeper.run());
    tasks.spawn(pause_heartbeats_without_quorum(
        raft.clone(),
        cluster.clone(),
        pulses,
    ));
}

/// Keeps connections to all other members open, so that elections need no handshakes, and learns
/// the member list from them.
struct LinkWarmer {
    raft: Raft,
    own: NodeId,
    peers: MemberClients,
    ring: KeyRing,
    known: KnownMembers,
    shared: Arc<ReplicaContext>,
    generation_guard: GenerationGuard,
}

impl LinkWarmer {
    async fn run(self) {
        let mut again = time::interval(WARM);
        again.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            again.tick().await;
            let own = self.own;
            let (others, alone): (Vec<RaftNode>, bool) = {
                let metrics = self.raft.server_metrics();
                let metrics = metrics.borrow_watched();
                let nodes = metrics.membership_config.nodes();
                let others: Vec<RaftNode> = nodes
                    .filter(|(id, _)| **id != own)
                    .map(|(_, node)| node.clone())
                    .collect();
                let there = metrics.membership_config.get_node(&own).is_some();
                (others, !there)
            };
            if alone && self.shared.read(|s| s.dismissed(own).is_some()) {
                // Leave time to respond to the caller that requested the removal.
                time::sleep(WARM * 2).await;
                return self.removed();
            }
            // Rebuilt each time to use the current key.
            let request = HelloRequest {
                key_check: key_check(&self.ring),
                members: Bytes::new(),
                node: own,
                generation: self.generation_guard.own.to_proto(),
            };
            let calls = others.iter().map(|node| self.peers.warm(node, &request));
            for answer in futures::future::join_all(calls).await {
                match answer {
                    Ok(reply) => {
                        if let Ok(member_list) = decode::<MemberList>(&reply.members) {
                            self.known.update(member_list);
                        }
                    }
                    Err(status) if status.is_removal() => {
                        return self.removed();
                    }
                    Err(status) => {
                        if let Some(later) = status.later_generation() {
                            return self.generation_guard.end(later).await;
                        }
                    }
                }
            }
        }
    }

    /// Handles this member's removal, as reported by another member or the log.
    fn removed(&self) {
        tracing::error!(
            event = "removed",
            "this member was removed from the cluster and serves nothing: to rejoin, it needs a new token and an empty state_dir"
        );
        self.shared.failed.set(REMOVED_TEXT);
    }
}

/// Pauses heartbeats when no quorum responds, until followers time out or a response arrives.
/// Otherwise a leader that can send but not receive would prevent the election of a working one.
async fn pause_heartbeats_without_quorum(raft: Raft, cluster: Cluster, pulses: Pulses) {
    let pace = cluster.timing();
    let mut beat = time::interval(pace.heartbeat);
    beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut acked, mut unanswered, mut patience) = (None, 0, UNANSWERED.0);
    loop {
        beat.tick().await;
        // Check for new responses, not their age: after a machine stall they are still waiting to
        // be read.
        let latest = cluster.last_quorum_acked();
        let answered = !raft.is_leader() || alone(&raft) || latest > acked;
        acked = latest;
        if answered {
            (unanswered, patience) = (0, UNANSWERED.0);
            continue;
        }
        unanswered += 1;
        if unanswered < patience {
            continue;
        }
        tracing::info!(
            "this leader has no quorum: it stays silent so that the others can elect a new leader"
        );
        raft.runtime_config().heartbeat(false);
        let longest = pulses.pledge().longest();
        let until = Instant::now() + longest * 3;
        while raft.is_leader() && cluster.last_quorum_acked() <= acked && Instant::now() < until {
            beat.tick().await;
        }
        raft.runtime_config().heartbeat(true);
        (unanswered, patience) = (0, (patience * 2).min(UNANSWERED.1));
    }
}

/// Whether a member is its own majority: nobody has to answer.
fn alone(raft: &Raft) -> bool {
    raft.voter_ids().count() == 1
}
