//! The leader's duties: granting leases and assigning unowned virtual gateways.

use super::{
    CoordinationError, Coordinator, MemberContext,
    lease::at,
    message::{HandOver, LeaderReply, LeaderRequest, decode, encode},
    now,
    timeline::Assignment,
};
use crate::gateways::Gateways;
use bytes::Bytes;
use evergate_cluster::{
    Replica,
    lease::{BootTime, Grantor, RenewalRequest},
    placement::{Candidate, Fitness, GatewayPlacement, Holding, PlacementAction, plan},
};
use evergate_model::GatewayId;
use evergate_state::{Command, Outcome, Owner, State};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{
    task::spawn_blocking,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

/// Interval between placement checks while changes are in progress. Notifications trigger a check
/// too.
const PERIOD: Duration = Duration::from_millis(5);

/// Maximum interval while placement is stable, unless a lease could expire sooner. Policy changes
/// send no notification.
const CALM_PERIOD: Duration = Duration::from_millis(50);

/// Timer granularity, added so that a deadline has passed when the timer fires.
const GRAIN: Duration = Duration::from_millis(1);

/// Time a new leader waits for other members before the first assignment of a gateway, since
/// members start at about the same time.
const GATHER: Duration = Duration::from_secs(2);

/// While members are missing, the time the live set must be stable before gateways are rebalanced.
const SETTLED: Duration = Duration::from_secs(2);

/// Timeout after which an unfinished handover is planned again.
const HANDOVER: Duration = Duration::from_secs(5);

/// The leader's state for one term.
pub(super) struct LeaderState {
    term: u64,
    since: BootTime,
    grantor: Grantor,
    /// Requested handovers: epoch, new owner and time of the request.
    moving: BTreeMap<GatewayId, (u32, Owner, BootTime)>,
    /// Assignments that are being committed.
    assigning: BTreeSet<GatewayId>,
    /// Processes that announced their shutdown.
    leaving: BTreeSet<Owner>,
    /// Each process's last report on its links.
    fitness: BTreeMap<Owner, Fitness>,
    /// Whether gateways were placed while members differed in fitness. They are balanced again once
    /// that is over.
    displaced: bool,
    /// The candidates at the last check, and whether rebalancing is pending. Only a change of
    /// candidates triggers it, so that it does not undo an operator's move.
    candidates: Vec<Candidate>,
    spreading: bool,
    /// Time of the last change of candidates.
    changed: BootTime,
    /// Whether placement was stable at the last check.
    calm: bool,
    /// The times when this member began to lead, and when a leader last answered it before.
    elected: (Instant, Option<std::time::Instant>),
    /// Time of each gateway's last lease renewal in this term.
    renewed: BTreeMap<GatewayId, Instant>,
}

/// Installs the handler for lease requests.
pub(super) fn answer(context: &MemberContext) {
    let coordinator = &context.coordinator;
    // The cluster outlives the member: it must not keep it alive.
    let gateways = Arc::downgrade(&context.gateways);
    let of = Arc::downgrade(coordinator);
    let handler = move |name: String, request: Bytes| {
        let answer = respond(gateways.clone(), of.clone(), name, request);
        answer.map(|answer| answer.map_err(Into::into)).boxed()
    };
    coordinator.cluster.on_renew_leases(Arc::new(handler));
    let of = Arc::downgrade(coordinator);
    coordinator.cluster.on_step_down(Arc::new(move |stop| {
        let Some(coordinator) = of.upgrade() else {
            return;
        };
        let mut leading = coordinator.leading();
        match leading.as_mut() {
            Some(leading) if stop => leading.grantor.stop(),
            // It remains leader, but starts over without a record of earlier grants.
            _ => *leading = None,
        }
        coordinator.plan.notify_one();
    }));
}

/// Answers a member's request, on the thread of pulses.
async fn respond(
    gateways: Weak<Gateways>,
    coordinator: Weak<Coordinator>,
    name: String,
    request: Bytes,
) -> Result<Bytes, CoordinationError> {
    let coordinator = coordinator.upgrade().ok_or(CoordinationError::Stopping)?;
    match decode(&request)? {
        LeaderRequest::Leases(request, fitness) => {
            is_own(&name, &request.owner)?;
            until_elected(&coordinator).await;
            grant(&coordinator, &request, fitness)
        }
        LeaderRequest::Move { gateway, member } => {
            let gateways = gateways.upgrade().ok_or(CoordinationError::Stopping)?;
            // This waits for the state.
            let asked = spawn_blocking(move || {
                let log = &gateways.parts.log;
                log.read(|state| ask_to_move(state, &coordinator, gateway, &member))
            });
            asked.await.map_err(|_| CoordinationError::Stopping)?
        }
        LeaderRequest::Leave(owner) => {
            is_own(&name, &owner)?;
            let mut leading = coordinator.leading();
            let leading = leading.as_mut().ok_or(CoordinationError::NotGranting)?;
            leading.leaving.insert(owner);
            coordinator.plan.notify_one();
            Ok(Bytes::new())
        }
    }
}

/// Holds a request back while a takeover waits for this member's first commit as the leader.
/// Requests that are refused and repeated would take the CPUs from that commit. A lease counts from
/// its request, so a late answer does not extend it.
async fn until_elected(coordinator: &Coordinator) {
    let elected = coordinator.elected.notified();
    let is_granting = coordinator.leading().is_some();
    if !is_granting && coordinator.deaths.is_recent() {
        let _ = timeout(coordinator.timing.renew, elected).await;
    }
}

fn grant(
    coordinator: &Coordinator,
    request: &RenewalRequest,
    fitness: Fitness,
) -> Result<Bytes, CoordinationError> {
    let until = coordinator
        .quorum_until()
        .ok_or(CoordinationError::NotLeader)?;
    // Bound the leader's own leases before granting any to others.
    coordinator.holder().lead(until);
    // A grantor that is left from an earlier term knows nothing of the leaders in between.
    let term = coordinator.cluster.led_term();
    let mut leading = coordinator.leading();
    let leading = leading.as_mut().filter(|l| Some(l.term) == term);
    let leading = leading.ok_or(CoordinationError::NotGranting)?;
    let owner = &request.owner;
    let was_live = leading.grantor.is_live(owner, now());
    let owned = coordinator.owners.of(owner);
    let epoch_of = |gateway| owned.iter().find(|(g, _)| *g == gateway).map(|(_, e)| *e);
    let grant = leading.grantor.grant(request, now(), until, epoch_of)?;
    let renewed = grant
        .gateways
        .iter()
        .map(|(gateway, _)| (*gateway, Instant::now()));
    leading.renewed.extend(renewed);
    leading.fitness.insert(owner.clone(), fitness);
    if !was_live {
        coordinator.plan.notify_one();
    }
    let asked = |gateway: &GatewayId, epoch: u32| request.gateways.contains(&(*gateway, epoch));
    let hand_over = leading
        .moving
        .iter()
        .filter(|(gateway, (epoch, to, _))| asked(gateway, *epoch) && to != owner)
        .map(|(gateway, (epoch, to, _))| HandOver {
            gateway: *gateway,
            epoch: *epoch,
            to: to.clone(),
        })
        .collect();
    encode(&LeaderReply { grant, hand_over })
}

/// Checks that a member, named by its certificate, acts only for its own processes.
fn is_own(name: &str, owner: &Owner) -> Result<(), CoordinationError> {
    if owner.member != name {
        return Err(CoordinationError::WrongCaller {
            caller: name.to_owned(),
            claimed: owner.member.clone(),
        });
    }
    Ok(())
}

/// Moves a gateway at an operator's request.
fn ask_to_move(
    state: &State,
    coordinator: &Coordinator,
    gateway: GatewayId,
    member: &str,
) -> Result<Bytes, CoordinationError> {
    let mut leading = coordinator.leading();
    let leading = leading.as_mut().ok_or(CoordinationError::NotGranting)?;
    let at = now();
    let mut live = leading.grantor.live(at);
    let to = live
        .find(|owner| owner.member == member && state.is_current(owner))
        .cloned()
        .ok_or_else(|| CoordinationError::TargetDown(member.to_owned()))?;
    let (all, target) = (leading.live(state, at), leading.fitness_of(&to));
    if all
        .iter()
        .any(|c| !c.draining && c.fitness.relieves(&target, gateway))
    {
        return Err(CoordinationError::TargetUnfit(member.to_owned()));
    }
    let epoch = state.epoch(gateway);
    info!(
        event = "moving",
        gateway = gateway.0,
        epoch,
        to = member,
        "moving gateway {} to {member} at an operator's request",
        gateway.0
    );
    leading.moving.insert(gateway, (epoch, to, at));
    coordinator.plan.notify_one();
    Ok(Bytes::new())
}

/// The pending outcome of assignments.
type Assigned = BoxFuture<'static, (Vec<(GatewayId, u32)>, bool)>;

/// Performs the leader's duties whenever this member leads, until cancelled.
pub(super) async fn run(context: MemberContext, stop: CancellationToken) {
    let MemberContext {
        coordinator,
        replica,
        ..
    } = context;
    let mut leader = coordinator.cluster.leader();
    let mut assigned: FuturesUnordered<Assigned> = FuturesUnordered::new();
    // Time of the next check.
    let mut next = None;
    // The term that waits for its first commit, and since when.
    let mut waiting = None;
    loop {
        tokio::select! {
            () = stop.cancelled() => {
                // Nothing is granted any more: leadership may be transferred now.
                coordinator.leading().take();
                return;
            }
            () = at(next) => {}
            () = coordinator.plan.notified() => {}
            changed = leader.changed() => if changed.is_err() { return },
            Some((gateways, decided)) = assigned.next(), if !assigned.is_empty() => {
                if let Some(leading) = coordinator.leading().as_mut() {
                    leading.assigned(&gateways, decided);
                }
            }
        }
        let mine = leader.borrow_and_update().clone();
        let term = mine
            .filter(|l| l.id == coordinator.cluster.id())
            .map(|l| l.term);
        next = term.map(|_| Instant::now() + PERIOD);
        let Some(term) = term.filter(|_| coordinator.leads()) else {
            if coordinator.leading().take().is_some() {
                info!(event = "follows", "this member is no longer the leader");
            }
            continue;
        };
        let known = coordinator.leading().as_ref().map(|l| l.term);
        if known != Some(term) {
            let since = waiting.take().filter(|(of, _)| *of == term);
            let since = since.map_or_else(now, |(_, since)| since);
            if !elected(&replica, &coordinator, term, since).await {
                waiting = Some((term, since));
                continue;
            }
        }
        assigned.extend(look(&replica, &coordinator));
        let pause = coordinator.leading().as_ref().map(|l| l.pause(now()));
        next = Some(Instant::now() + pause.unwrap_or(PERIOD));
    }
}

/// Starts leading once all previously committed entries are applied. Returns false if that is not
/// confirmed yet. This member was elected before `since`, and has granted nothing since.
async fn elected(replica: &Replica, coordinator: &Coordinator, term: u64, since: BootTime) -> bool {
    let applied = timeout(
        coordinator.timing.election_timeout_max,
        coordinator.cluster.barrier(),
    );
    if !matches!(applied.await, Ok(Ok(()))) {
        return false;
    }
    let former = coordinator
        .cluster
        .term_before(term)
        .and_then(|before| coordinator.holder().former_leader(before));
    info!(
        event = "leads",
        term,
        former = former.as_ref().map(|f| f.member.as_str()),
        "this member is now the leader"
    );
    let (me, owners) = (
        coordinator.me.clone(),
        replica.read(State::longest_lease_terms),
    );
    *coordinator.leading() = Some(LeaderState {
        term,
        since,
        grantor: Grantor::new(coordinator.timing, term, me, former, owners, since),
        moving: BTreeMap::new(),
        assigning: BTreeSet::new(),
        leaving: BTreeSet::new(),
        fitness: BTreeMap::new(),
        displaced: false,
        candidates: Vec::new(),
        spreading: false,
        changed: since,
        calm: false,
        elected: (Instant::now(), coordinator.quorum.last_heard()),
        renewed: BTreeMap::new(),
    });
    coordinator.elected.notify_waiters();
    coordinator.renew.notify_one();
    true
}

/// Computes the placement and starts the resulting actions.
fn look(replica: &Replica, coordinator: &Arc<Coordinator>) -> Option<Assigned> {
    if coordinator
        .quorum_until()
        .is_none_or(|until| until <= now())
    {
        return None;
    }
    let members = coordinator.cluster.members().len();
    let (term, chosen, assignments) = replica.read(|state| {
        let mut leading = coordinator.leading();
        let leading = leading.as_mut()?;
        leading.grantor.set_fenced(coordinator.deaths.all());
        let chosen = leading.choose(state, members, coordinator.timing.renew);
        let timed = chosen.iter().map(|one| leading.timed(state, one));
        let assignments: Vec<Assignment> = timed.collect();
        (!chosen.is_empty()).then_some((leading.term, chosen, assignments))
    })?;
    let gateways = chosen.iter().map(|(g, e, _)| (*g, *e)).collect();
    let command = |(gateway, epoch, to): (GatewayId, u32, Owner)| Command::AssignInTerm {
        term,
        gateway,
        member: to.member,
        incarnation: to.incarnation,
        expected_epoch: epoch,
    };
    let commands: Vec<Command> = chosen.into_iter().map(command).collect();
    let (replica, coordinator) = (replica.clone(), Arc::clone(coordinator));
    let done = async move {
        let outcomes = replica.propose(commands).await;
        match &outcomes {
            Ok(outcomes) => {
                for (outcome, assignment) in outcomes.iter().zip(assignments) {
                    if let Outcome::Refused(refusal) = outcome {
                        debug!(
                            event = "assign-refused",
                            "an assignment was refused: {refusal}"
                        );
                    } else {
                        assignment.committed(&coordinator.timeline);
                    }
                }
            }
            Err(e) => warn!(event = "assign-failed", "gateways were not assigned: {e}"),
        }
        (gateways, outcomes.is_ok())
    };
    Some(done.boxed())
}

fn are_equally_fit(live: &[Candidate]) -> bool {
    let mut pairs = live.iter().zip(live.iter().skip(1));
    pairs.all(|(a, b)| a.fitness.gateways == b.fitness.gateways)
}

impl LeaderState {
    /// Returns the gateways to assign now, with their epochs and new owners.
    fn choose(
        &mut self,
        state: &State,
        members: usize,
        renew: Duration,
    ) -> Vec<(GatewayId, u32, Owner)> {
        let at = now();
        let live = self.live(state, at);
        let complete = live.len() >= members;
        self.forget(state, &live, at);
        let seats: Vec<GatewayPlacement> = state
            .policy()
            .gateway_ids()
            .into_iter()
            .filter(|id| !self.assigning.contains(id))
            .map(|id| self.seat(state, id, at))
            .collect();
        let moving: BTreeMap<GatewayId, Owner> = self
            .moving
            .iter()
            .map(|(gateway, (_, to, _))| (*gateway, to.clone()))
            .collect();
        let balance = self.balances(&live, complete, at) && moving.is_empty();
        // A forwarded gateway works at another member only once somebody has told its load
        // balancer, which may be impossible just now. It moves only if it must.
        let forwarded = seats.iter().any(|s| state.policy().is_forwarded(s.gateway));
        let actions = plan(&seats, &live, &moving, balance && !forwarded);
        self.displaced |= (balance || !actions.is_empty()) && !are_equally_fit(&live);
        if balance && actions.is_empty() {
            self.spreading = false;
        }
        // Live members contact a new leader at once; first assignments wait longer. While a member
        // that has not made contact may still serve gateways, the least loaded one is unknown.
        let unheard = seats.iter().any(|s| s.holding == Holding::Uncertain);
        let since = self.since;
        // Nobody waits for a member that is certified as dead.
        let dead = self.grantor.fenced().filter(|dead| state.is_current(dead));
        let all_known = live.len() + dead.count() >= members;
        let patient = |epoch: u32| {
            let wait = if epoch == 0 { GATHER } else { renew };
            let has_waited = at >= since.after(wait) && (epoch == 0 || !unheard);
            complete || has_waited || (all_known && epoch != 0)
        };
        let at_rest =
            self.moving.is_empty() && self.assigning.is_empty() && self.leaving.is_empty();
        let held = |seat: &GatewayPlacement| matches!(seat.holding, Holding::Held(_));
        self.calm = at_rest && !self.spreading && actions.is_empty() && seats.iter().all(held);
        let mut chosen = Vec::new();
        for action in actions {
            match action {
                PlacementAction::Assign { gateway, epoch, to } => {
                    if patient(epoch) && self.begin_assignment(state, gateway, epoch, &to, at) {
                        chosen.push((gateway, epoch, to));
                    }
                }
                PlacementAction::Move {
                    gateway,
                    epoch,
                    from,
                    to,
                } => self.begin_handover(gateway, epoch, &from, to, at),
            }
        }
        chosen
    }

    /// Notes the times of an assignment that is about to be proposed.
    fn timed(&self, state: &State, (gateway, epoch, to): &(GatewayId, u32, Owner)) -> Assignment {
        let (elected, heard) = (self.elected.0.into_std(), self.elected.1);
        // Without a renewal in this term, the last one came from the former leader.
        let renewed = self.renewed.get(gateway).map(|at| at.into_std());
        let renewed = renewed.or(heard).unwrap_or(elected);
        let owner = state.gateway(*gateway).and_then(|g| g.owner.as_ref());
        Assignment {
            transition: (*gateway, epoch + 1),
            from: owner.map(|owner| (owner.member.clone(), renewed)),
            to: to.member.clone(),
            elected,
            proposed: Instant::now().into_std(),
        }
    }

    /// Returns how long the leader can sleep unless notified.
    fn pause(&self, at: BootTime) -> Duration {
        match self.grantor.next_end(at) {
            Some(end) if self.calm => CALM_PERIOD.min(at.until(end)) + GRAIN,
            _ => PERIOD,
        }
    }

    /// Discards stale entries.
    fn forget(&mut self, state: &State, live: &[Candidate], at: BootTime) {
        self.leaving.retain(|owner| state.is_current(owner));
        self.fitness.retain(|owner, _| state.is_current(owner));
        self.moving.retain(|gateway, (epoch, to, asked)| {
            state.epoch(*gateway) == *epoch
                && live.iter().any(|c| c.owner == *to)
                && at < asked.after(HANDOVER)
        });
        self.grantor.forget(at, |owner| {
            state
                .gateways()
                .any(|(_, g)| g.owner.as_ref() == Some(owner))
        });
    }

    /// Whether to rebalance gateways over the live members, which happens once after each change
    /// among them.
    fn balances(&mut self, live: &[Candidate], complete: bool, at: BootTime) -> bool {
        let bare = |c: &Candidate| Candidate {
            fitness: Fitness::default(),
            ..c.clone()
        };
        let members: Vec<Candidate> = live.iter().map(bare).collect();
        if self.candidates != members || (self.displaced && are_equally_fit(live)) {
            self.candidates = members;
            (self.spreading, self.displaced, self.changed) = (true, false, at);
        }
        let settled = complete || at >= self.changed.after(SETTLED);
        self.spreading && settled
    }

    /// Starts reassigning a gateway from a silent owner, if its lease has expired.
    fn begin_assignment(
        &mut self,
        state: &State,
        gateway: GatewayId,
        epoch: u32,
        to: &Owner,
        at: BootTime,
    ) -> bool {
        let owner = state.gateway(gateway).and_then(|g| g.owner.as_ref());
        if !self.grantor.reassign(gateway, epoch, owner, at) {
            return false;
        }
        let before = owner.map(|o| o.member.as_str());
        info!(
            event = "assigning",
            gateway = gateway.0,
            epoch,
            before,
            to = to.member,
            "assigning gateway {} to {}",
            gateway.0,
            to.member
        );
        self.assigning.insert(gateway);
        true
    }

    /// Schedules a handover. The owner learns of it in the reply to its next lease request.
    fn begin_handover(
        &mut self,
        gateway: GatewayId,
        epoch: u32,
        from: &Owner,
        to: Owner,
        at: BootTime,
    ) {
        info!(
            event = "moving",
            gateway = gateway.0,
            epoch,
            from = from.member,
            to = to.member,
            "asking {} to hand gateway {} over to {}",
            from.member,
            gateway.0,
            to.member
        );
        self.moving.insert(gateway, (epoch, to, at));
    }

    /// Returns the candidates for gateways.
    fn live(&self, state: &State, at: BootTime) -> Vec<Candidate> {
        let live = self
            .grantor
            .live(at)
            .filter(|owner| state.is_current(owner));
        live.map(|owner| Candidate {
            owner: owner.clone(),
            placement: state.placement(&owner.member),
            fitness: self.fitness_of(owner),
            draining: self.leaving.contains(owner)
                || state.member(&owner.member).is_some_and(|m| m.draining),
        })
        .collect()
    }

    fn fitness_of(&self, owner: &Owner) -> Fitness {
        self.fitness.get(owner).cloned().unwrap_or_default()
    }

    fn seat(&self, state: &State, gateway: GatewayId, at: BootTime) -> GatewayPlacement {
        let owner = state.gateway(gateway).and_then(|g| g.owner.as_ref());
        let holding = match owner {
            None => Holding::Free,
            Some(owner) if self.grantor.is_live(owner, at) => Holding::Held(owner.clone()),
            Some(owner) if at >= self.grantor.silent_from(owner) => Holding::Free,
            Some(_) => Holding::Uncertain,
        };
        GatewayPlacement {
            gateway,
            epoch: state.epoch(gateway),
            holding,
        }
    }

    /// Handles the outcome of assignments. If it is unknown, they may be proposed again, but
    /// nothing is granted under the old epochs.
    fn assigned(&mut self, gateways: &[(GatewayId, u32)], decided: bool) {
        for (gateway, epoch) in gateways {
            self.assigning.remove(gateway);
            if decided {
                self.grantor.settled(*gateway, *epoch);
            }
        }
    }
}
