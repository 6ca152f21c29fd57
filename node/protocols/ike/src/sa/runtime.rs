//! An IKE SA on the member that serves it: the record plus local runtime state.

use super::{
    Env, Failure, Input, SaCommand, Step, Timer,
    auth::PendingAuth,
    context::StepContext,
    fragments::Reassembly,
    message_id_sync::ProbeDelivery,
    sparse::{Sparse, free_if_empty, shared_default},
};
use crate::{
    eap::SharedTls,
    record::{AnyPhase, Phase, Record, ReplayEdge, RequestScope},
    wire::{ExchangeType, Header, Payload},
};
use evergate_model::UnixMillis;
use std::{
    collections::{BTreeMap, VecDeque},
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

evergate_catalog::limits! {
    /// Queued commands per SA. No legitimate use needs more.
    const MAX_QUEUED_COMMANDS: usize = 32;
}

/// Time without inbound traffic after which we send a liveness check (DPD) to a peer that we are
/// sending packets to.
pub const SILENCE: Duration = Duration::from_secs(20);

/// The time for which a peer may leave a request unanswered, and send nothing else, before it
/// counts as unresponsive. It covers one lost message.
const UNRESPONSIVE: Duration = Duration::from_secs(6);

/// IV generator for one epoch of a virtual gateway: `epoch || counter`, 24 and 40 bits (RFC
/// 5282 §3.1 only requires IVs to be unique per key). All SAs of the gateway share one counter, so
/// no per-SA event in this process can rewind it.
#[derive(Debug)]
pub struct IvCounter {
    epoch: AtomicU32,
    next: AtomicU64,
}

impl IvCounter {
    const COUNTER_BITS: u32 = 40;

    /// The epoch value reserved for messages whose content is determined by the IV.
    const RESERVED: u32 = (1 << (64 - Self::COUNTER_BITS)) - 1;

    /// Creates the counter for an epoch. Only one may ever exist per epoch in the cluster.
    pub fn new(epoch: u32) -> Self {
        Self::with_random_start(epoch, 0)
    }

    /// The same, beginning anywhere in the lower half of the counter's range. If a disk that was
    /// rolled back repeats an epoch, two messages of one SA share an IV with a probability of
    /// 2^-39.
    pub fn with_random_start(epoch: u32, random: u64) -> Self {
        Self {
            epoch: AtomicU32::new(epoch),
            next: AtomicU64::new(random % (1 << (Self::COUNTER_BITS - 1))),
        }
    }

    /// Puts a prefix that is unique in the cluster in place of the epoch, as SAs that come from
    /// another gateway require. With `None` there are no more IVs.
    pub fn replace_epoch(&self, prefix: Option<u32>) {
        let prefix = prefix.unwrap_or(Self::RESERVED);
        self.epoch.store(prefix, Ordering::Release);
    }

    /// Returns a fresh IV, or `None` if the epoch or counter overflows, in which case nothing may
    /// be sealed.
    pub fn next(&self) -> Option<[u8; 8]> {
        let counter = self.next.fetch_add(1, Ordering::Relaxed);
        let epoch = self.epoch.load(Ordering::Acquire);
        (epoch < Self::RESERVED && counter < 1 << Self::COUNTER_BITS)
            .then(|| ((u64::from(epoch) << Self::COUNTER_BITS) | counter).to_be_bytes())
    }

    /// The IV of an empty INFORMATIONAL message. Both the IV and the whole AEAD input are
    /// determined by the Message ID and the response flag, so every member produces the same bytes
    /// without replication. Peers that compare a retransmission with the original (strongSwan does)
    /// find them equal even after a takeover.
    pub(super) fn of_empty(message_id: u32, is_response: bool) -> [u8; 8] {
        let low = (u64::from(is_response) << 32) | u64::from(message_id);
        ((u64::from(Self::RESERVED) << Self::COUNTER_BITS) | low).to_be_bytes()
    }
}

/// State local to the member that serves an SA. A successor starts with a fresh one.
#[derive(Debug)]
pub(super) struct SaRuntime {
    /// Time of the last authentic packet from the peer.
    pub(super) heard: UnixMillis,
    /// Whether to send a request soon, to announce a new TCP connection or check liveness after a
    /// long silence.
    pub(super) probe_due: bool,
    /// Whether [`IkeSa::probe`] has asked for a request.
    pub(super) observation_due: bool,
    /// Whether the answer to a liveness check lets the first Child SA send.
    pub(super) confirms_child: bool,
    /// Whether our last message could not leave, because the load balancer has no mapping for the
    /// peer.
    pub(super) unreachable: bool,
    pub(super) silence: super::silence::Silence,
    pub(super) requests: InFlightRequests,
    pub(super) message_ids: MessageIds,
    /// The edges for a replay counter synchronisation that is due.
    pub(super) stale_edges: Sparse<Vec<ReplayEdge>>,
    pub(super) commands: Sparse<CommandQueue>,
    pub(super) pacing: Pacing,
    pub(super) rekey: Sparse<RekeyState>,
    pub(super) retirement: Sparse<Retirement>,
    pub(super) setup: SetupState,
    /// Partially reassembled messages.
    pub(super) reassembly: Reassembly,
    /// Flows that trigger Child SAs.
    pub(super) flows: Option<Box<super::flow::TriggerState>>,
    /// Children whose pairs of networks are asked for one by one.
    pub(super) coverage: super::coverage::Coverage,
    pub(super) per_cpu: super::per_cpu::PerCpuState,
    /// The work that was deferred while nothing could be committed.
    pub(super) postponed: Option<Box<super::postponed::Postponed>>,
    /// Local roaming state.
    pub(super) roaming: Option<Box<super::mobike::Roaming>>,
}

shared_default!(
    CommandQueue,
    RekeyState,
    Retirement,
    Vec<ReplayEdge>,
    Vec<u64>
);

/// Unreplicated state of our pending requests.
#[derive(Debug)]
pub(super) struct InFlightRequests {
    /// Retransmission state, by Message ID.
    pub(super) retransmits: BTreeMap<u32, RetransmitState>,
    /// Responses deferred until an older one arrives, by Message ID.
    pub(super) answers: BTreeMap<u32, (Header, Vec<Payload>)>,
    /// The time since which some request has been pending.
    pub(super) since: UnixMillis,
}

/// Message ID tracking across takeovers; a predecessor may have used more IDs than it committed.
#[derive(Debug)]
pub(super) struct MessageIds {
    /// Committed state accounts for all our Message IDs below this
    /// ([`crate::record::OutboundWindow::accounted`]).
    pub(super) committed: u32,
    /// Earliest time for the next empty request, while the last one's completion is uncommitted.
    pub(super) blocked_until: Option<UnixMillis>,
    /// The peer may have answered a request unknown to us, so our first new request must be empty.
    pub(super) uncertain: bool,
    /// The Message ID of that request, if only something optional called for it.
    pub(super) optional_probe: Option<u32>,
    /// Evidence that this first request arrives but goes unanswered.
    pub(super) probe_delivery: ProbeDelivery,
    /// Whether synchronisation was completed or requested in this epoch.
    pub(super) synced: bool,
    /// Retransmission state of the synchronisation request. Blocks other requests while set.
    pub(super) sync_retransmit: Option<RetransmitState>,
    /// The distance by which the peer's Message IDs may still run ahead. A successor does not know
    /// how many side-effect-free requests were answered. But the peer advances only after
    /// responses, so an authentic request with a higher ID shows that the gap held nothing else.
    pub(super) ahead: u32,
}

/// Queued commands from operators and the configuration.
#[derive(Debug, Default, PartialEq)]
pub(super) struct CommandQueue {
    /// The commands, in order.
    pub(super) waiting: VecDeque<SaCommand>,
    /// Earliest start time, set when the peer could not serve the first command.
    pub(super) not_before: Option<UnixMillis>,
}

/// Timers for the SA's own actions.
#[derive(Debug)]
pub(super) struct Pacing {
    /// Earliest time for automatic actions, set when the peer asks us to wait.
    pub(super) not_before: Option<UnixMillis>,
    /// The time at which this process took the SA over; zero if it created the SA.
    pub(super) resumed_at: UnixMillis,
    /// The time at which the peer last repeated a request for a new SA; zero if it never has.
    pub(super) repeated_at: UnixMillis,
    /// The next time to poll the other IKE SA of a reauthentication.
    pub(super) poll_at: UnixMillis,
    /// Earliest time to act on another INVALID_SPI.
    pub(super) next_hint: UnixMillis,
    /// Time of the next NAT keepalive.
    pub(super) keepalive_at: Option<UnixMillis>,
}

/// Rekey state: the SAs that are due, and state derived from the peer's refusals.
#[derive(Debug, Default, PartialEq)]
pub(super) struct RekeyState {
    /// SAs that reached their volume limit: Child SAs by inbound SPI, `None` for the IKE SA.
    pub(super) spent: Vec<Option<u32>>,
    /// The group for our next CREATE_CHILD_SA after the peer refused another; zero for no key
    /// exchange.
    pub(super) group_hint: Option<u16>,
    /// Whether the peer refused the current suite for an IKE rekey.
    pub(super) other_suite: bool,
    /// The children that the peer refused when they asked for IP-TFS.
    pub(super) without_aggfrag: Vec<String>,
    /// Earliest time to start another IKE SA for a refused Child SA.
    pub(super) anew_after: UnixMillis,
    /// The number of our requests for an SA that the peer has refused in a row.
    pub(super) refusals: u32,
    /// Earliest time for an IKE rekey, after the peer has postponed one.
    pub(super) ike_not_before: UnixMillis,
    pub(super) evidence: super::unconfirmed::Evidence,
}

/// The reason and timing of the SA's deletion.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Retirement {
    /// Whether reauthentication has replaced this IKE SA.
    pub(super) retired: bool,
    /// Whether the caller is looking up the gateway that this SA was redirected to.
    pub(super) locating: bool,
    /// The liveness check that decides whether this SA is kept.
    pub(super) contest: Option<super::uniqueness::Contest>,
}

/// State of the SA's setup, some of which is used later.
#[derive(Debug, Default)]
pub(super) struct SetupState {
    /// There is another IKE SA with the peer.
    pub(super) has_other_sa: bool,
    /// The IKE_AUTH or IKE_INTERMEDIATE exchange that is waiting for the caller.
    pub(super) pending_auth: Option<Box<PendingAuth>>,
    /// The session of EAP-TLS, while it runs.
    pub(super) tls: Option<SharedTls>,
    /// Local and remote address of the IKE_AUTH request whose response is being committed.
    pub(super) answering: Option<Box<(SocketAddr, SocketAddr)>>,
    /// The reason IKE_AUTH is unanswered, kept so that it is reported only once.
    pub(super) unanswered: Option<Box<Failure>>,
    /// Our inbound SPI of a Child SA whose selectors have the peer's new address in place of the
    /// one that it proposed.
    pub(super) readdressed: Option<u32>,
    /// The Child SA whose rekey the peer has last answered with unacceptable selectors.
    pub(super) not_rekeyed: Option<u32>,
    /// The peer's address at authentication, proved by the IKE_SA_INIT response.
    pub(super) authenticated_at: Option<IpAddr>,
}

/// Retransmission state of a pending request.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetransmitState {
    /// Number of transmissions by this process.
    pub(super) sent: u32,
    /// Time of the next retransmission.
    pub(super) at: UnixMillis,
}

/// One IKE SA on the member that serves it: its record, and the runtime state that only this member
/// has.
#[derive(Debug)]
pub struct IkeSa {
    record: Arc<Record>,
    pub(super) runtime: SaRuntime,
}

impl IkeSa {
    /// Wraps an SA that this process just created. Its first request, if any, is about to be sent.
    pub fn created(record: impl Into<Arc<Record>>, now: UnixMillis) -> Self {
        let mut sa = Self::resume(record, now);
        sa.runtime.message_ids.uncertain = false;
        sa.runtime.message_ids.ahead = 0;
        sa.runtime.message_ids.synced = true; // it has no predecessor that could know more
        sa.runtime.pacing.resumed_at = UnixMillis(0);
        sa
    }

    /// Resumes an SA from its record after a takeover or restart.
    pub fn resume(record: impl Into<Arc<Record>>, now: UnixMillis) -> Self {
        let record = record.into();
        let established = matches!(record.phase, Phase::Established(_));
        // A request that was committed may or may not have been sent: send it (again) at once.
        let repeats = record
            .outbound
            .pending
            .iter()
            .map(|p| (p.id, RetransmitState { sent: 0, at: now }));
        let runtime = SaRuntime {
            heard: now,
            probe_due: false,
            observation_due: false,
            confirms_child: false,
            unreachable: false,
            silence: super::silence::Silence::default(),
            requests: InFlightRequests {
                retransmits: repeats.collect(),
                answers: BTreeMap::new(),
                since: now,
            },
            message_ids: MessageIds {
                committed: record.outbound.accounted(),
                blocked_until: None,
                // The predecessor may have sent an empty request if it was allowed to.
                uncertain: (established && record.outbound.admits(&RequestScope::Empty))
                    || super::message_id_sync::was_interrupted(&record),
                optional_probe: None,
                probe_delivery: ProbeDelivery::default(),
                synced: !established,
                sync_retransmit: None,
                ahead: if established { u32::MAX } else { 0 },
            },
            stale_edges: Sparse::default(),
            commands: Sparse::default(),
            pacing: Pacing {
                not_before: None,
                resumed_at: now,
                repeated_at: UnixMillis(0),
                poll_at: now,
                next_hint: now,
                keepalive_at: record.path.wants_keepalives().then_some(now),
            },
            rekey: Sparse::default(),
            retirement: Sparse::default(),
            setup: SetupState::default(),
            reassembly: Reassembly::default(),
            flows: None,
            coverage: super::coverage::Coverage::default(),
            per_cpu: super::per_cpu::PerCpuState::default(),
            postponed: None,
            roaming: None,
        };
        Self { record, runtime }
    }

    /// The record as of the last adopted change.
    pub fn record(&self) -> &Record {
        &self.record
    }

    /// The record as a shared pointer, without copying.
    pub fn shared_record(&self) -> Arc<Record> {
        Arc::clone(&self.record)
    }

    /// Handles an input. The caller must hold back further inputs while a
    /// [`super::RecordChange::Barrier`] of this SA is undecided.
    pub fn step(&mut self, input: Input<'_>, env: &mut Env<'_>) -> Step {
        let (record, phase) = Record::clone(&self.record).replace_phase(());
        match phase {
            Phase::Established(e) => {
                let record = record.replace_phase(e).0;
                StepContext::new(&mut self.runtime, record, env).step(input)
            }
            other => {
                let record = record.replace_phase(other).0;
                let mut step = StepContext::new(&mut self.runtime, record, env).step(input);
                if let super::RecordChange::Barrier(records) = &mut step.change
                    && let Some(own) = records.first_mut()
                {
                    own.count_written(&self.record);
                }
                step
            }
        }
    }

    /// Handles an input while nothing can be committed: answers or refuses a request, or sends a
    /// NAT keepalive. Only the record's inbound window changes, and never by a barrier. Returns
    /// `None` if the input must wait for [`Self::step`]. A request that `is_overdue` has waited
    /// long enough to be refused at once.
    pub fn step_without_commit(
        &mut self,
        input: &Input<'_>,
        is_overdue: bool,
        env: &mut Env<'_>,
    ) -> Option<Step> {
        let (record, Phase::Established(e)) = Record::clone(&self.record).replace_phase(()) else {
            return None;
        };
        let record = record.replace_phase(e).0;
        StepContext::new(&mut self.runtime, record, env).step_without_commit(input, is_overdue)
    }

    /// Whether [`Self::step_without_commit`] may be called while this change is undecided. Neither
    /// a collision of IKE rekeys nor a synchronisation of Message IDs could be taken back.
    pub fn may_answer_beside(&self, change: &[Arc<Record>]) -> bool {
        let before = &self.record.inbound;
        // A request of ours may widen the window, which takes no request of the peer.
        let takes_no_request = |own: &Record| {
            own.inbound.next == before.next && own.inbound.answered == before.answered
        };
        match change {
            [own, ..] if takes_no_request(own) => true,
            [own, ..] => {
                own.phase
                    .established()
                    .is_some_and(|e| e.collision.is_none())
                    && !own.inbound.answered.is_empty()
            }
            [] => false,
        }
    }

    /// Merges the responses that were sent since a change of the record `before` was proposed into
    /// the `committed` record, and returns whether there were any. If the change's own request was
    /// refused meanwhile, its response is not sent, and the next step undoes what it created.
    pub fn reconcile(
        &mut self,
        before: &Record,
        committed: &mut Arc<Record>,
        effects: &mut Vec<super::Effect>,
    ) -> bool {
        let old = &before.inbound;
        let new = &self.record.inbound;
        let has_answered = new.next > old.next
            || new
                .answered
                .iter()
                .any(|a| a.id >= old.next && old.response(a.id).is_none());
        if has_answered {
            let records = (before, &*self.record);
            super::postponed::reconcile(
                &mut self.runtime,
                records,
                Arc::make_mut(committed),
                effects,
            );
        }
        has_answered
    }

    /// Whether [`Self::step_without_commit`] has left something for the next step to commit. The
    /// Message IDs must not be replicated before that: a successor would lack their responses.
    pub fn has_postponed(&self) -> bool {
        self.runtime.postponed.is_some()
    }

    /// Whether the SA is established and has nothing in progress, so that it loses nothing if it is
    /// resumed from its record.
    pub fn is_quiet(&self) -> bool {
        let runtime = &self.runtime;
        self.record.is_quiet()
            && runtime.commands.waiting.is_empty()
            && runtime.stale_edges.is_empty()
            && runtime.postponed.is_none()
            && runtime.retirement.contest.is_none()
            && !runtime.retirement.retired
    }

    /// The time of the next NAT keepalive.
    pub fn keepalive_at(&self) -> Option<UnixMillis> {
        self.runtime.pacing.keepalive_at
    }

    /// Applies a committed (or lazily replicated) change.
    pub fn adopt(&mut self, record: impl Into<Arc<Record>>) {
        let record = record.into();
        if record.revision > self.record.revision {
            self.outbound_committed(record.outbound.accounted());
        }
        // A response without a commit must leave the timer of a request that awaits its commit.
        if record.revision > self.record.revision || record.outbound != self.record.outbound {
            let is_pending = |id: &u32| record.outbound.get(*id).is_some();
            let requests = &mut self.runtime.requests;
            requests.retransmits.retain(|id, _| is_pending(id));
            requests.answers.retain(|id, _| is_pending(id));
        }
        if record.path.wants_keepalives() && self.runtime.pacing.keepalive_at.is_none() {
            self.runtime.pacing.keepalive_at = Some(self.runtime.heard);
        }
        self.record = record;
    }

    /// Shares the allocation of an equal record, to avoid storing each of tens of thousands of SAs
    /// twice. Does nothing if the records differ.
    ///
    /// `record` may lack responses to side-effect-free requests, for which only Message IDs are
    /// replicated. Those are dropped here too; a retransmission gets a new response, as after a
    /// takeover.
    pub fn share(&mut self, record: &Arc<Record>) {
        if *record == self.record || self.differs_in_answers(record) {
            self.record = Arc::clone(record);
        }
    }

    fn differs_in_answers(&self, record: &Record) -> bool {
        let ours = &self.record.inbound;
        let theirs = &record.inbound;
        let as_far = (ours.next, ours.end()) == (theirs.next, theirs.end());
        let harmless = |datagram: &Vec<u8>| {
            Header::parse(datagram).is_ok_and(|h| h.exchange == ExchangeType::INFORMATIONAL)
        };
        let mut missing = ours
            .answered
            .iter()
            .filter(|a| !theirs.answered.contains(a));
        as_far && missing.all(|a| a.response.iter().all(harmless)) && {
            let mut same = Record::clone(&self.record);
            same.inbound = theirs.clone();
            same == *record
        }
    }

    /// Records that committed state accounts for our Message IDs below `next`. An empty request may
    /// be sent only once all earlier ones are accounted for.
    pub fn outbound_committed(&mut self, next: u32) {
        self.runtime.message_ids.committed = self.runtime.message_ids.committed.max(next);
    }

    /// Sets the number of CPUs for which to ask for Child SAs of their own (RFC 9611), where the
    /// policy wants those. It is zero at first.
    pub fn set_cpus(&mut self, cpus: u16) {
        self.runtime.per_cpu.cpus = cpus;
    }

    /// Sends no NAT keepalive before this time.
    pub fn postpone_keepalive(&mut self, until: UnixMillis) {
        let at = &mut self.runtime.pacing.keepalive_at;
        *at = at.map(|at| at.max(until));
    }

    /// Requests a liveness check.
    pub fn request_liveness_check(&mut self) {
        self.runtime.probe_due = matches!(self.record.phase, Phase::Established(_));
    }

    /// Reports outbound traffic with no inbound traffic. Triggers a liveness check (DPD) if no IKE
    /// message has arrived either (RFC 7296 §2.4).
    pub fn check_liveness_if_silent(&mut self, now: UnixMillis) {
        self.runtime.probe_due |= self.runtime.heard + SILENCE <= now;
    }

    /// If the established peer is unresponsive: the time since which it has owed us a response and
    /// sent nothing.
    pub fn unresponsive_since(&self, now: UnixMillis) -> Option<UnixMillis> {
        let since = self.runtime.requests.since.max(self.runtime.heard);
        let waits = self.record.identities().is_some() && !self.record.outbound.pending.is_empty();
        (waits && since + UNRESPONSIVE <= now).then_some(since)
    }

    /// Records that the data plane received authentic packets from the peer at time `at`.
    pub fn heard(&mut self, at: UnixMillis) {
        self.runtime.heard = self.runtime.heard.max(at);
    }

    /// Records which Child SAs of the peer's unfinished rekeys have received authentic packets.
    /// `has_received` is given inbound SPIs.
    pub fn note_used_children(&mut self, has_received: impl Fn(u32) -> bool) {
        for child in self.record.children() {
            if super::unconfirmed::is_unconfirmed(child, &self.record, &self.runtime)
                && has_received(child.spi_in)
            {
                self.runtime.rekey.evidence.used.push(child.spi_in);
            }
        }
    }

    /// Records whether a message could leave a forwarded gateway. While none can, requests are
    /// repeated without counting.
    pub fn set_reachable(&mut self, reachable: bool) {
        self.runtime.unreachable = !reachable;
    }

    /// Whether the SA may be about to send INITIAL_CONTACT.
    pub fn may_send_initial_contact(&self) -> bool {
        let claims = match &self.record.phase {
            Phase::InitSent(sent) => sent.initial_contact,
            Phase::Intermediate(sent) => sent.intent.initial_contact,
            Phase::AuthSent(sent) => {
                sent.initial_contact && self.runtime.setup.pending_auth.is_some()
            }
            Phase::HalfOpen(_) | Phase::Established(_) | Phase::Closed(_) => false,
        };
        claims && !self.runtime.setup.has_other_sa
    }

    /// Suppresses INITIAL_CONTACT because another IKE SA with the peer exists or soon will.
    pub fn suppress_initial_contact(&mut self) {
        self.runtime.setup.has_other_sa = true;
    }

    /// Returns the time to call [`IkeSa::step`] with [`Input::Timeout`], and the timer due then.
    pub fn next_timeout(&self, policy: &crate::policy::Policy) -> Option<(UnixMillis, Timer)> {
        super::agenda::next_timeout(&self.record, &self.runtime, policy)
    }
}

impl SaRuntime {
    /// Frees the memory that only an exchange in progress needs.
    pub(super) fn shrink(&mut self) {
        self.stale_edges.shrink();
        self.commands.shrink();
        self.rekey.shrink();
        self.retirement.shrink();
        self.reassembly.shrink();
        free_if_empty(&mut self.requests.retransmits);
        free_if_empty(&mut self.requests.answers);
    }

    /// The roaming state, created on first use.
    pub(super) fn roaming(&mut self) -> &mut super::mobike::Roaming {
        self.roaming.get_or_insert_default()
    }
}

impl InFlightRequests {
    /// Clears the state of all pending requests.
    pub(super) fn forget(&mut self) {
        self.retransmits.clear();
        self.answers.clear();
    }
}

impl CommandQueue {
    /// Queues a command; returns false if the queue is full.
    pub(super) fn enqueue(&mut self, command: SaCommand) -> bool {
        if self.waiting.contains(&command) {
            return true;
        }
        if self.waiting.len() == MAX_QUEUED_COMMANDS {
            return false;
        }
        self.waiting.push_back(command);
        true
    }

    /// Requeues a failed command for retry at time `at`.
    pub(super) fn requeue(&mut self, command: SaCommand, at: UnixMillis) {
        if self.waiting.len() < MAX_QUEUED_COMMANDS && !self.waiting.contains(&command) {
            self.waiting.push_front(command);
            self.not_before = Some(at);
        }
    }
}
