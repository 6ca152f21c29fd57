//! Pulses: heartbeats that wait for no disk, no apply and no busy runtime.
//!
//! Raft answers a heartbeat only when its log is written, on threads that also apply it. The leader
//! therefore sends each voter a pulse as well, from a thread and on a connection that only leases
//! use. A voter that answers [pledges](Pledge) not to vote for `election_max`, so its answer counts
//! towards the leader's quorum lease just as Raft's does.
//!
//! A pulse also ranks its receiver among the leader's successors. When pulses stop, they stand for
//! election in that order: the first without delay, and no two at once.

use super::{
    Cluster, ElectionTiming, MemberStatus,
    meta::vote_parts,
    transport::MemberClients,
    types::{NodeId, Raft, Vote},
};
use evergate_ownership::Pledge;
use futures::{StreamExt, future::pending, stream::FuturesUnordered};
use openraft::{Instant as _, async_runtime::WatchReceiver as _};
use serde::{Deserialize, Serialize};
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{
    runtime::Handle,
    sync::watch,
    task::JoinSet,
    time::{self, MissedTickBehavior},
};

/// Time without a quorum in Raft itself after which a leader sends no pulses: they must not keep a
/// leader in office that can commit nothing.
const STALLED: Duration = Duration::from_secs(5);

/// Unanswered pulses to one member at most. More would only queue behind them.
const IN_FLIGHT: usize = 4;

/// Turns that each successor gets. After them, Raft's random time-outs are left.
const TURNS: u32 = 2;

/// Pre-votes in one turn at most. The first may come before Raft's own lease has ended.
const TRIES: u32 = 6;

/// A leader's message to one voter.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Pulse {
    pub(crate) vote: Vote,
    /// The receiver's place among the successors, from 0, and how many there are.
    rank: u8,
    successors: u8,
}

/// A member's part in pulses, as leader and as voter. Clones share it.
#[derive(Clone)]
pub(crate) struct Pulses(Arc<Shared>);

struct Shared {
    runtime: Handle,
    pledge: Mutex<Pledge>,
    /// The last pulse that was answered, and when its pledge ends.
    last: watch::Sender<Option<(Pulse, Instant)>>,
    /// Whether another member has granted a pre-vote in this turn.
    backed: AtomicBool,
    paused: AtomicBool,
    /// The first term in which this member may send pulses.
    from_term: AtomicU64,
}

impl Pulses {
    /// `runtime` is the one for leases, and `term` that of the stored vote.
    pub(crate) fn new(runtime: Handle, timing: ElectionTiming, term: u64) -> Self {
        Self(Arc::new(Shared {
            runtime,
            pledge: Mutex::new(Pledge::new(timing.election_max, term)),
            last: watch::Sender::new(None),
            backed: AtomicBool::new(false),
            paused: AtomicBool::new(false),
            from_term: AtomicU64::new(0),
        }))
    }

    /// The runtime of pulses and of the connections for leases. It has one thread.
    pub(crate) fn runtime(&self) -> &Handle {
        &self.0.runtime
    }

    pub(crate) fn pledge(&self) -> MutexGuard<'_, Pledge> {
        self.0.pledge.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether this member has pledged not to vote now.
    pub(crate) fn is_bound(&self) -> bool {
        self.pledge().binds(Instant::now())
    }

    /// Takes a leader's pulse, and returns whether this member has pledged.
    pub(crate) fn answer(&self, pulse: Pulse) -> bool {
        let (term, ..) = vote_parts(&pulse.vote);
        let until = self.pledge().give(term, Instant::now());
        if let Some(until) = until {
            self.0.last.send_replace(Some((pulse, until)));
        }
        until.is_some()
    }

    /// Lets a request for a vote in this term through to Raft, unless this member is bound. A leader
    /// that transfers its office has stopped relying on pledges.
    pub(crate) fn ballot(&self, term: u64, is_transfer: bool) -> Option<Ballot> {
        let mut pledge = self.pledge();
        if !is_transfer && pledge.binds(Instant::now()) {
            return None;
        }
        pledge.open_ballot();
        Some(Ballot {
            pulses: self.clone(),
            cast: Some(term),
        })
    }

    /// Notes that another member has granted a pre-vote.
    pub(crate) fn backed(&self) {
        self.0.backed.store(true, Ordering::Relaxed);
    }

    /// Stops or resumes the pulses of a leader.
    pub(super) fn pause(&self, paused: bool) {
        self.0.paused.store(paused, Ordering::Relaxed);
    }

    /// Ends the pulses of this term, so that the others can elect a leader if a transfer fails.
    pub(super) fn resign(&self, term: u64) {
        self.0.from_term.fetch_max(term + 1, Ordering::Relaxed);
    }

    fn may_send(&self, vote: &Vote) -> bool {
        let from_term = self.0.from_term.load(Ordering::Relaxed);
        vote_parts(vote).0 >= from_term && !self.0.paused.load(Ordering::Relaxed)
    }
}

/// A request for a vote that Raft is deciding. It counts as granted unless it is known to be
/// refused.
pub(crate) struct Ballot {
    pulses: Pulses,
    cast: Option<u64>,
}

impl Ballot {
    /// Raft has not voted.
    pub(crate) fn refused(mut self) {
        self.cast = None;
    }
}

impl Drop for Ballot {
    fn drop(&mut self) {
        self.pulses.pledge().close_ballot(self.cast);
    }
}

/// Spawns the tasks of a leader and of a successor.
pub(super) fn spawn(tasks: &mut JoinSet<()>, cluster: &Cluster, peers: &MemberClients) {
    let (pulses, raft) = (peers.pulses(), cluster.0.raft.clone());
    tasks.spawn_on(lead(cluster.clone(), peers.clone()), pulses.runtime());
    let succeeding = succeed(raft, pulses.clone(), cluster.timing());
    tasks.spawn_on(succeeding, pulses.runtime());
}

/// Sends pulses whenever this member leads.
async fn lead(cluster: Cluster, peers: MemberClients) {
    let mut leader = cluster.leader();
    loop {
        let leads = leader.borrow_and_update().as_ref().map(|l| l.id) == Some(cluster.id());
        tokio::select! {
            changed = leader.changed() => if changed.is_err() { return },
            () = send(&cluster, &peers), if leads => {}
        }
    }
}

/// Sends the pulses of one term, until it is dropped.
async fn send(cluster: &Cluster, peers: &MemberClients) {
    let (timing, elected) = (cluster.timing(), Instant::now());
    let mut beat = time::interval(timing.heartbeat);
    beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut calls = FuturesUnordered::new();
    let mut in_flight = BTreeMap::<NodeId, usize>::new();
    loop {
        tokio::select! {
            Some(id) = calls.next() => {
                in_flight.entry(id).and_modify(|count| *count -= 1);
                continue;
            }
            _ = beat.tick() => {}
        }
        let vote = working_vote(cluster, elected);
        let Some(vote) = vote.filter(|vote| peers.pulses().may_send(vote)) else {
            continue;
        };
        let ranked = successors(cluster.members(), cluster.id(), timing);
        let successors = u8::try_from(ranked.len()).unwrap_or(u8::MAX);
        for (rank, member) in (0..successors).zip(ranked) {
            let count = in_flight.entry(member.id).or_default();
            if *count >= IN_FLIGHT {
                continue;
            }
            *count += 1;
            let pulse = Pulse {
                vote,
                rank,
                successors,
            };
            calls.push(async move {
                if peers.pulse(member.id, &member.node(), pulse).await.is_err() {
                    // Each call to a dead member is an attempt to connect.
                    time::sleep(timing.election_max * 2).await;
                }
                member.id
            });
        }
    }
}

/// This member's vote, if it leads and its Raft has not stalled.
fn working_vote(cluster: &Cluster, elected: Instant) -> Option<Vote> {
    let acked = cluster.0.raft.as_leader().ok()?.last_quorum_acked();
    let silence = acked.map_or_else(|| elected.elapsed(), |at| at.elapsed());
    let vote = cluster.0.raft.metrics().borrow_watched().vote;
    let (_, leader, is_elected) = vote_parts(&vote);
    let works = silence < STALLED.max(cluster.timing().election_max * 10);
    (is_elected && leader == cluster.id() && cluster.is_leader() && works).then_some(vote)
}

/// The other voters, those that answer Raft first. Their order is otherwise fixed: voters that have
/// missed different pulses must not take the same turn.
fn successors(
    mut members: Vec<MemberStatus>,
    own: NodeId,
    timing: ElectionTiming,
) -> Vec<MemberStatus> {
    let patience = timing.election_max * 4;
    let answers = |m: &MemberStatus| m.acknowledged.is_some_and(|ago| ago < patience);
    members.retain(|m| m.voter && m.id != own);
    members.sort_by_key(|m| Reverse((answers(m), m.id)));
    members
}

/// Stands for election whenever a pledge runs out.
async fn succeed(raft: Raft, pulses: Pulses, timing: ElectionTiming) {
    let mut last = pulses.0.last.subscribe();
    loop {
        let answered = *last.borrow_and_update();
        let standing = async {
            if let Some((pulse, free)) = answered {
                stand(&raft, &pulses, pulse, free, timing.election_min / 2).await;
            }
            pending::<()>().await;
        };
        tokio::select! {
            biased;
            changed = last.changed() => if changed.is_err() { return },
            () = standing => {}
        }
    }
}

/// Asks for pre-votes in this member's turns, until some election has begun.
async fn stand(raft: &Raft, pulses: &Pulses, pulse: Pulse, free: Instant, turn: Duration) {
    let (term, ..) = vote_parts(&pulse.vote);
    for round in 0..TURNS {
        let before = round * u32::from(pulse.successors) + u32::from(pulse.rank);
        let begin = time::Instant::from_std(free + turn * before);
        time::sleep_until(begin).await;
        pulses.0.backed.store(false, Ordering::Relaxed);
        for tried in 1..=TRIES {
            if pulses.pledge().is_past(term) || raft.trigger().elect(true).await.is_err() {
                return;
            }
            time::sleep_until(begin + turn * tried / TRIES).await;
            // Another pre-vote would queue behind the election that is beginning, and upset it.
            if pulses.0.backed.load(Ordering::Relaxed) || begin.elapsed() >= turn {
                break;
            }
        }
    }
}
