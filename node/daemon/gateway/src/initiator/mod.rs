//! Initiates Child SAs as configured: at startup, on traffic, or after they close (`start_action`,
//! `close_action`, `dpd_action`).
//!
//! Only the member that serves a connection's gateway does this. A successor starts over with
//! `start_action`: established SAs stay, pending ones are in the records, and those that closed in
//! the meantime are initiated again. The module `siblings` has the rules for shared gateways.
//!
//! A check reads only the connections that are on its agenda, so its cost does not depend on
//! the number of sites.

pub mod acquire;
mod agenda;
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
use agenda::{Agenda, Urgency};
use evergate_catalog::log;
use evergate_ike::{
    env::Entropy,
    policy::{Connection, Policy},
    record::{AnyPhase, Phase, Record, RequestScope},
    sa::{self, SaCommand, TriggerFlow},
};
use evergate_model::{GatewayId, SaId};
use evergate_state::{State, Topic};
use evergate_tasks::Task;
use intent::{Actions, ChildIntent, ChildStatus, IntentMode};
use narrowing::UnmatchedFlows;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    task::{JoinSet, yield_now},
    time::{MissedTickBehavior, interval},
};
use tokio_util::sync::CancellationToken;

/// Interval between checks, in addition to those triggered by events. No periodic checks run while
/// nothing is on the agenda and the replicated state does not change.
const PERIOD: Duration = Duration::from_millis(500);

/// Connections that one check reads. The checks share their runtime with the IKE workers.
const PIECE: usize = 256;

evergate_catalog::limits! {
    /// Attempts that a gateway's workers have not begun yet. Further ones wait, so that the
    /// messages of established SAs find room in the workers' queues.
    const AT_ONCE: usize = 64;
}

/// State of the initiator task: the intents and the attempts being started.
struct ChildInitiator {
    service: Arc<GatewayService>,
    /// The policy from which the intents are.
    policy: Arc<Policy>,
    intents: BTreeMap<Target, ChildIntent>,
    agenda: Agenda,
    /// The IKE SAs that were [doubtful](state::InitiatorState) at the last check.
    doubtful: BTreeSet<SaId>,
    missing_pairs: missing_pairs::MissingPairRequests,
    starting: JoinSet<Target>,
    mesh: mesh::MeshInitiator,
    /// The number of the last event of the cluster that was read, while there are intents.
    last_event: Option<u64>,
    rng: SystemEntropy,
}

/// What the state says about a child.
struct Observation {
    status: ChildStatus,
    /// Whether this gateway initiates the child now, and not a sibling.
    acts: bool,
    /// Whether a doubtful IKE SA has a Child SA of the child.
    is_doubted: bool,
    /// Whether the connection has an established IKE SA.
    has_ike_sa: bool,
    /// The packets that have asked for the child since the last check, if it is up.
    unmatched: Option<UnmatchedFlows>,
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
    let mut initiator = ChildInitiator::new(Arc::clone(&service));
    let mut is_idle = false;
    let mut applied = service.follow(Topic::Sas);
    let mut reported = service.follow(Topic::Events);
    loop {
        let has_intents = !initiator.intents.is_empty();
        let has_more = initiator.agenda.is_behind() && service.may_send();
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
                is_idle = false;
                false
            }
            () = yield_now(), if has_more => true,
            () = service.initiator.acquires.wait() => true,
            Some(item) = events.next() => initiator.on_event(&item),
            Some(done) = initiator.starting.join_next() => initiator.on_started(done.ok()),
        };
        // The state already reflects queued events, so drain them before reading it: a Child SA
        // that was taken down on purpose must not restart. Handling an event is faster than causing
        // one.
        while let Some(item) = events.try_next() {
            is_reason |= initiator.on_event(&item);
        }
        is_idle &= !is_reason;
        if is_reason && service.may_send() {
            initiator.check();
            is_idle = initiator.agenda.is_empty()
                && initiator.starting.is_empty()
                && initiator.missing_pairs.is_empty();
        }
    }
}

/// The intents of a connection's children.
fn intents_of<'a>(
    intents: &'a mut BTreeMap<Target, ChildIntent>,
    connection: &'a str,
) -> impl Iterator<Item = (&'a Target, &'a mut ChildIntent)> {
    let from_here = intents.range_mut((connection.to_owned(), String::new())..);
    from_here.take_while(move |((name, _), _)| name == connection)
}

impl ChildInitiator {
    fn new(service: Arc<GatewayService>) -> Self {
        Self {
            service,
            policy: Arc::default(),
            intents: BTreeMap::new(),
            agenda: Agenda::default(),
            doubtful: BTreeSet::new(),
            missing_pairs: missing_pairs::MissingPairRequests::default(),
            starting: JoinSet::new(),
            mesh: mesh::MeshInitiator::default(),
            last_event: None,
            rng: SystemEntropy,
        }
    }

    /// Changes a child's intent, and puts its connection on the agenda. Returns whether the child
    /// has an intent.
    fn tell(&mut self, target: &Target, news: impl FnOnce(&mut ChildIntent)) -> bool {
        let has_intent = self.intents.get_mut(target).map(news).is_some();
        if has_intent {
            self.agenda.add(&target.0);
        }
        has_intent
    }

    /// Records an event. Returns whether it warrants a check.
    fn on_event(&mut self, item: &StreamItem) -> bool {
        let event = match item {
            StreamItem::Event(event) => event,
            StreamItem::Missed(missed) => {
                events::missed("initiator", *missed);
                for ((connection, _), intent) in &mut self.intents {
                    intent.news.missed = true;
                    self.agenda.add(connection);
                }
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
                self.tell(&target, |intent| intent.news.ended = Some(*reason))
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

    /// Notes that a worker has begun an attempt. Returns whether others were waiting for that.
    fn on_started(&mut self, target: Option<Target>) -> bool {
        if let Some(target) = target {
            self.tell(&target, |intent| intent.busy = false);
        }
        self.starting.is_empty() && self.agenda.has_waiting()
    }

    fn check(&mut self) {
        let now = Instant::now();
        self.follow_policy();
        let traffic = self.service.initiator.acquires.take();
        self.mesh.call_hosts(&self.service, &self.policy, &traffic);
        for (target, flows) in traffic {
            self.tell(&target, |intent| intent.news.traffic = flows);
        }
        self.follow_state();
        for connection in self.agenda.take_changed(now, PIECE) {
            self.visit(&connection, false, now);
        }
        while self.starting.len() < AT_ONCE
            && let Some(connection) = self.agenda.take_waiting(now)
        {
            self.visit(&connection, true, now);
        }
        let is_wanted = |target: &Target| {
            let intent = self.intents.get(target);
            intent.is_some_and(|i| i.wants_all_networks() && i.was_up && i.acts)
        };
        self.missing_pairs
            .complete(&self.service, &self.policy, is_wanted);
    }

    /// Updates the intents of the connections that a new policy has changed.
    fn follow_policy(&mut self) {
        let policy = self.service.parts.policy.load_full();
        let former = std::mem::replace(&mut self.policy, Arc::clone(&policy));
        if Arc::ptr_eq(&former, &policy) {
            return;
        }
        let changed: Vec<&Connection> = match former.gateways == policy.gateways {
            true => {
                let changed = former.connections.difference(&policy.connections);
                changed.entries().collect()
            }
            false => Vec::from_iter(
                [&former, &policy]
                    .into_iter()
                    .flat_map(|p| p.connections.initiating()),
            ),
        };
        for connection in changed {
            self.follow_connection(&policy, &connection.name);
        }
    }

    /// Updates the intents of a connection. Children with unchanged actions keep their state.
    fn follow_connection(&mut self, policy: &Policy, name: &str) {
        let own = self.service.gateway;
        let is_ours =
            |c: &&Connection| !c.disabled && policy.are_siblings(policy.gateway_of(c), own);
        let mut wanted = BTreeMap::new();
        if let Some(connection) = policy.connection(name).filter(is_ours) {
            let children = connection
                .children
                .iter()
                .filter(|c| !connection.is_mesh(c));
            let actions = children.map(|child| (&child.name, Actions::of(connection, child)));
            wanted.extend(actions.filter(|(_, actions)| actions.any()));
        }
        let outdated = intents_of(&mut self.intents, name)
            .filter(|((_, child), intent)| wanted.get(child) != Some(&intent.actions));
        for target in Vec::from_iter(outdated.map(|(target, _)| target.clone())) {
            self.intents.remove(&target);
            self.service.initiator.down.set(&target, None);
            self.agenda.add(name);
        }
        for (child, actions) in wanted {
            let intent = self.intents.entry((name.to_owned(), child.clone()));
            // The change may be the cure, so the next attempt does not wait.
            intent.or_insert_with(|| ChildIntent::new(actions)).next = None;
            self.agenda.add(name);
        }
    }

    /// Puts the connections whose SAs have changed on the agenda, and notes which Child SAs have
    /// ended at siblings.
    fn follow_state(&mut self) {
        if self.intents.is_empty() {
            (self.agenda, self.last_event) = (Agenda::default(), None);
            return;
        }
        let service = Arc::clone(&self.service);
        let doubtful = service.initiator.doubtful.lock().clone();
        let doubts = Vec::from_iter(self.doubtful.symmetric_difference(&doubtful).copied());
        self.doubtful = doubtful;
        let ended = service.parts.log.read(|state| {
            self.agenda.follow(state, doubts, &self.intents);
            let seen = self.last_event.replace(state.last_event());
            let seen = seen.filter(|_| self.policy.is_shared(service.gateway));
            let events = seen.into_iter().flat_map(|seen| state.events_after(seen));
            let events = events.map(|(_, event)| event.unpack());
            Vec::from_iter(
                events.filter_map(|e| siblings::ended(&e, &self.policy, service.gateway)),
            )
        });
        for (target, reason) in ended {
            self.tell(&target, |intent| intent.news.ended = Some(reason));
        }
    }

    /// Brings the intents of a connection up to date. Attempts that are due begin if the connection
    /// `has_turn`, and wait for it otherwise.
    fn visit(&mut self, connection: &str, has_turn: bool, now: Instant) {
        let service = Arc::clone(&self.service);
        let (policy, own) = (&*self.policy, service.gateway);
        let mut intents = Vec::from_iter(intents_of(&mut self.intents, connection));
        let observations = service.parts.log.read(|state| {
            let sas = state.sas_for(connection).filter(|_| !intents.is_empty());
            self.agenda.watch(connection, sas.map(|record| record.id));
            let observe = |(target, intent): &(&Target, &mut ChildIntent)| {
                Observation::of((policy, state), own, &self.doubtful, target, intent)
            };
            Vec::from_iter(intents.iter().map(observe))
        });
        // Only one IKE SA is initiated for a connection; the other children are created in it.
        let mut is_begun = intents.iter().any(|(_, intent)| intent.busy);
        for ((target, intent), seen) in intents.iter_mut().zip(observations) {
            seen.apply_to(intent, policy.is_shared(own), now);
            let has_room = intent.acts && !intent.busy && self.starting.len() < AT_ONCE;
            let attempt = match seen.status {
                ChildStatus::Up => {
                    intent.up();
                    self.missing_pairs.note(target);
                    let left = seen.unmatched.as_ref().filter(|_| has_room);
                    left.and_then(|left| {
                        Some((Some(left.ike_sa?), Some(intent.backoff.choose(left, now)?)))
                    })
                }
                ChildStatus::Pending => None,
                ChildStatus::Down if is_begun => None,
                ChildStatus::Down | ChildStatus::IkeUp(_) => {
                    give_up_if_exhausted(target, intent, now);
                    if !intent.acts || !intent.is_due(now) {
                        None
                    } else if has_turn && has_room {
                        let flow = intent
                            .triggered
                            .filter(|_| intent.mode == IntentMode::Trapped);
                        intent.attempt(now, f64::from(self.rng.next_u32()) / f64::from(u32::MAX));
                        is_begun = true;
                        Some((seen.status.ike_sa(), flow))
                    } else {
                        self.agenda.wait(connection, Urgency::of(intent));
                        None
                    }
                }
            };
            if let Some((sa, flow)) = attempt {
                intent.busy = true;
                Task::contained("initiation")
                    .spawn_in(&mut self.starting, begin(&service, target, sa, flow));
            }
            let is_missing = intent.acts && intent.is_missing(seen.status);
            let retries = is_missing.then(|| intent.retries());
            service.initiator.down.set(target, retries);
            // The end of a request is not always a change that the state's journal lists.
            let is_polled = seen.status == ChildStatus::Pending && seen.has_ike_sa;
            let poll = (is_polled && !intent.is_at_rest()).then_some(now + PERIOD);
            for at in intent.next_check(now).into_iter().chain(poll) {
                self.agenda.add_at(connection, at);
            }
        }
    }
}

fn give_up_if_exhausted((connection, child): &Target, intent: &mut ChildIntent, now: Instant) {
    if intent.exhausted() && intent.next.is_some_and(|(at, _)| at <= now) {
        log!(
            KeyingtriesExhausted,
            connection,
            child,
            "no longer initiating this Child SA: keyingtries is exhausted"
        );
        intent.give_up();
    }
}

impl Observation {
    /// Observes a child for the gateway `own`. The `doubtful` IKE SAs do not count for its status.
    fn of(
        (policy, state): (&Policy, &State),
        own: GatewayId,
        doubtful: &BTreeSet<SaId>,
        target: &Target,
        intent: &ChildIntent,
    ) -> Self {
        let (connection, child) = target;
        let status = |record: &Arc<Record>| match of_record(record, child) {
            // Only the sibling can create a Child SA in its IKE SA.
            ChildStatus::IkeUp(_)
                if record.gateway != own && policy.are_siblings(record.gateway, own) =>
            {
                ChildStatus::Down
            }
            status => status,
        };
        let sas = || state.sas_for(connection);
        // Nobody serves the SAs of a gateway that was removed.
        let served = policy.gateway_ids();
        let counted = sas().filter(|r| served.contains(&r.gateway) && !doubtful.contains(&r.id));
        let mut doubted = sas().filter(|record| doubtful.contains(&record.id));
        let config = policy.connection(connection);
        Self {
            status: counted.map(status).max().unwrap_or(ChildStatus::Down),
            acts: config.is_some_and(|c| siblings::acting((policy, state), c, None) == own),
            is_doubted: doubted.any(|r| r.children().iter().any(|c| c.name == *child)),
            has_ike_sa: sas().any(|record| record.phase.established().is_some()),
            unmatched: narrowing::unmatched_flows(state, own, target, &intent.news.traffic),
        }
    }

    /// Applies the observation, and the intent's news, to the intent.
    fn apply_to(&self, intent: &mut ChildIntent, has_siblings: bool, now: Instant) {
        intent.acts = self.acts;
        if self.is_doubted && self.status != ChildStatus::Up {
            intent.doubt();
        }
        let is_down = self.status < ChildStatus::Pending;
        let is_unexplained = intent.was_up && !intent.news.missed && intent.news.ended.is_none();
        intent.take_news(self.status);
        if is_down && is_unexplained {
            // The state shows the closure a moment before the worker publishes its reason.
            intent.await_reason(now, has_siblings);
        }
        intent.give_up_on_reason(now);
        if is_down {
            intent.insist(now);
        }
    }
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
