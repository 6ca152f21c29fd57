//! Lease heartbeats, which wait for no disk, no apply and no busy runtime.
//!
//! Raft answers a heartbeat only when its log is written, on threads that also apply it. The leader
//! therefore sends each voter a lease heartbeat as well, from a thread and on a connection that
//! only leases use. A voter that answers [agrees](VoteHold) not to vote for `election_max`, or
//! longer if the leader is far away. The leader's quorum lease depends on those vote holds alone.
//! Lease heartbeats take every path to a voter at once, so the loss of one path costs no time.
//!
//! A lease heartbeat also ranks its receiver among the leader's successors. When lease heartbeats
//! stop, the successors start an [election](super::election) in that order: the first without
//! delay, and no two at once.

use super::{
    Cluster,
    config::RAFT_HEARTBEAT,
    election,
    leader_view::LeaderView,
    measurements::Measurements,
    meta::vote_parts,
    pacing::IDLE_HEARTBEAT,
    renewals::Attachment,
    transport::MemberClients,
    types::{NodeId, RaftNode, Vote},
};
use evergate_catalog::log;
use evergate_model::wire::Added;
use evergate_ownership::{
    Acks, Candidacy, ElectionBackoff, PreVoteTieBreak, Promise, Promises, VOTE_HOLDS_PER_PROMISE,
    VoteHold, election::ElectionTiming, paths::split,
};
use evergate_sync::{Mutex, MutexGuard};
use evergate_tasks::Task;
use futures::future::{join, join_all, pending};
use openraft::{Instant as _, async_runtime::WatchReceiver as _};
use serde::{Deserialize, Serialize};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{
    runtime::Handle,
    sync::{Notify, watch},
    task::JoinSet,
    time::{self, MissedTickBehavior},
};
use tonic::Status;

evergate_catalog::limits! {
    /// Time without a Raft quorum, or without a commit while entries wait, after which a leader
    /// stops its lease heartbeats. Heartbeats must not preserve a leader that can commit nothing;
    /// the time is at least ten times `election_max`.
    const STALLED: Duration = Duration::from_secs(5);

    /// Timeout for the answer to a lease heartbeat. After that the stream is opened again; the
    /// timeout is at least `election_max`.
    const ANSWER: Duration = Duration::from_millis(500);
}

/// A leader's message to one voter.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct LeaseHeartbeat {
    pub(super) vote: Vote,
    /// The receiver's place among the successors, from 0, and how many there are.
    pub(super) rank: u8,
    pub(super) successors: u8,
}

/// A voter's answer to a lease heartbeat.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LeaseHeartbeatAnswer {
    /// The duration of the voter's vote hold.
    pub(super) lasts: Duration,
    /// The remaining time of the voter's [promises](super::promises), by the owners' names.
    pub(super) promises: Vec<(String, Duration)>,
}

/// A member's part in lease heartbeats, as leader and as voter. Clones share it.
#[derive(Clone)]
pub(crate) struct LeaseHeartbeats(Arc<LeaseHeartbeatState>);

struct LeaseHeartbeatState {
    runtime: Handle,
    timing: ElectionTiming,
    measurements: Measurements,
    vote_hold: Mutex<VoteHold>,
    promises: Mutex<Promises>,
    /// The longest extension of a vote hold that the next process would wait for after a restart.
    stored_extension: Mutex<Duration>,
    backoff: Mutex<ElectionBackoff>,
    tie_break: Mutex<PreVoteTieBreak>,
    /// The last lease heartbeat that was answered, and when its vote hold ends.
    last: watch::Sender<Option<(LeaseHeartbeat, Instant)>>,
    /// The last of this member's lease heartbeats that each voter has answered.
    answered: Acks<Vote>,
    /// Whether another member has granted a pre-vote in this turn.
    backed: AtomicBool,
    outdated_candidate: Notify,
    refused_candidate: Notify,
    /// The term whose lease heartbeats get no vote hold, and until when.
    withheld: Mutex<Option<(u64, Instant)>>,
    /// The first term in which this member may send lease heartbeats.
    from_term: AtomicU64,
}

impl LeaseHeartbeats {
    /// `runtime` is the runtime for leases, and `term` is the term of the stored vote.
    pub(crate) fn new(
        runtime: Handle,
        timing: ElectionTiming,
        term: u64,
        measurements: Measurements,
    ) -> Self {
        Self(Arc::new(LeaseHeartbeatState {
            runtime,
            timing,
            measurements,
            stored_extension: Mutex::default(),
            backoff: Mutex::new(ElectionBackoff::new(term)),
            vote_hold: Mutex::new(VoteHold::new(timing.election_max, term)),
            promises: Mutex::new(Promises::new(Instant::now())),
            tie_break: Mutex::default(),
            last: watch::Sender::new(None),
            answered: Acks::default(),
            backed: AtomicBool::new(false),
            outdated_candidate: Notify::new(),
            refused_candidate: Notify::new(),
            withheld: Mutex::default(),
            from_term: AtomicU64::new(0),
        }))
    }

    /// The runtime of lease heartbeats and of the connections for leases. It has one thread.
    pub(crate) fn runtime(&self) -> &Handle {
        &self.0.runtime
    }

    pub(crate) fn vote_hold(&self) -> MutexGuard<'_, VoteHold> {
        self.0.vote_hold.lock()
    }

    pub(super) fn answered(&self) -> &Acks<Vote> {
        &self.0.answered
    }

    pub(super) fn promises(&self) -> MutexGuard<'_, Promises> {
        self.0.promises.lock()
    }

    /// Holds the vote for the leader of `term` from `since` on, and returns the end of the vote
    /// hold. That leader must read the [`Self::promises`] afterwards.
    pub(super) fn give_vote_hold(&self, term: u64, since: Instant) -> Option<Instant> {
        let until = self.vote_hold().give(term, since)?;
        self.promises().vote_held(term, until, Instant::now());
        Some(until)
    }

    /// Makes a promise to a member, for no longer than the next process would wait after a restart.
    pub(crate) fn promise(&self, member: &str) -> Option<Promise> {
        let vote_hold = self.0.timing.election_max + *self.stored_extension();
        self.promises()
            .give(member, vote_hold * VOTE_HOLDS_PER_PROMISE, Instant::now())
    }

    pub(crate) fn tie_break(&self) -> MutexGuard<'_, PreVoteTieBreak> {
        self.0.tie_break.lock()
    }

    /// Notes another member's request for a pre-vote. That member gets the measured time to ask
    /// once more, since the answer may come too late, and then to ask for this member's vote.
    pub(crate) fn note_rival(&self, rival: Candidacy) {
        let measured = self.0.measurements.read();
        let patience = self.0.timing.election_min / 2 + measured.round_trip + measured.commit();
        self.tie_break().note(rival, patience, Instant::now());
    }

    /// Whether this member has agreed not to vote now.
    pub(crate) fn is_bound(&self) -> bool {
        self.vote_hold().binds(Instant::now())
    }

    pub(crate) fn measurements(&self) -> &Measurements {
        &self.0.measurements
    }

    pub(crate) fn backoff(&self) -> MutexGuard<'_, ElectionBackoff> {
        self.0.backoff.lock()
    }

    pub(super) fn stored_extension(&self) -> MutexGuard<'_, Duration> {
        self.0.stored_extension.lock()
    }

    /// The time that an election takes at most, according to the measurements: a vote and the new
    /// leader's first message each need a round trip, and a write at both ends.
    pub(crate) fn election_time(&self) -> Duration {
        self.0.timing.election_min + self.0.measurements.read().commit() * 4
    }

    /// Whether the election for `term`, which is this member's current term, may still succeed.
    pub(crate) fn is_electing(&self, term: u64) -> bool {
        let usual = self.election_time();
        let now = Instant::now();
        let mut backoff = self.backoff();
        backoff.entered(term, now);
        backoff.is_running(usual, now)
    }

    /// Handles a lease heartbeat from the leader at these addresses, and returns the answer if this
    /// member holds its vote.
    pub(crate) fn answer(
        &self,
        lease_heartbeat: LeaseHeartbeat,
        leader: &str,
    ) -> Option<LeaseHeartbeatAnswer> {
        let (term, ..) = vote_parts(&lease_heartbeat.vote);
        let withheld = *self.0.withheld.lock();
        if withheld.is_some_and(|(of, until)| of == term && Instant::now() < until) {
            return None;
        }
        let distance = self.0.measurements.paths().round_trip(leader);
        let extension = self.0.timing.extension(distance);
        let extension = extension.min(*self.stored_extension());
        let until = self.give_vote_hold(term, Instant::now() + extension)?;
        self.backoff().led(term);
        self.0.last.send_replace(Some((lease_heartbeat, until)));
        Some(LeaseHeartbeatAnswer {
            lasts: self.0.timing.election_max + extension,
            promises: self.promises().running(Instant::now()),
        })
    }

    /// Watches the last lease heartbeat that was answered, with the end of its vote hold.
    pub(super) fn last(&self) -> watch::Receiver<Option<(LeaseHeartbeat, Instant)>> {
        self.0.last.subscribe()
    }

    /// Lets a request for a vote in this term through to Raft, unless this member is bound by a
    /// vote hold. A leader that transfers the leadership has stopped relying on vote holds.
    pub(crate) fn ballot(&self, term: u64, is_transfer: bool) -> Option<Ballot> {
        let mut vote_hold = self.vote_hold();
        if !is_transfer && vote_hold.binds(Instant::now()) {
            return None;
        }
        vote_hold.open_ballot();
        Some(Ballot {
            lease_heartbeats: self.clone(),
            cast: Some(term),
        })
    }

    /// Notified when a pre-vote is refused because this member's log or term is later.
    pub(crate) fn outdated_candidate(&self) -> &Notify {
        &self.0.outdated_candidate
    }

    /// Notified when a pre-vote is refused because this member holds its vote.
    pub(crate) fn refused_candidate(&self) -> &Notify {
        &self.0.refused_candidate
    }

    /// Gives the leader of `term` no further vote hold before `until`.
    pub(super) fn withhold(&self, term: u64, until: Instant) {
        *self.0.withheld.lock() = Some((term, until));
    }

    /// Notes that another member has granted a pre-vote.
    pub(crate) fn backed(&self) {
        self.0.backed.store(true, Ordering::Relaxed);
    }

    /// Whether a pre-vote was granted since the last call.
    pub(super) fn take_backing(&self) -> bool {
        self.0.backed.swap(false, Ordering::Relaxed)
    }

    /// Ends the lease heartbeats of this term, so that the others can elect a leader if a transfer
    /// fails.
    pub(super) fn resign(&self, term: u64) {
        self.0.from_term.fetch_max(term + 1, Ordering::Relaxed);
    }
}

/// A request for a vote that Raft is deciding. It counts as granted unless it is known to be
/// refused.
pub(crate) struct Ballot {
    lease_heartbeats: LeaseHeartbeats,
    cast: Option<u64>,
}

impl Ballot {
    /// Records that Raft has not granted the vote.
    pub(crate) fn refused(mut self) {
        self.cast = None;
    }
}

impl Drop for Ballot {
    fn drop(&mut self) {
        self.lease_heartbeats.vote_hold().close_ballot(self.cast);
    }
}

/// Spawns the tasks of a leader and of a successor.
pub(super) fn spawn(tasks: &mut JoinSet<()>, cluster: &Cluster, peers: &MemberClients) {
    let lease_heartbeats = peers.lease_heartbeats();
    Task::essential("lease-heartbeats")
        .on(lease_heartbeats.runtime())
        .spawn_in(tasks, lead(cluster.clone(), peers.clone()));
    let succeeding = election::run(cluster.clone(), lease_heartbeats.clone());
    Task::essential("succession")
        .on(lease_heartbeats.runtime())
        .spawn_in(tasks, succeeding);
}

/// Sends lease heartbeats whenever this member leads.
async fn lead(cluster: Cluster, peers: MemberClients) {
    let mut watched = cluster.0.leader_view.clone();
    loop {
        let leader_view = watched.borrow_and_update().clone();
        let sending = async {
            if let Some(vote) = leader_view.leading {
                Term::new(&cluster, &peers, leader_view, vote).send().await;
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
    leader_view: LeaderView,
    vote: Vote,
    began: Instant,
    /// The other voters.
    voters: Vec<(NodeId, RaftNode)>,
    /// Whether Raft itself has made no progress for [`STALLED`].
    stalled: AtomicBool,
}

impl<'a> Term<'a> {
    fn new(
        cluster: &'a Cluster,
        peers: &'a MemberClients,
        leader_view: LeaderView,
        vote: Vote,
    ) -> Self {
        let others = leader_view
            .membership
            .voter_ids()
            .filter(|id| *id != cluster.id());
        let voters =
            others.filter_map(|id| Some((id, leader_view.membership.get_node(&id)?.clone())));
        Self {
            voters: voters.collect(),
            cluster,
            peers,
            leader_view,
            vote,
            began: Instant::now(),
            stalled: AtomicBool::new(false),
        }
    }

    /// Sends lease heartbeats until the future is dropped.
    async fn send(&self) {
        let paths = self.voters.iter();
        let paths = paths.flat_map(|(id, node)| split(&node.address).map(move |at| (id, node, at)));
        let each = paths.map(|(id, node, address)| async move {
            loop {
                if let Err(status) = self.stream_to(*id, (&node.name, address)).await {
                    tracing::debug!(member = node.name, address, %status, "no lease heartbeats");
                }
                // Each stream to a dead member is an attempt to connect.
                time::sleep(self.cluster.timing().election_max).await;
            }
        });
        let each: Vec<_> = each.collect();
        join(join_all(each), self.watch_raft()).await;
    }

    async fn stream_to(&self, id: NodeId, to: (&str, &str)) -> Result<(), Status> {
        let timing = self.cluster.timing();
        let deadline = ANSWER.max(timing.election_max);
        let mut stream = self.peers.open_lease_heartbeats(id, to, deadline).await?;
        // A member that has just started learns of its leader from Raft. A failure of Raft is
        // reported where it is observed.
        let raft = self.cluster.0.raft.clone();
        let runtime = &self.cluster.0.runtime;
        drop(
            Task::essential("heartbeat")
                .on(runtime)
                .spawn(async move { raft.trigger().heartbeat().await.is_ok() }),
        );
        let mut beat = self.every(timing.heartbeat);
        loop {
            beat.tick().await;
            let sent = Instant::now();
            if !self.is_worth_keeping(sent) {
                continue;
            }
            let lease_heartbeat = self.lease_heartbeat_for(id, sent);
            let offer = Added(Some(Attachment::Offer(beat.period())));
            let (answer, Added(request)) = stream.send(&(lease_heartbeat, offer)).await?;
            let Some(LeaseHeartbeatAnswer { lasts, promises }) = answer else {
                continue;
            };
            self.learn(&promises);
            self.peers.vote_held(id, &self.vote, sent, lasts);
            let lease_heartbeats = self.peers.lease_heartbeats();
            lease_heartbeats.answered().answered(id, &self.vote, sent);
            if self.cluster.quorum_vote_hold().is_some() {
                lease_heartbeats.backoff().led(vote_parts(&self.vote).0);
            }
            let grant = request.and_then(|request| self.cluster.grant_carried(id, to.0, request));
            if grant.is_some() {
                stream.post(&(lease_heartbeat, Added(grant)))?;
            }
            let period = timing.lease_heartbeat_interval(lasts);
            if period != beat.period() {
                beat = self.every(period);
            }
        }
    }

    /// A timer that fires at once, and then together with the timers of the other streams, so that
    /// one wake-up serves all voters.
    fn every(&self, period: Duration) -> time::Interval {
        let mut interval = time::interval_at(time::Instant::from_std(self.began), period);
        interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
        interval
    }

    /// Notes a voter's promises. The voter's vote hold must not count before its promises are
    /// noted.
    fn learn(&self, promises: &[(String, Duration)]) {
        for (member, left) in promises {
            let mut members = self.leader_view.membership.nodes();
            if members.any(|(_, node)| node.name == *member) {
                self.peers
                    .lease_heartbeats()
                    .promises()
                    .learn(member, *left, Instant::now());
            }
        }
    }

    async fn watch_raft(&self) {
        let limit = STALLED.max(self.cluster.timing().election_max * 10);
        let mut awaited = None;
        let mut since = Instant::now();
        loop {
            time::sleep(STALLED / 5).await;
            let leader = self.cluster.0.raft.as_leader().ok();
            let acked = leader.and_then(|leader| leader.last_quorum_acked());
            let silence = acked.map_or_else(|| self.began.elapsed(), |at| at.elapsed());
            // An idle leader leaves heartbeats out.
            let silence = silence.saturating_sub(IDLE_HEARTBEAT - RAFT_HEARTBEAT);
            // Heartbeats may pass where entries do not, as on a path that drops large packets.
            let next = self.awaited_entry();
            if next.is_none() || next != awaited {
                (awaited, since) = (next, Instant::now());
            }
            // A slow disk is no reason to elect another leader, whose disk is likely the same.
            let slowness = self.cluster.measured().usual_write.min(STALLED) * 4;
            // The only voter gets no acknowledgements, and has no possible successor.
            let has_successor = !self.voters.is_empty();
            let is_stalled = has_successor && silence.max(since.elapsed()) > limit + slowness;
            if !self.stalled.swap(is_stalled, Ordering::Relaxed) && is_stalled {
                log!(
                    LeaderStalled,
                    "this leader cannot commit, so it lets the other voters elect a new leader"
                );
            }
        }
    }

    /// The index of the first entry of the log that is not applied, if there is one.
    fn awaited_entry(&self) -> Option<u64> {
        let metrics = self.cluster.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let next = metrics.last_applied.as_ref().map_or(0, |id| id.index + 1);
        (next <= metrics.last_log_index?).then_some(next)
    }

    /// Whether to ask for vote holds. Without a quorum, vote holds would only keep a minority from
    /// helping to elect a better leader; Raft's heartbeats then find out when a quorum is back.
    fn is_worth_keeping(&self, now: Instant) -> bool {
        let acked = self
            .cluster
            .answers(&self.leader_view, now)
            .max(Some(self.began));
        let from_term = self
            .peers
            .lease_heartbeats()
            .0
            .from_term
            .load(Ordering::Relaxed);
        self.is_recent(acked, now)
            && vote_parts(&self.vote).0 >= from_term
            && !self.stalled.load(Ordering::Relaxed)
    }

    fn is_recent(&self, time: Option<Instant>, now: Instant) -> bool {
        let patience = self.cluster.timing().election_max * 4;
        time.is_some_and(|time| now < time + patience)
    }

    /// Voters that answer rank first. Their order is otherwise fixed: voters that have missed
    /// different lease heartbeats must not take the same turn.
    fn lease_heartbeat_for(&self, voter: NodeId, now: Instant) -> LeaseHeartbeat {
        let place = |id: NodeId| (!self.is_recent(self.peers.acks().latest(id), now), id);
        let own = place(voter);
        let before = self.voters.iter().filter(|(id, _)| place(*id) < own);
        let small = |count: usize| u8::try_from(count).unwrap_or(u8::MAX);
        LeaseHeartbeat {
            vote: self.vote,
            rank: small(before.count()),
            successors: small(self.voters.len()),
        }
    }
}
