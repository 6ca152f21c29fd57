//! Background tasks that keep elections possible and fast, and probe the paths to other members.

use super::{
    Cluster,
    bootstrap::key_check,
    copy_guard::CopyGuard,
    generation_guard::GenerationGuard,
    lease_heartbeat,
    member_list::{KnownMembers, MemberList},
    pacing,
    transport::{MemberClients, decode},
    types::{NodeId, RaftNode},
};
use crate::context::ReplicaContext;
use bytes::Bytes;
use evergate_catalog::log;
use evergate_model::MemberKey;
use evergate_proto::cluster::HelloRequest;
use evergate_store::KeyRing;
use evergate_tasks::Task;
use futures::future::{join, join_all};
use openraft::async_runtime::WatchReceiver as _;
use std::{sync::Arc, time::Duration};
use tokio::{
    task::JoinSet,
    time::{self, MissedTickBehavior},
};

/// Interval between greetings, and so between reconnection attempts.
const WARM: Duration = Duration::from_secs(1);

/// Rounds of greetings that use only one connection on each path, while no connection fails.
const LIGHT_ROUNDS: u32 = 30;

/// Rounds of greetings after which a key of this member that is not listed is reported.
const UNLISTED_ROUNDS: u32 = 5;

/// The failure message of a removed member.
const REMOVED_TEXT: &str = "this member was removed from the cluster: to rejoin, it needs a new token and an empty state_dir";

/// Spawns the tasks that run for the member's lifetime.
pub(super) fn spawn(
    tasks: &mut JoinSet<()>,
    cluster: &Cluster,
    ring: KeyRing,
    known: KnownMembers,
    shared: Arc<ReplicaContext>,
    (generation_guard, copy_guard): (GenerationGuard, Arc<CopyGuard>),
) {
    Task::essential("pacing").spawn_in(tasks, pacing::run(cluster.clone()));
    // A member that is alone has no other member to connect to.
    let Some(peers) = cluster.0.peers.clone() else {
        return;
    };
    lease_heartbeat::spawn(tasks, cluster, &peers);
    let keeper = LinkWarmer {
        cluster: cluster.clone(),
        peers,
        ring,
        known,
        shared,
        generation_guard,
        copy_guard,
    };
    Task::essential("elections").spawn_in(tasks, keeper.run());
}

/// Keeps connections to all other members open, so that elections need no handshakes, and learns
/// the member list from them.
struct LinkWarmer {
    cluster: Cluster,
    peers: MemberClients,
    ring: KeyRing,
    known: KnownMembers,
    shared: Arc<ReplicaContext>,
    generation_guard: GenerationGuard,
    copy_guard: Arc<CopyGuard>,
}

impl LinkWarmer {
    async fn run(self) {
        let mut again = time::interval(WARM);
        again.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut light_rounds = 0_u32;
        let mut unlisted_rounds = 0;
        loop {
            again.tick().await;
            let own = self.cluster.id();
            let (ids, others, own_node): (Vec<NodeId>, Vec<RaftNode>, _) = {
                let metrics = self.cluster.0.raft.server_metrics();
                let metrics = metrics.borrow_watched();
                let nodes = metrics.membership_config.nodes();
                let others = nodes.filter(|(id, _)| **id != own);
                let (ids, others) = others.map(|(id, node)| (*id, node.clone())).unzip();
                (
                    ids,
                    others,
                    metrics.membership_config.get_node(&own).cloned(),
                )
            };
            if let Some(node) = &own_node {
                self.report_own_keys(node, &mut unlisted_rounds);
            }
            if own_node.is_none() && self.shared.read(|s| s.dismissed(own).is_some()) {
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
            let opens_all = light_rounds == 0;
            let nodes = || ids.iter().copied().zip(&others);
            let calls = nodes().map(|node| self.peers.warm(node, &request, opens_all));
            let confirming = self.copy_guard.confirm(&others, &self.peers);
            let (answers, ()) = join(join_all(calls), confirming).await;
            light_rounds = light_rounds.checked_sub(1).unwrap_or(LIGHT_ROUNDS);
            if self.peers.take_dialled() || answers.iter().any(Result::is_err) {
                light_rounds = 0;
                if !opens_all {
                    again.reset_immediately();
                }
            }
            for (node, answer) in nodes().zip(answers) {
                match answer {
                    Ok(reply) => {
                        if let Ok(member_list) = decode::<MemberList>(&reply.members) {
                            self.known.update(member_list);
                        }
                        self.cluster
                            .note_keys(node, decode(&reply.keys).unwrap_or_default());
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
            let addresses = others.iter().map(|node| node.address.as_str());
            self.peers
                .lease_heartbeats()
                .measurements()
                .survey(addresses);
            self.extend_vote_holds().await;
        }
    }

    /// Notes the keys that this member wants listed, and says once if its latest key stays
    /// unlisted.
    fn report_own_keys(&self, node: &RaftNode, unlisted_rounds: &mut u32) {
        let keys = self.peers.own_keys(&node.name);
        let is_listed = |key: &MemberKey| self.known.admits(&node.name, *key);
        *unlisted_rounds = match keys.iter().all(is_listed) {
            true => 0,
            false => unlisted_rounds.saturating_add(1),
        };
        match keys[..] {
            _ if *unlisted_rounds != UNLISTED_ROUNDS => {}
            [key] => log!(
                MemberKeyUnlisted,
                key = %key.digest,
                "the cluster lists another key for this member, and refuses it: put the former key and certificate back, and replace them while the member runs; or remove the member, and add it again"
            ),
            _ => log!(
                MemberKeyUnlisted,
                "the cluster has not listed this member's new key yet, so the former key stays in use: listing a key needs a majority"
            ),
        }
        self.cluster.note_keys((self.cluster.id(), node), keys);
    }

    /// Allows vote holds that are long enough for the most distant member. The next process must
    /// wait for the vote holds to end, so their duration is stored first.
    async fn extend_vote_holds(&self) {
        let lease_heartbeats = self.peers.lease_heartbeats();
        let timing = self.cluster.timing();
        let needed = timing.extension(self.cluster.measured().round_trip);
        let stored = *lease_heartbeats.stored_extension();
        let log = &self.cluster.0.log;
        // A log that cannot be written ends this member.
        if needed > stored
            && log
                .set_vote_hold(timing.election_max + needed)
                .await
                .is_ok()
        {
            *lease_heartbeats.stored_extension() = needed;
        }
    }

    /// Handles this member's removal, as reported by another member or the log.
    fn removed(&self) {
        log!(
            Removed,
            "this member was removed from the cluster and serves nothing: to rejoin, it needs a new token and an empty state_dir"
        );
        self.shared.failed.exclude(REMOVED_TEXT);
    }
}
