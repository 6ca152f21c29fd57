//! The times at which this member starts an election.
//!
//! Raft's own timeouts are fixed when it starts, so they are set too long to matter. A voter
//! becomes a candidate when its vote hold has expired: first in the turns that the leader gave its
//! successors, then at random times. Both kinds of timer follow the measured round trips and disk
//! writes, and no member disrupts an election that may still succeed
//! ([`LeaseHeartbeats::is_electing`]).

use super::{
    Cluster,
    bootstrap::random,
    leader_view::LeaderView,
    lease_heartbeat::{LeaseHeartbeat, LeaseHeartbeats},
    machine::Raft,
    meta::vote_parts,
    types::{TypeConfig, is_arbiter},
};
use openraft::{async_runtime::WatchReceiver as _, errors::Fatal, raft::TransferLeaderRequest};
use std::time::{Duration, Instant};
use tokio::time;

/// Turns that each successor gets.
const TURNS: u32 = 2;

/// Maximum number of pre-votes in one turn. The first may come before the others' vote holds have
/// ended.
const TRIES: u32 = 6;

/// The longest random pause between two attempts.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// Starts an election whenever no heartbeat from a leader arrives.
pub(super) async fn run(cluster: Cluster, lease_heartbeats: LeaseHeartbeats) {
    if is_arbiter(cluster.id()) {
        return when_needed(&cluster, &lease_heartbeats).await;
    }
    let mut last = lease_heartbeats.last();
    loop {
        let answered = *last.borrow_and_update();
        let standing = async {
            if let Some((lease_heartbeat, free)) = answered {
                in_turn(&cluster, &lease_heartbeats, lease_heartbeat, free).await?;
            }
            at_random(&cluster, &lease_heartbeats).await
        };
        tokio::select! {
            biased;
            changed = last.changed() => if changed.is_err() { return },
            // A failure of Raft is reported where it is observed.
            _ = standing => return,
        }
    }
}

/// Starts an election only after refusing a candidate, which may need this arbiter's entries.
async fn when_needed(cluster: &Cluster, lease_heartbeats: &LeaseHeartbeats) {
    loop {
        lease_heartbeats.outdated_candidate().notified().await;
        if stand(&cluster.0.raft).await.is_err() {
            return;
        }
        time::sleep(turn(cluster)).await;
    }
}

/// The time for one member's pre-votes.
fn turn(cluster: &Cluster) -> Duration {
    cluster.timing().election_min / 2 + cluster.measured().round_trip * 2
}

/// Asks for pre-votes in this member's turns, until some election has begun.
async fn in_turn(
    cluster: &Cluster,
    lease_heartbeats: &LeaseHeartbeats,
    lease_heartbeat: LeaseHeartbeat,
    free: Instant,
) -> Result<(), Fatal<TypeConfig>> {
    let (term, ..) = vote_parts(&lease_heartbeat.vote);
    time::sleep_until(free.into()).await;
    let turn = turn(cluster);
    for round in 0..TURNS {
        let before =
            round * u32::from(lease_heartbeat.successors) + u32::from(lease_heartbeat.rank);
        let begin = time::Instant::from_std(free + turn * before);
        time::sleep_until(begin).await;
        lease_heartbeats.take_backing();
        for tried in 1..=TRIES {
            if lease_heartbeats.vote_hold().is_past(term) {
                return Ok(());
            }
            stand(&cluster.0.raft).await?;
            time::sleep_until(begin + turn * tried / TRIES).await;
            // Another pre-vote would queue behind the election that is beginning, and disrupt it.
            if lease_heartbeats.take_backing() || begin.elapsed() >= turn {
                break;
            }
        }
    }
    Ok(())
}

/// Asks for pre-votes after random pauses, whenever this member is a voter and not the leader.
async fn at_random(
    cluster: &Cluster,
    lease_heartbeats: &LeaseHeartbeats,
) -> Result<(), Fatal<TypeConfig>> {
    let mut leader_view = cluster.0.leader_view.clone();
    let may_stand = |leader_view: &LeaderView| {
        leader_view.leading.is_none()
            && leader_view
                .membership
                .voter_ids()
                .any(|id| id == cluster.id())
    };
    while leader_view.wait_for(may_stand).await.is_ok() {
        let share = u32::try_from(random().unwrap_or_default() % 1000).unwrap_or_default();
        let spread = lease_heartbeats.election_time().min(LONGEST_PAUSE) * share / 1000;
        time::sleep(cluster.timing().election_min / 2 + spread).await;
        if !lease_heartbeats.is_bound() {
            stand(&cluster.0.raft).await?;
        }
    }
    Ok(())
}

/// Asks for pre-votes, unless this member is the leader.
async fn stand(raft: &Raft) -> Result<(), Fatal<TypeConfig>> {
    release(raft).await?;
    raft.trigger().elect(true).await
}

/// Ends the promise that Raft itself has made to another leader. Only vote holds count.
pub(super) async fn release(raft: &Raft) -> Result<(), Fatal<TypeConfig>> {
    let (own, vote) = {
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        (metrics.id, metrics.vote)
    };
    let (_, leader, is_elected) = vote_parts(&vote);
    if is_elected && leader != own {
        // A leadership transfer to another node has no other effect, and takes effect only if the
        // vote has not changed.
        let transfer = TransferLeaderRequest::new(vote, leader, None);
        let _ = raft.handle_transfer_leader(transfer).await?;
    }
    Ok(())
}
