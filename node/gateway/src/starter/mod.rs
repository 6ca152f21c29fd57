//! Initiates Child SAs as configured: at startup, on traffic, or after they close (`start_action`,
//! `close_action`, `dpd_action`).
//!
//! Only the member that serves a connection's gateway does this. A successor starts over with
//! `start_action`: established SAs stay, pending ones are in the records, and those that closed in
//! the meantime are initiated again.

mod desire;

use crate::{
    clock::SystemEntropy,
    events::{self, Event, Heard, SaEvent, Subscription},
    further, initiation,
    lacking::Target,
    mailbox::Message,
    rate::Short,
    service::Service,
};
use desire::{Actions, Desire, FIRST_WAIT, Mode, Standing};
use evergate_ike::{
    config::Policy,
    env::Entropy,
    record::{CloseReason, Phase, Record, Scope},
    sa::{self, Command, Flow},
};
use evergate_model::SaId;
use evergate_state::State;
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    task::JoinSet,
    time::{MissedTickBehavior, interval},
};
use tokio_util::sync::CancellationToken;
use tracing::warn;

/// Interval between checks, in addition to those triggered by events.
const PERIOD: Duration = Duration::from_millis(500);
/// Maximum number of attempts started at once. The rest wait for the next check.
const AT_ONCE: usize = 64;

/// Child SA events since the last check.
#[derive(Debug, Default)]
struct News {
    /// Child SAs that ended, and why.
    ended: HashMap<Target, CloseReason>,
    /// Whether events were missed, so that other Child SAs may have closed.
    missed: bool,
    /// Packets that had no Child SA, by child.
    traffic: HashMap<Target, Vec<Flow>>,
}

/// State of the initiator task: the intents and the attempts being started.
struct Desk {
    service: Arc<Service>,
    news: News,
    desires: BTreeMap<Target, Desire>,
    beginning: JoinSet<Target>,
    rng: SystemEntropy,
}

/// Brings up the Child SAs that the policy requires, until cancelled. `events` must be subscribed
/// before the gateway publishes any.
pub(crate) async fn run(service: Arc<Service>, mut events: Subscription, stop: CancellationToken) {
    let mut period = interval(PERIOD);
    period.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut desk = Desk {
        service: Arc::clone(&service),
        news: News::default(),
        desires: BTreeMap::new(),
        beginning: JoinSet::new(),
        rng: SystemEntropy,
    };
    loop {
        let mut is_reason = tokio::select! {
            () = stop.cancelled() => return,
            () = service.passive.cancelled() => return,
            _ = period.tick() => true,
            () = service.trapped.come() => true,
            Some(heard) = events.next() => desk.hear(&heard),
            Some(done) = desk.beginning.join_next() => {
                if let Some(desire) = done.ok().and_then(|t| desk.desires.get_mut(&t)) {
                    desire.busy = false;
                }
                false
            }
        };
        // The state already reflects queued events, so drain them before reading it: a Child SA
        // that was taken down on purpose must not restart. Handling an event is faster than causing
        // one.
        while let Some(heard) = events.try_next() {
            is_reason |= desk.hear(&heard);
        }
        if is_reason && service.may_send() {
            desk.look();
        }
    }
}

impl Desk {
    /// Records an event. Returns whether it warrants a check.
    fn hear(&mut self, heard: &Heard) -> bool {
        let event = match heard {
            Heard::Event(event) => event,
            Heard::Missed(missed) => {
                events::missed("starter", *missed);
                self.news.missed = true;
                return true;
            }
        };
        let SaEvent { record, what, .. } = match &**event {
            Event::Sa(event) if event.record.gateway == self.service.gateway => event,
            _ => return false,
        };
        match what {
            sa::Event::ChildClosed { name, reason, .. } => {
                let target = (record.connection.clone(), name.clone());
                self.news.ended.insert(target, *reason);
                true
            }
            sa::Event::Failed { what } => {
                self.service
                    .lacking
                    .failed(&record.connection, &Short(what));
                false
            }
            _ => false,
        }
    }

    fn look(&mut self) {
        let policy = self.service.policy.load_full();
        self.follow(&policy);
        let mut news = std::mem::take(&mut self.news);
        news.traffic = self.service.trapped.take();
        if self.desires.is_empty() {
            return self.service.lacking.note(Vec::new(), |_| false);
        }
        let mut lacking = Vec::new();
        let standings = self
            .service
            .log
            .read(|state| standings(state, &self.desires));
        let is_up = |target: &Target| standings.get(target) == Some(&Standing::Up);
        let left_out = match news.traffic.keys().any(is_up) {
            true => (self.service.log).read(|state| further::left_out(state, &news.traffic)),
            false => HashMap::new(),
        };
        let now = Instant::now();
        // Initiate only one IKE SA per connection; the other children are created in it.
        let busy = self.desires.iter().filter(|(_, desire)| desire.busy);
        let mut begun: HashSet<String> = busy.map(|((name, _), _)| name.clone()).collect();
        for (target, desire) in &mut self.desires {
            let standing = standings.get(target).copied().unwrap_or(Standing::Down);
            let vanished = desire.was_up && standing < Standing::UnderWay;
            note(desire, target, &news, standing);
            if vanished && !news.missed && !news.ended.contains_key(target) {
                // The state shows the closure a moment before the worker publishes its reason.
                desire.next = Some((now + PERIOD, FIRST_WAIT));
            }
            let is_lacking = desire.lacks(standing);
            if is_lacking && !desire.is_lacking {
                lacking.push(target.clone());
            }
            desire.is_lacking = is_lacking;
            let has_room = !desire.busy && self.beginning.len() < AT_ONCE;
            let sa = match standing {
                Standing::Up => {
                    desire.up();
                    if let Some(left) = left_out.get(target).filter(|_| has_room)
                        && let Some(sa) = left.place
                        && let Some(flow) = desire.further.choose(left, now)
                    {
                        desire.busy = true;
                        let begun = begin(&self.service, target, Some(sa), Some(flow));
                        self.beginning.spawn(begun);
                    }
                    continue;
                }
                Standing::UnderWay => continue,
                Standing::Down if begun.contains(&target.0) => continue,
                Standing::Down => None,
                Standing::IkeUp(sa) => Some(sa),
            };
            if desire.exhausted() && desire.next.is_some_and(|(at, _)| at <= now) {
                let (connection, child) = target;
                warn!(
                    event = "gave-up",
                    connection, child, "giving up: keyingtries are used up"
                );
                desire.rest();
            }
            let jitter = f64::from(self.rng.next_u32()) / f64::from(u32::MAX);
            let is_trapped = desire.mode == Mode::Trapped;
            let flow = desire.triggered.filter(|_| is_trapped);
            if has_room && desire.due(now, jitter) {
                desire.busy = true;
                begun.insert(target.0.clone());
                self.beginning.spawn(begin(&self.service, target, sa, flow));
            }
        }
        let still = |target: &Target| self.desires.get(target).is_some_and(|d| d.is_lacking);
        self.service.lacking.note(lacking, still);
    }

    /// Updates the intents from the policy. Children with unchanged configuration keep their state.
    fn follow(&mut self, policy: &Policy) {
        let mut before = std::mem::take(&mut self.desires);
        for connection in &policy.connections {
            if policy.gateway_of(connection) != self.service.gateway {
                continue;
            }
            for child in &connection.children {
                let actions = Actions::of(connection, child);
                if !actions.any() {
                    continue;
                }
                let target = (connection.name.clone(), child.name.clone());
                let known = before.remove(&target).filter(|d| d.actions == actions);
                let desire = known.unwrap_or_else(|| Desire::new(actions));
                self.desires.insert(target, desire);
            }
        }
    }
}

/// Applies recent events to an intent. If the child is still up, any closed SA was replaced.
fn note(desire: &mut Desire, target: &Target, news: &News, standing: Standing) {
    let was_up = std::mem::replace(&mut desire.was_up, standing == Standing::Up);
    if standing >= Standing::UnderWay {
        return;
    }
    let ended = news.ended.get(target).copied();
    if ended.is_some() || (news.missed && was_up) {
        desire.up();
        desire.mode = desire.actions.after(ended);
    }
    let flows = news.traffic.get(target);
    let newest = flows.and_then(|flows| flows.last()).copied();
    desire.triggered = newest.or(desire.triggered);
}

/// Returns the current status of each child.
fn standings(state: &State, desires: &BTreeMap<Target, Desire>) -> HashMap<Target, Standing> {
    let best = |(connection, child): &Target| {
        let sas = state.sas_for(connection);
        sas.map(|record| of_record(record, child)).max()
    };
    let found = desires.keys().map(|target| (target, best(target)));
    let found = found.filter_map(|(target, standing)| Some((target.clone(), standing?)));
    found.collect()
}

fn of_record(record: &Record, child: &str) -> Standing {
    match &record.phase {
        Phase::InitSent(_) | Phase::Intermediate(_) | Phase::AuthSent(_) => Standing::UnderWay,
        Phase::HalfOpen(_) | Phase::Closed(_) => Standing::Down,
        Phase::Established(e) if e.replaced_by.is_some() => Standing::UnderWay,
        Phase::Established(e) if e.children.iter().any(|c| c.name == child) => Standing::Up,
        Phase::Established(_) if !record.outbound.admits(&Scope::child(child, None)) => {
            Standing::UnderWay
        }
        Phase::Established(_) => Standing::IkeUp(record.id),
    }
}

/// Starts an attempt, for the triggering packet if there is one, and returns its target. Errors are
/// logged elsewhere.
fn begin(
    service: &Arc<Service>,
    target: &Target,
    sa: Option<SaId>,
    flow: Option<Flow>,
) -> impl Future<Output = Target> + Send + use<> {
    let (service, target) = (Arc::clone(service), target.clone());
    async move {
        let (connection, child) = &target;
        let command = match flow {
            Some(flow) => Some(Command::CreateChildFor(child.clone(), flow)),
            None => sa.map(|_| Command::CreateChild(child.clone())),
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
            let message = Message::Command {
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
    use super::{desire::tests::actions, *};
    use evergate_ike::config::StartAction::{None as Nothing, Start, Trap};

    #[test]
    fn what_ended_unheard_comes_up_again_if_it_may_be_wanted() {
        let target = ("c".to_owned(), "x".to_owned());
        let missed = News {
            missed: true,
            ..News::default()
        };
        for (all, expected) in [
            (actions(Nothing, Trap, Start), Mode::Wanted),
            (actions(Start, Nothing, Nothing), Mode::Wanted),
            (actions(Trap, Nothing, Trap), Mode::Trapped),
        ] {
            let mut desire = Desire::new(all);
            // An operator's termination was seen, so it stays idle whatever is missed later.
            desire.mode = Mode::Rests;
            note(&mut desire, &target, &missed, Standing::Down);
            assert_eq!(desire.mode, Mode::Rests);
            // It was up at the last check and is down now.
            note(&mut desire, &target, &News::default(), Standing::Up);
            note(&mut desire, &target, &missed, Standing::Down);
            assert_eq!(desire.mode, expected);
        }
    }

    #[test]
    fn an_end_counts_only_while_there_is_no_other() {
        let target = ("c".to_owned(), "x".to_owned());
        let mut news = News::default();
        news.ended.insert(target.clone(), CloseReason::DeletedByUs);
        let mut desire = Desire::new(actions(Start, Start, Start));
        note(&mut desire, &target, &news, Standing::Up);
        assert_eq!(desire.mode, Mode::Wanted, "it was replaced");
        note(&mut desire, &target, &news, Standing::IkeUp(SaId(1)));
        assert_eq!(desire.mode, Mode::Rests);
    }
}
