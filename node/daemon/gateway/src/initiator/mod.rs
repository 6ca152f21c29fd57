//! Initiates Child SAs as configured: at startup, on traffic, or after they close (`start_action`,
//! `close_action`, `dpd_action`).
//!
//! Only the member that serves a connection's gateway does this. A successor starts over with
//! `start_action`: established SAs stay, pending ones are in the records, and those that closed in
//! the meantime are initiated again. The module `siblings` has the rules for shared gateways.

pub mod acquire;
pub mod down;
pub mod incomplete;
pub(crate) mod initiation;
mod intent;
mod mesh;
mod missing_pairs;
mod narrowing;
mod siblings;
pub mod state;

use crate::{
    admission::truncation::TruncatedText,
    clock::SystemEntropy,
    events::{self, GatewayEvent, SaEvent, StreamItem, Subscription},
    initiator::down::Target,
    operations::is_usable,
    service::{GatewayService, mailbox::WorkerMessage},
};
use evergate_catalog::log;
use evergate_ike::{
    env::Entropy,
    policy::Policy,
    record::{CloseReason, Phase, Record, RequestScope},
    sa::{self, SaCommand, TriggerFlow},
};
use evergate_model::{GatewayId, SaId};
use evergate_state::{State, Topic};
use evergate_tasks::Task;
use intent::{Actions, ChildIntent, ChildStatus, IntentMode};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    task::JoinSet,
    time::{MissedTickBehavior, interval},
};
use tokio_util::sync::CancellationToken;

/// Interval between checks, in addition to those triggered by events. No periodic checks run while
/// every child is at rest and the replicated state does not change.
const PERIOD: Duration = Duration::from_millis(500);
evergate_catalog::limits! {
    /// IKE SAs and Child SAs that a gateway initiates at once. The rest follow at the next check.
    const AT_ONCE: usize = 64;
}

/// Child SA events since the last check.
#[derive(Debug, Default)]
struct ChildEvents {
    /// Child SAs that ended, and why.
    ended: HashMap<Target, CloseReason>,
    /// Whether events were missed, so that other Child SAs may have closed.
    missed: bool,
    /// Packets that had no Child SA, by child.
    traffic: HashMap<Target, Vec<TriggerFlow>>,
}

/// State of the initiator task: the intents and the attempts being started.
struct ChildInitiator {
    service: Arc<GatewayService>,
    child_events: ChildEvents,
    intents: BTreeMap<Target, ChildIntent>,
    missing_pairs: missing_pairs::MissingPairRequests,
    starting: JoinSet<Target>,
    mesh: mesh::MeshInitiator,
    /// The number of the last event of the cluster that was read, while there are intents.
    last_event: Option<u64>,
    rng: SystemEntropy,
}

/// Brings up the Child SAs that the policy requires, until cancelled. `events` must be subscribed
/// before the gateway publishes any.
pub(crate) async fn run(
    service: Arc<GatewayService>,
    mut events: Subscription,
    stop: CancellationToken,
) {
    let mut period = interval(PERIOD);
    period.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut initiator = ChildInitiator {
        service: Arc::clone(&service),
        child_events: ChildEvents::default(),
        intents: BTreeMap::new(),
        missing_pairs: missing_pairs::MissingPairRequests::default(),
        starting: JoinSet::new(),
        mesh: mesh::MeshInitiator::default(),
        last_event: None,
        rng: SystemEntropy,
    };
    let mut is_idle = false;
    let mut woken = Instant::now();
    let mut applied = service.follow(Topic::Sas);
    let mut reported = service.follow(Topic::Events);
    loop {
        let has_intents = !initiator.intents.is_empty();
        let changed = async {
            tokio::select! {
                () = service.initiator.changed.notified() => {}
                Ok(()) = applied.changed(), if has_intents => {}
                // Siblings tell by events why their Child SAs have ended.
                Ok(()) = reported.changed(), if has_intents => {}
            }
        };
        let mut is_reason = tokio::select! {
            () = stop.cancelled() => return,
            () = service.passive.cancelled() => return,
            _ = period.tick(), if !is_idle => true,
            () = changed, if is_idle => {
                // The delay lets the member add the addresses of a new policy first, and the
                // workers publish why a Child SA has ended.
                period.reset();
                (is_idle, woken) = (false, Instant::now());
                false
            }
            () = service.initiator.acquires.wait() => true,
            Some(item) = events.next() => initiator.on_event(&item),
            Some(done) = initiator.starting.join_next() => {
                if let Some(intent) = done.ok().and_then(|t| initiator.intents.get_mut(&t)) {
                    intent.busy = false;
                }
                false
            }
        };
        // The state already reflects queued events, so drain them before reading it: a Child SA
        // that was taken down on purpose must not restart. Handling an event is faster than causing
        // one.
        while let Some(item) = events.try_next() {
            is_reason |= initiator.on_event(&item);
        }
        is_idle &= !is_reason;
        if is_reason && service.may_send() {
            initiator.reconcile();
            initiator.complete();
            let intents = &initiator.intents;
            is_idle = intents.is_empty()
                || (intents.values().all(ChildIntent::is_at_rest)
                    && initiator.missing_pairs.found_none_since(woken));
            service
                .initiator
                .down
                .retried(|target| intents.get(target).map(ChildIntent::retries));
        }
    }
}

impl ChildInitiator {
    /// Records an event. Returns whether it warrants a check.
    fn on_event(&mut self, item: &StreamItem) -> bool {
        let event = match item {
            StreamItem::Event(event) => event,
            StreamItem::Missed(missed) => {
                events::missed("initiator", *missed);
                self.child_events.missed = true;
                return true;
            }
        };
        let SaEvent { record, what, .. } = match &**event {
            GatewayEvent::Sa(event) if event.record.gateway == self.service.gateway => event,
            _ => return false,
        };
        match what {
            sa::IkeEvent::ChildClosed { name, reason, .. } => {
                let target = (record.connection.clone(), name.clone());
                self.child_events.ended.insert(target, *reason);
                true
            }
            sa::IkeEvent::Failed { what } => {
                self.service
                    .initiator
                    .down
                    .failed(&record.connection, &TruncatedText(what));
                false
            }
            _ => false,
        }
    }

    fn reconcile(&mut self) {
        let policy = self.service.parts.policy.load_full();
        self.follow(&policy);
        let mut child_events = std::mem::take(&mut self.child_events);
        child_events.traffic = self.service.initiator.acquires.take();
        self.mesh
            .call_hosts(&self.service, &policy, &child_events.traffic);
        if self.intents.is_empty() {
            self.last_event = None;
            return self.service.initiator.down.note(Vec::new(), |_| false);
        }
        let mut newly_missing = Vec::new();
        let gateway = self.service.gateway;
        let log = self.service.parts.log.clone();
        let statuses = log.read(|state| self.observe(&policy, state, &mut child_events));
        let is_up = |target: &Target| statuses.get(target) == Some(&ChildStatus::Up);
        let unmatched = match child_events.traffic.keys().any(is_up) {
            true => {
                log.read(|state| narrowing::unmatched_flows(state, gateway, &child_events.traffic))
            }
            false => HashMap::new(),
        };
        let now = Instant::now();
        // Initiate only one IKE SA per connection; the other children are created in it.
        let busy = self.intents.iter().filter(|(_, intent)| intent.busy);
        let mut begun: HashSet<String> = busy.map(|((name, _), _)| name.clone()).collect();
        for (target, intent) in &mut self.intents {
            let status = statuses.get(target).copied().unwrap_or(ChildStatus::Down);
            let vanished = intent.was_up && status < ChildStatus::Pending;
            note(intent, target, &child_events, status);
            if vanished && !child_events.missed && !child_events.ended.contains_key(target) {
                // The state shows the closure a moment before the worker publishes its reason.
                intent.await_reason(now, policy.is_shared(gateway));
            }
            intent.give_up_on_reason(now);
            if status < ChildStatus::Pending {
                intent.insist(now);
            }
            let is_missing = intent.acts && intent.is_missing(status);
            if is_missing && !intent.reported_missing {
                newly_missing.push(target.clone());
            }
            intent.reported_missing = is_missing;
            let has_room = intent.acts && !intent.busy && self.starting.len() < AT_ONCE;
            let sa = match status {
                ChildStatus::Up => {
                    intent.up();
                    if let Some(left) = unmatched.get(target).filter(|_| has_room)
                        && let Some(sa) = left.ike_sa
                        && let Some(flow) = intent.backoff.choose(left, now)
                    {
                        intent.busy = true;
                        let begun = begin(&self.service, target, Some(sa), Some(flow));
                        Task::contained("initiation").spawn_in(&mut self.starting, begun);
                    }
                    continue;
                }
                ChildStatus::Pending => continue,
                ChildStatus::Down if begun.contains(&target.0) => continue,
                ChildStatus::Down => None,
                ChildStatus::IkeUp(sa) => Some(sa),
            };
            if intent.exhausted() && intent.next.is_some_and(|(at, _)| at <= now) {
                let (connection, child) = target;
                log!(
                    KeyingtriesExhausted,
                    connection,
                    child,
                    "no longer initiating this Child SA: keyingtries is exhausted"
                );
                intent.give_up();
            }
            let jitter = f64::from(self.rng.next_u32()) / f64::from(u32::MAX);
            let is_trapped = intent.mode == IntentMode::Trapped;
            let flow = intent.triggered.filter(|_| is_trapped);
            if has_room && intent.due(now, jitter) {
                intent.busy = true;
                begun.insert(target.0.clone());
                Task::contained("initiation")
                    .spawn_in(&mut self.starting, begin(&self.service, target, sa, flow));
            }
        }
        let still = |target: &Target| self.intents.get(target).is_some_and(|d| d.reported_missing);
        self.service.initiator.down.note(newly_missing, still);
    }

    /// Returns the status of each child, and adds the events that only the state shows.
    fn observe(
        &mut self,
        policy: &Policy,
        state: &State,
        child_events: &mut ChildEvents,
    ) -> HashMap<Target, ChildStatus> {
        self.follow_siblings(policy, state, child_events);
        let doubtful = self.service.initiator.doubtful.lock().clone();
        let statuses = statuses(
            (policy, state),
            self.service.gateway,
            &self.intents,
            &doubtful,
        );
        for record in doubtful.iter().filter_map(|sa| state.sa(*sa)) {
            for child in record.children() {
                let target = (record.connection.clone(), child.name.clone());
                let is_up = statuses.get(&target) == Some(&ChildStatus::Up);
                if let Some(intent) = self.intents.get_mut(&target).filter(|_| !is_up) {
                    intent.doubt();
                }
            }
        }
        statuses
    }

    /// Notes for which connections this gateway acts, and which Child SAs have ended at siblings.
    fn follow_siblings(&mut self, policy: &Policy, state: &State, child_events: &mut ChildEvents) {
        let own = self.service.gateway;
        let seen = self.last_event.replace(state.last_event());
        if !policy.is_shared(own) {
            self.intents.values_mut().for_each(|i| i.acts = true);
            return;
        }
        let events = seen.into_iter().flat_map(|seen| state.events_after(seen));
        let ended = events.filter_map(|(_, event)| siblings::ended(&event.unpack(), policy, own));
        child_events.ended.extend(ended);
        for connection in policy.connections.initiating() {
            let first = (connection.name.clone(), String::new());
            let intents = self.intents.range_mut(first..);
            for (_, intent) in intents.take_while(|((name, _), _)| *name == connection.name) {
                intent.acts = siblings::acting((policy, state), connection, None) == own;
            }
        }
    }

    /// Requests the missing pairs of children that should stay up and are only partly up.
    fn complete(&mut self) {
        let wanted = self.intents.iter();
        let wanted = wanted.filter(|(_, i)| i.mode == IntentMode::Wanted && i.was_up && i.acts);
        let service = &self.service;
        let policy = self.service.parts.policy.load_full();
        self.missing_pairs
            .complete(service, &policy, wanted.map(|(target, _)| target));
    }

    /// Updates the intents from the policy. Children with unchanged configuration keep their state.
    fn follow(&mut self, policy: &Policy) {
        let mut before = std::mem::take(&mut self.intents);
        for connection in policy.connections.initiating() {
            if !policy.are_siblings(policy.gateway_of(connection), self.service.gateway) {
                continue;
            }
            for child in &connection.children {
                let actions = Actions::of(connection, child);
                if !actions.any() || connection.disabled || connection.is_mesh(child) {
                    continue;
                }
                let target = (connection.name.clone(), child.name.clone());
                let known = before.remove(&target).filter(|d| d.actions == actions);
                let intent = known.unwrap_or_else(|| ChildIntent::new(actions));
                self.intents.insert(target, intent);
            }
        }
    }
}

/// Applies recent events to an intent. If the child is still up, any closed SA was replaced.
fn note(
    intent: &mut ChildIntent,
    target: &Target,
    child_events: &ChildEvents,
    status: ChildStatus,
) {
    let was_up = std::mem::replace(&mut intent.was_up, status == ChildStatus::Up);
    if status >= ChildStatus::Pending {
        return;
    }
    let ended = child_events.ended.get(target).copied();
    if ended.is_some() || (child_events.missed && was_up) {
        intent.up();
        intent.mode = intent.actions.after(ended);
    }
    let flows = child_events.traffic.get(target);
    let newest = flows.and_then(|flows| flows.last()).copied();
    intent.triggered = newest.or(intent.triggered);
}

/// Returns the current status of each child, without the `doubtful` IKE SAs.
fn statuses(
    (policy, state): (&Policy, &State),
    own: GatewayId,
    intents: &BTreeMap<Target, ChildIntent>,
    doubtful: &BTreeSet<SaId>,
) -> HashMap<Target, ChildStatus> {
    let status = |record: &Record, child: &str| match of_record(record, child) {
        // Only the sibling can create a Child SA in its IKE SA.
        ChildStatus::IkeUp(_)
            if record.gateway != own && policy.are_siblings(record.gateway, own) =>
        {
            ChildStatus::Down
        }
        status => status,
    };
    let served = policy.gateway_ids();
    let best = |(connection, child): &Target| {
        // Nobody serves the SAs of a gateway that was removed.
        let sas = state
            .sas_for(connection)
            .filter(|r| served.contains(&r.gateway) && !doubtful.contains(&r.id));
        sas.map(|record| status(record, child)).max()
    };
    let found = intents.keys().map(|target| (target, best(target)));
    let found = found.filter_map(|(target, status)| Some((target.clone(), status?)));
    found.collect()
}

fn of_record(record: &Record, child: &str) -> ChildStatus {
    match &record.phase {
        Phase::InitSent(_) | Phase::Intermediate(_) | Phase::AuthSent(_) => ChildStatus::Pending,
        Phase::HalfOpen(_) | Phase::Closed(_) => ChildStatus::Down,
        // A rekeyed IKE SA only waits for its Delete, which may take minutes.
        Phase::Established(e) if e.replaced_by.is_some() => ChildStatus::Down,
        Phase::Established(_) if !is_usable(record) => ChildStatus::Pending,
        Phase::Established(e) if e.children.iter().any(|c| c.name == child) => ChildStatus::Up,
        Phase::Established(_) if !record.outbound.admits(&RequestScope::child(child, None)) => {
            ChildStatus::Pending
        }
        Phase::Established(_) => ChildStatus::IkeUp(record.id),
    }
}

/// Starts an attempt, for the triggering packet if there is one, and returns its target. Errors are
/// logged elsewhere.
fn begin(
    service: &Arc<GatewayService>,
    target: &Target,
    sa: Option<SaId>,
    flow: Option<TriggerFlow>,
) -> impl Future<Output = Target> + Send + use<> {
    let service = Arc::clone(service);
    let target = target.clone();
    async move {
        let (connection, child) = &target;
        let command = match flow {
            Some(flow) => Some(SaCommand::CreateChildFor(child.clone(), flow)),
            None => sa.map(|_| SaCommand::CreateChild(child.clone())),
        };
        let sa = match sa {
            Some(sa) => Some(sa),
            // The initial exchange requests the child; the triggering packet is supplied
            // afterwards.
            None => match initiation::begin(&service, connection, child, None).await {
                Some(Ok(sa)) => Some(sa),
                _ => None,
            },
        };
        if let (Some(sa), Some(command)) = (sa, command)
            && let Some(worker) = service.workers.of(sa)
        {
            let message = WorkerMessage::Command {
                sa,
                command,
                watcher: None,
                reply: None,
            };
            let _ = worker.send(message).await;
        }
        target
    }
}

#[cfg(test)]
mod tests {
    use super::{intent::tests::actions, *};
    use evergate_ike::policy::StartAction::{None as Nothing, Start, Trap};

    #[test]
    fn what_ended_unheard_comes_up_again_if_it_may_be_wanted() {
        let target = ("c".to_owned(), "x".to_owned());
        let missed = ChildEvents {
            missed: true,
            ..ChildEvents::default()
        };
        for (all, expected) in [
            (actions(Nothing, Trap, Start), IntentMode::Wanted),
            (actions(Start, Nothing, Nothing), IntentMode::Wanted),
            (actions(Trap, Nothing, Trap), IntentMode::Trapped),
        ] {
            let mut intent = ChildIntent::new(all);
            // An operator's termination was seen, so it stays idle whatever is missed later.
            intent.mode = IntentMode::Idle;
            note(&mut intent, &target, &missed, ChildStatus::Down);
            assert_eq!(intent.mode, IntentMode::Idle);
            // It was up at the last check and is down now.
            note(
                &mut intent,
                &target,
                &ChildEvents::default(),
                ChildStatus::Up,
            );
            note(&mut intent, &target, &missed, ChildStatus::Down);
            assert_eq!(intent.mode, expected);
        }
    }

    #[test]
    fn an_end_counts_only_while_there_is_no_other() {
        let target = ("c".to_owned(), "x".to_owned());
        let mut child_events = ChildEvents::default();
        child_events
            .ended
            .insert(target.clone(), CloseReason::DeletedByUs);
        let mut intent = ChildIntent::new(actions(Start, Start, Start));
        note(&mut intent, &target, &child_events, ChildStatus::Up);
        assert_eq!(intent.mode, IntentMode::Wanted, "it was replaced");
        note(
            &mut intent,
            &target,
            &child_events,
            ChildStatus::IkeUp(SaId(1)),
        );
        assert_eq!(intent.mode, IntentMode::Idle);
    }
}
