//! Elections after the proven death of a leader, without a timeout.
//!
//! A follower promises its leader to help elect no other leader for a while, so that the leader may
//! grant leases meanwhile. A dead leader grants nothing, so each follower that has the fence proof
//! withdraws its own promise. The rest is an ordinary election.

use super::{
    Cluster, DeathHandler, election, is_arbiter,
    types::{NodeId, TypeConfig},
};
use evergate_tasks::Task;
use openraft::errors::Fatal;
use tokio::time::{Instant, sleep};

/// Turns to start an election in each heartbeat interval. A turn must outlast a round trip.
const TURNS: u32 = 4;

impl Cluster {
    /// Sets the handler for fence proofs.
    pub fn on_death(&self, handler: DeathHandler) {
        self.0.services.deaths.set(handler);
    }

    /// Starts an election if this member still follows the leader of this term. The caller must
    /// have proof that the process which was the leader in that term is dead.
    pub fn replace_dead_leader(&self, term: u64) {
        // A failure of Raft is reported where it is observed.
        drop(
            Task::essential("succession")
                .on(&self.0.runtime)
                .spawn(succeed(self.clone(), term)),
        );
    }
}

async fn succeed(cluster: Cluster, term: u64) -> Result<(), Fatal<TypeConfig>> {
    let raft = &cluster.0.raft;
    let current = || raft.with_raft_state(|state| *state.vote_ref());
    let vote = current().await?;
    let dead = vote.leader_id.voted_for;
    if !vote.committed || vote.leader_id.term != term || dead == cluster.id() {
        return Ok(());
    }
    if let Some(peers) = &cluster.0.peers {
        peers.lease_heartbeats().vote_hold().release(term);
    }
    election::release(raft).await?;

    // Voters take turns, so that they are seldom candidates at the same time. A pre-vote costs
    // nothing if this member's log is too short, or the others have no fence proof yet.
    let mut voters: Vec<NodeId> = raft
        .voter_ids()
        .filter(|id| *id != dead && !is_arbiter(*id))
        .collect();
    voters.sort_unstable();
    let timing = cluster.timing();
    let round_trip = cluster.measured().round_trip;
    let end = Instant::now() + timing.election_max + round_trip * 4;
    for voter in voters.into_iter().cycle() {
        if current().await? != vote || Instant::now() >= end {
            break;
        }
        if voter == cluster.id() {
            raft.trigger().elect(true).await?;
        }
        sleep((timing.heartbeat / TURNS).max(round_trip * 2)).await;
    }
    Ok(())
}
