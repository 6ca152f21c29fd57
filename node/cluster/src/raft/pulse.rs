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
    Cluster, ElectionTiming,
    meta::vote_parts,
    office::Office,
    transport::MemberClients,
    types::{NodeId, Raft, RaftNode, Vote},
};
use evergate_ownership::{Pledge, Rivals};
use futures::future::{join, join_all, pending};
use openraft::Instant as _;
use serde::{Deserialize, Serialize};
use std::{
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
use tonic::Status;

/// Time without a quorum in Raft itself after which a leader sends no pulses: they must not keep a
/// leader in office that can commit nothing.
const STALLED: Duration = Duration::from_secs(5);

/// Time for an answer, after which the stream is opened anew; at least `election_max`.
const ANSWER: Duration = Duration::from_millis(500);

/// Turns that each successor gets. After them, Raft's random time-outs are left.
const TURNS: u32 = 2;

/// Pre-votes in one turn at most. The first may come before Raft's own lease has ended.
const TRIES: u32 = 6;

/// A leader's message to one voter.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Pulse {
    vote: Vote,
    /// The receiver's place among the successors, from 0, and how many there are.
    rank: u8,
    successors: u8,
}

/// A member's part in pulses, as leader and as voter. Clones share it.
#[derive(Clone)]
pub(crate) struct Pulses(Arc<PulseState>);

struct PulseState {
    runtime: Handle,
    pledge: Mutex<Pledge>,
    rivals: Mutex<Rivals>,
    /// The last pulse that was answered, and when its pledge ends.
    last: watch::Sender<Option<(Pulse, Instant)>>,
    /// Whether another member has granted a pre-vote in this turn.
    backed: AtomicBool,
    /// The first term in which this member may send pulses.
    from_term: AtomicU64,
}

impl Pulses {
    /// `runtime` is the one for leases, and `term` that of the stored vote.
    pub(crate) fn new(runtime: Handle, timing: ElectionTiming, term: u64) -> Self {
        Self(Arc::new(PulseState {
            runtime,
            pledge: Mutex::new(Pledge::new(timing.election_max, term)),
            rivals: Mutex::new(Rivals::new(timing.election_min / 2)),
            last: watch::Sender::new(None),
            backed: AtomicBool::new(false),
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

    pub(crate) fn rivals(&self) -> MutexGuard<'_, Rivals> {
        self.0.rivals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether this member has pledged not to vote now.
    pub(crate) fn is_bound(&self) -> bool {
        self.pledge().binds(Instant::now())
    }

    /// Takes a leader's pulse, and returns for how long this member has pledged, if it has.
    pub(crate) fn answer(&self, pulse: Pulse) -> Option<Duration> {
        let (term, ..) = vote_parts(&pulse.vote);
        let until = self.pledge().give(term, Instant::now())?;
        self.0.last.send_replace(Some((pulse, until)));
        Some(self.pledge().lasts())
    }

    /// Lets a request for a vote in this term through to Raft, unless this member is bound. A
    /// leader that transfers its office has stopped relying on pledges.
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

    /// Ends the pulses of this term, so that the others can elect a leader if a transfer fails.
    pub(super) fn resign(&self, term: u64) {
        self.0.from_term.fetch_max(term + 1, Ordering::Relaxed);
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
    let mut watched = cluster.0.office.clone();
    loop {
        let office = watched.borrow_and_update().clone();
        let sending = async {
            if let Some(vote) = office.leading {
                Term::new(&cluster, &peers, office, vote).send().await;
            }
            pending::<()>().await;
        };
        tokio::select! {
            biased;
            changed = watched.changed() => if changed.is_err() { return },
            () = sending => {}
        }
    }
}

/// A leader's term, or the part of it in which the members stay the same.
struct Term<'a> {
    cluster: &'a Cluster,
    peers: &'a MemberClients,
    office: Office,
    vote: Vote,
    began: Instant,
    /// The other voters.
    voters: Vec<(NodeId, RaftNode)>,
    /// Whether Raft itself has had no quorum for [`STALLED`].
    stalled: AtomicBool,
}

impl<'a> Term<'a> {
    fn new(cluster: &'a Cluster, peers: &'a MemberClients, office: Office, vote: Vote) -> Self {
        let others = office
            .membership
            .voter_ids()
            .filter(|id| *id != cluster.id());
        let voters = others.filter_map(|id| Some((id, office.membership.get_node(&id)?.clone())));
        Self {
            voters: voters.collect(),
            cluster,
            peers,
            office,
            vote,
            began: Instant::now(),
            stalled: AtomicBool::new(false),
        }
    }

    /// Sends until it is dropped.
    async fn send(&self) {
        let each = self.voters.iter().map(|(id, node)| async move {
            loop {
                if let Err(status) = self.stream_to(*id, node).await {
                    tracing::debug!(member = node.name, %status, "no pulses");
                }
                // Each stream to a dead member is an attempt to connect.
                time::sleep(self.cluster.timing().election_max).await;
            }
        });
        join(join_all(each), self.watch_raft()).await;
    }

    async fn stream_to(&self, id: NodeId, node: &RaftNode) -> Result<(), Status> {
        let timing = self.cluster.timing();
        let deadline = ANSWER.max(timing.election_max);
        let mut stream = self.peers.open_pulses(id, node, deadline).await?;
        let mut beat = every(timing.heartbeat);
        loop {
            beat.tick().await;
            let sent = Instant::now();
            if self.is_worth_keeping(sent)
                && let Some(lasts) = stream.send(&self.pulse_for(id, sent)).await?
            {
                self.peers.pledged(id, &self.vote, sent, lasts);
                let period = timing.pulse_interval(lasts);
                if period != beat.period() {
                    beat = every(period);
                }
            }
        }
    }

    async fn watch_raft(&self) {
        let limit = STALLED.max(self.cluster.timing().election_max * 10);
        loop {
            time::sleep(STALLED / 5).await;
            let leader = self.cluster.0.raft.as_leader().ok();
            let acked = leader.and_then(|leader| leader.last_quorum_acked());
            let silence = acked.map_or_else(|| self.began.elapsed(), |at| at.elapsed());
            self.stalled.store(silence > limit, Ordering::Relaxed);
        }
    }

    /// Whether to ask for pledges. Without a quorum, they would only keep a minority from helping
    /// to elect a better leader; Raft's heartbeats then find out when a quorum is back.
    fn is_worth_keeping(&self, now: Instant) -> bool {
        let acked = self
            .cluster
            .answers(&self.office, now)
            .max(Some(self.began));
        let from_term = self.peers.pulses().0.from_term.load(Ordering::Relaxed);
        self.is_recent(acked, now)
            && vote_parts(&self.vote).0 >= from_term
            && !self.stalled.load(Ordering::Relaxed)
    }

    fn is_recent(&self, time: Option<Instant>, now: Instant) -> bool {
        let patience = self.cluster.timing().election_max * 4;
        time.is_some_and(|time| now < time + patience)
    }

    /// Voters that answer rank first. Their order is otherwise fixed: voters that have missed
    /// different pulses must not take the same turn.
    fn pulse_for(&self, voter: NodeId, now: Instant) -> Pulse {
        let place = |id: NodeId| (!self.is_recent(self.peers.acks().latest(id), now), id);
        let own = place(voter);
        let before = self.voters.iter().filter(|(id, _)| place(*id) < own);
        let small = |count: usize| u8::try_from(count).unwrap_or(u8::MAX);
        Pulse {
            vote: self.vote,
            rank: small(before.count()),
            successors: small(self.voters.len()),
        }
    }
}

fn every(period: Duration) -> time::Interval {
    let mut interval = time::interval(period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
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
