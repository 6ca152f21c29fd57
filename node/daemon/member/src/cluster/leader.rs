//! The leader's duties: carries out what its [`Leadership`] decides on leases and gateways.

use super::{
    Coordinator, MemberContext,
    lease::at,
    message::{LeaderRequest, decode, encode},
    now,
    timeline::Assignment,
};
use crate::{error::CoordinationError, gateways::Gateways};
use bytes::Bytes;
use evergate_catalog::log;
use evergate_cluster::Replica;
use evergate_model::GatewayId;
use evergate_ownership::{
    leadership::{LeaderSettings, Leadership, MoveRefusal, PERIOD},
    lease::{BootTime, Grantor, RenewalRequest},
    placement::{PlacementAction, UplinkHealth},
    survey::Verdicts,
};
use evergate_state::{Command, Outcome, Owner, State, Topic};
use evergate_sync::{Mutex, MutexGuard};
use evergate_tasks::Task;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;

/// The handle of the leader's duties. Grants are made on the thread of lease heartbeats, and cannot
/// wait for a message to be read, so the heartbeat thread shares the state with the thread
/// `placement`.
#[derive(Default)]
pub(super) struct Leader {
    /// Present while this member leads. A thread that holds this lock must not wait for the lock of
    /// the replicated state.
    state: Mutex<Option<LeaderState>>,
    plan: Notify,
    /// Notified when this member begins to grant leases.
    elected: Notify,
}

impl Leader {
    /// Triggers an immediate placement check.
    pub(super) fn replan(&self) {
        self.plan.notify_one();
    }

    fn state(&self) -> MutexGuard<'_, Option<LeaderState>> {
        self.state.lock()
    }
}

/// The leader's state for one term, and the times that its takeovers are measured by.
struct LeaderState {
    term: u64,
    leadership: Leadership,
    /// The time when this member became leader, and the time when the previous leader last answered
    /// it.
    elected: (Instant, Option<std::time::Instant>),
    /// The previous leader, if it is known.
    former: Option<String>,
    /// Time of each gateway's last lease renewal in this term.
    renewed: BTreeMap<GatewayId, Instant>,
}

/// Installs the handler for lease requests.
pub(super) fn answer(context: &MemberContext) {
    let coordinator = &context.coordinator;
    // The cluster outlives the member, so this handler must not keep the member alive.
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
        let mut leading = coordinator.leader.state();
        match leading.as_mut() {
            Some(leading) if stop => leading.leadership.stop(),
            // This member remains leader, but starts over without a record of earlier grants.
            _ => *leading = None,
        }
        coordinator.leader.replan();
    }));
}

/// Answers a member's request, on the thread of lease heartbeats.
async fn respond(
    gateways: Weak<Gateways>,
    coordinator: Weak<Coordinator>,
    name: String,
    request: Bytes,
) -> Result<Bytes, CoordinationError> {
    let coordinator = coordinator.upgrade().ok_or(CoordinationError::Stopping)?;
    match decode(&request)? {
        LeaderRequest::Leases(request, uplink_health, verdicts) => {
            is_own(&name, &request.owner)?;
            until_elected(&coordinator).await;
            grant(&coordinator, &request, uplink_health, verdicts.0)
        }
        LeaderRequest::Move { gateway, member } => {
            let gateways = gateways.upgrade().ok_or(CoordinationError::Stopping)?;
            // This call waits for the lock of the replicated state.
            let asked = Task::essential("placement").spawn_blocking(move || {
                let log = &gateways.parts.log;
                log.read(|state| ask_to_move(state, &coordinator, gateway, &member))
            });
            asked.await.map_err(|_| CoordinationError::Stopping)?
        }
        LeaderRequest::Leave(owner) => {
            is_own(&name, &owner)?;
            let mut leading = coordinator.leader.state();
            let leading = leading.as_mut().ok_or(CoordinationError::NotGranting)?;
            leading.leadership.leave(owner);
            coordinator.leader.replan();
            Ok(Bytes::new())
        }
    }
}

/// Delays a request while a takeover waits for this member's first commit as the leader. Requests
/// that are refused and repeated would compete for CPU time with that commit. A lease counts from
/// its request, so a late answer does not extend it.
async fn until_elected(coordinator: &Coordinator) {
    let elected = coordinator.leader.elected.notified();
    let is_granting = coordinator.leader.state().is_some();
    if !is_granting && coordinator.deaths.is_recent() {
        let _ = timeout(coordinator.timing.renew, elected).await;
    }
}

fn grant(
    coordinator: &Coordinator,
    request: &RenewalRequest,
    uplink_health: UplinkHealth,
    verdicts: Option<Verdicts>,
) -> Result<Bytes, CoordinationError> {
    let until = coordinator
        .quorum_until()
        .ok_or(CoordinationError::NotLeader)?;
    // Bound the leader's own leases before granting any to others.
    coordinator.leases.lead(until);
    // A grantor that is left from an earlier term does not know what the leaders in between have
    // granted.
    let term = coordinator.cluster.led_term();
    let mut leading = coordinator.leader.state();
    let leading = leading.as_mut().filter(|l| Some(l.term) == term);
    let leading = leading.ok_or(CoordinationError::NotGranting)?;
    let owner = &request.owner;
    let has_news = verdicts.is_some_and(|verdicts| leading.leadership.report(owner, verdicts));
    let is_known = leading.leadership.is_live(owner, now())
        && leading.leadership.has_report(owner, &uplink_health);
    let owned = coordinator.owners.of(owner);
    let epoch_of = |gateway| owned.iter().find(|(g, _)| *g == gateway).map(|(_, e)| *e);
    let renewal = leading
        .leadership
        .renew((request, uplink_health), now(), until, epoch_of)?;
    let renewed = renewal.grant.gateways.iter();
    let renewed = renewed.map(|(gateway, _)| (*gateway, Instant::now()));
    leading.renewed.extend(renewed);
    if has_news || !is_known {
        coordinator.leader.replan();
    }
    encode(&renewal)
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
    let mut leading = coordinator.leader.state();
    let leading = leading.as_mut().ok_or(CoordinationError::NotGranting)?;
    let moved = leading.leadership.move_to(state, gateway, member, now());
    let epoch = moved.map_err(|refusal| match refusal {
        MoveRefusal::Down => CoordinationError::TargetDown(member.to_owned()),
        MoveRefusal::Unfit => CoordinationError::TargetUnfit(member.to_owned()),
    })?;
    let name = state.gateway_name(gateway);
    log!(
        HandoverRequested,
        gateway = name,
        epoch,
        to = member,
        "moving gateway {name} to {member} at an operator's request"
    );
    coordinator.leader.replan();
    Ok(Bytes::new())
}

/// The pending outcome of assignments.
type Assigned = BoxFuture<'static, (Vec<(GatewayId, u32)>, bool)>;

/// Performs the leader's duties whenever this member leads, until cancelled.
pub(super) async fn run(context: MemberContext, rebalance: bool, stop: CancellationToken) {
    let replica = context.replica.clone();
    let coordinator = context.coordinator;
    let mut leader = coordinator.cluster.leader();
    let mut assigned: FuturesUnordered<Assigned> = FuturesUnordered::new();
    // Time of the next check.
    let mut next = None;
    // Time of the next check if no entry is applied until then.
    let mut idle_until = None;
    let mut applied = replica.follow(Topic::Entries);
    // The term that waits for its first commit, and since when.
    let mut waiting = None;
    loop {
        tokio::select! {
            () = stop.cancelled() => {
                // No lease is granted any more: leadership may be transferred now.
                coordinator.leader.state().take();
                return;
            }
            () = due(next, idle_until.take(), &mut applied) => {}
            () = coordinator.leader.plan.notified() => {}
            changed = leader.changed() => if changed.is_err() { return },
            Some((gateways, decided)) = assigned.next(), if !assigned.is_empty() => {
                if let Some(leading) = coordinator.leader.state().as_mut() {
                    for (gateway, epoch) in gateways {
                        leading.leadership.assigned(gateway, epoch, decided);
                    }
                }
            }
        }
        let mine = leader.borrow_and_update().clone();
        let term = mine
            .filter(|l| l.id == coordinator.cluster.id())
            .map(|l| l.term);
        next = term.map(|_| Instant::now() + PERIOD);
        let Some(term) = term.filter(|_| coordinator.leads()) else {
            if coordinator.leader.state().take().is_some() {
                log!(LeaderLost, "this member is no longer the leader");
            }
            continue;
        };
        let known = coordinator.leader.state().as_ref().map(|l| l.term);
        if known != Some(term) {
            let since = waiting.take().filter(|(of, _)| *of == term);
            let since = since.map_or_else(now, |(_, since)| since);
            if !elected(&replica, &coordinator, (term, since), rebalance).await {
                waiting = Some((term, since));
                continue;
            }
        }
        let planned = now();
        assigned.extend(plan_placement(&replica, &coordinator));
        if let Some(LeaderState { leadership, .. }) = coordinator.leader.state().as_ref() {
            next = Some(Instant::now() + leadership.pause(now()));
            let idle_pause = leadership.idle_pause(planned, now());
            idle_until = idle_pause.map(|pause| Instant::now() + pause);
        }
    }
}

/// Waits until `next`, or until `idle_until` if no entry is applied before.
async fn due(
    next: Option<Instant>,
    idle_until: Option<Instant>,
    applied: &mut watch::Receiver<u64>,
) {
    if let Some(until) = idle_until
        && timeout_at(until, applied.changed()).await.is_err()
    {
        return;
    }
    at(next).await;
}

/// Starts leading once all previously committed entries are applied. Returns false if that is not
/// confirmed yet. This member was elected before `since`, and has granted nothing since.
async fn elected(
    replica: &Replica,
    coordinator: &Coordinator,
    (term, since): (u64, BootTime),
    rebalance: bool,
) -> bool {
    let measured = coordinator.cluster.measured();
    let patience = coordinator.timing.election_timeout_max + measured.commit() * 4;
    let applied = timeout(patience, coordinator.cluster.barrier());
    if !matches!(applied.await, Ok(Ok(()))) {
        return false;
    }
    let former = coordinator
        .cluster
        .term_before(term)
        .and_then(|before| coordinator.leases.former_leader(before));
    log!(
        LeaderElected,
        term,
        former = former.as_ref().map(|f| f.member.as_str()),
        "this member is now the leader"
    );
    let me = coordinator.me.clone();
    let owners = replica.read(State::longest_lease_terms);
    let former_name = former.as_ref().map(|f| f.member.clone());
    let grantor = Grantor::new(coordinator.timing, term, me, former, owners, since);
    let settings = LeaderSettings {
        // A member's first request only shows that the member can reach this leader.
        contact: coordinator.timing.renew + measured.round_trip * 4,
        rebalance,
        holdover: coordinator.leases.holdover,
    };
    *coordinator.leader.state() = Some(LeaderState {
        term,
        leadership: Leadership::new(grantor, settings, now()),
        elected: (Instant::now(), coordinator.quorum.last_heard()),
        former: former_name,
        renewed: BTreeMap::new(),
    });
    coordinator.leader.elected.notify_waiters();
    coordinator.leases.renew();
    true
}

/// Computes the placement and starts the resulting actions.
fn plan_placement(replica: &Replica, coordinator: &Arc<Coordinator>) -> Option<Assigned> {
    let quorum_until = coordinator.quorum_until().filter(|until| now() < *until)?;
    let members = coordinator.cluster.serving_members().len();
    let returned = coordinator
        .quorum
        .returned()
        .filter(|_| coordinator.holds_over());
    let (term, chosen, former_owners, assignments) = replica.read(|state| {
        let mut leading = coordinator.leader.state();
        let leading = leading.as_mut()?;
        if let Some(returned) = returned {
            leading.leadership.await_owners(returned);
        }
        leading
            .leadership
            .set_promised(coordinator.cluster.promised_members());
        // Promises that were made after the vote holds take effect only once those vote holds have
        // ended.
        let at = Some(now()).filter(|at| *at < quorum_until)?;
        let fenced = coordinator.deaths.all();
        let actions = leading
            .leadership
            .decide(state, members, fenced.clone(), at);
        let chosen = actions
            .into_iter()
            .filter_map(|action| announce(state, action));
        let chosen: Vec<_> = chosen.collect();
        let timed = chosen.iter().map(|one| leading.timed(state, &fenced, one));
        let assignments: Vec<Assignment> = timed.collect();
        let former = chosen
            .iter()
            .filter_map(|(gateway, epoch, _)| leading.leadership.former_owner(*gateway, *epoch));
        let former: Vec<Command> = former.collect();
        (!chosen.is_empty()).then_some((leading.term, chosen, former, assignments))
    })?;
    let gateways = chosen.iter().map(|(g, e, _)| (*g, *e)).collect();
    let command = |(gateway, epoch, to): (GatewayId, u32, Owner)| Command::AssignInTerm {
        term,
        gateway,
        member: to.member,
        incarnation: to.incarnation,
        expected_epoch: epoch,
    };
    let commands: Vec<Command> = chosen
        .into_iter()
        .map(command)
        .chain(former_owners)
        .collect();
    let replica = replica.clone();
    let coordinator = Arc::clone(coordinator);
    let done = async move {
        let outcomes = replica.propose(commands).await;
        match &outcomes {
            Ok(outcomes) => {
                for (outcome, assignment) in outcomes.iter().zip(assignments) {
                    if let Outcome::Refused(refusal) = outcome {
                        log!(AssignRefused, "an assignment was refused: {refusal}");
                    } else {
                        assignment.committed(&coordinator.timeline);
                    }
                }
            }
            Err(e) => log!(AssignFailed, "gateways were not assigned: {e}"),
        }
        (gateways, outcomes.is_ok())
    };
    Some(done.boxed())
}

/// Logs an action. Returns gateway, ending epoch and new owner if it is an assignment.
fn announce(state: &State, action: PlacementAction) -> Option<(GatewayId, u32, Owner)> {
    match action {
        PlacementAction::Assign { gateway, epoch, to } => {
            let owner = state.gateway(gateway).and_then(|g| g.owner.as_ref());
            let name = state.gateway_name(gateway);
            log!(
                Assigning,
                gateway = name,
                epoch,
                before = owner.map(|o| o.member.as_str()),
                to = to.member,
                "assigning gateway {name} to {}",
                to.member
            );
            Some((gateway, epoch, to))
        }
        PlacementAction::Move {
            gateway,
            epoch,
            from,
            to,
        } => {
            let name = state.gateway_name(gateway);
            log!(
                HandoverRequested,
                gateway = name,
                epoch,
                from = from.member,
                to = to.member,
                "asking {} to hand gateway {name} over to {}",
                from.member,
                to.member
            );
            None
        }
    }
}

impl LeaderState {
    /// Notes the times of an assignment that is about to be proposed.
    fn timed(
        &self,
        state: &State,
        fenced: &BTreeSet<Owner>,
        (gateway, epoch, to): &(GatewayId, u32, Owner),
    ) -> Assignment {
        let elected = self.elected.0.into_std();
        let heard = self.elected.1;
        // Without a renewal in this term, the last one came from the former leader.
        let renewed = self.renewed.get(gateway).map(|at| at.into_std());
        let renewed = renewed.or(heard).unwrap_or(elected);
        let owner = state.gateway(*gateway).and_then(|g| g.owner.as_ref());
        // The last answer of the former leader says nothing about another member.
        let has_led = |owner: &Owner| self.former.as_ref().is_none_or(|f| *f == owner.member);
        Assignment {
            is_renewal_known: self.renewed.contains_key(gateway)
                || (heard.is_some() && owner.is_some_and(has_led)),
            is_fenced: owner.is_some_and(|owner| fenced.contains(owner)),
            transition: (*gateway, epoch + 1),
            gateway_name: state.gateway_name(*gateway).to_owned(),
            from: owner.map(|owner| (owner.member.clone(), renewed)),
            to: to.member.clone(),
            elected,
            proposed: Instant::now().into_std(),
        }
    }
}
