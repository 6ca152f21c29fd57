//! The cluster's events for callers. Each member [`report`]s its own to the replicated state, which
//! numbers them, and the leader adds [`alerts`]. A reader is only a position in that list, so one
//! that reads slowly or never costs nothing.

pub(crate) mod alerts;
mod condition;
mod describe;
mod filter;
mod radius;
pub(crate) mod report;
pub(crate) mod webhook;

use evergate_api::{AdminError, blocking, walk::PIECE};
use evergate_member::cluster::MemberContext;
use evergate_model::UnixMillis;
use evergate_proto::admin::{self, WatchEventsRequest};
use evergate_state::{Event, EventKind, EventSa, PackedEvent, State, Topic};
use filter::Filter;
use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use std::{sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// Pause of a reader that has seen everything, before it waits for the next commit. Waking all
/// readers with every commit would cost more under load.
const PAUSE: Duration = Duration::from_millis(50);

/// Time without a commit after which a reader checks whether this member is cut off.
const SILENCE: Duration = Duration::from_secs(1);

/// Time for this member to reach an event that the reader has seen at another.
const CATCH_UP: Duration = Duration::from_secs(2);

/// An event as callers see it.
pub(crate) fn to_proto(node: &MemberContext, number: u64, event: &Event) -> admin::Event {
    let mut told = admin::Event {
        number,
        generation: node.replica.cluster().generation().number,
        time_ms: node.date_of(event.at),
        kind: event.kind.label().to_owned(),
        reason: event.reason.clone(),
        text: event.text.clone(),
        member: event.member.clone(),
        ..admin::Event::default()
    };
    if let Some((id, epoch)) = event.gateway {
        let policy = node.gateways.parts.policy.load();
        told.gateway = policy.gateway_name(id).to_owned();
        told.epoch = epoch;
    }
    if let Some(sa) = event.sa.clone() {
        told.ike = (sa.ike != EventSa::NONE).then_some(sa.ike.0);
        told.connection = sa.connection;
        told.remote = sa.remote.to_string();
        told.remote_id = sa.remote_id;
        told.peer_vips = sa.peer_vips.iter().map(ToString::to_string).collect();
        told.child = sa.child.as_ref().map(|(_, spi)| *spi);
        told.child_name = sa.child.map(|(name, _)| name).unwrap_or_default();
    }
    told
}

/// The kinds that these names stand for; all if there are none.
fn kinds(names: &[String]) -> Result<Vec<EventKind>, AdminError> {
    let is_meant = |kind: &EventKind, name: &str| {
        let rest = kind.label().strip_prefix(name);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
    };
    let all = EventKind::ALL.iter().copied();
    if let Some(name) = names
        .iter()
        .find(|name| !all.clone().any(|kind| is_meant(&kind, name)))
    {
        return Err(AdminError::field(
            "kinds",
            format_args!("no kind of event is called {name:?}"),
        ));
    }
    let wanted =
        all.filter(|kind| names.is_empty() || names.iter().any(|name| is_meant(kind, name)));
    Ok(wanted.collect())
}

/// An event with a time. A new cluster's first events precede its clock, and count as its start.
fn dated(state: &State, event: Event) -> Event {
    let is_known = |at: &UnixMillis| *at != UnixMillis::default();
    if is_known(&event.at) {
        return event;
    }
    let mut times = state.events_after(0).map(|(_, event)| event.unpack().at);
    Event {
        at: times.find(is_known).unwrap_or(state.clock()),
        ..event
    }
}

/// Moves a position past the next piece of events. Returns the number of events before that piece
/// that the reader has missed, and the piece's events of these kinds. The others are not decoded.
fn advance(
    state: &State,
    after: &mut Option<u64>,
    kinds: &[EventKind],
) -> (u64, Vec<(u64, Event)>) {
    let mut missed = 0;
    let mut wanted = Vec::new();
    for (number, event) in state.events_after(after.unwrap_or(0)).take(PIECE) {
        missed += after.replace(number).map_or(0, |seen| number - seen - 1);
        if kinds.contains(&event.kind()) {
            wanted.push((number, dated(state, event.unpack())));
        }
    }
    (missed, wanted)
}

/// A position among the events.
struct Reader {
    node: Arc<MemberContext>,
    /// The last event that the reader has passed, or has named.
    after: Option<u64>,
    /// The event that it ends with, unless it follows.
    until: Option<u64>,
    filter: Filter,
    /// Whether the previous piece ended with the latest event.
    is_at_end: bool,
}

impl Reader {
    /// Waits until there is an event that the reader has not passed.
    async fn wait(&self) -> Result<(), AdminError> {
        let node = &self.node;
        let after = self.after.unwrap_or(0);
        let mut applied = node.replica.follow(Topic::Events);
        loop {
            sleep(PAUSE).await;
            applied.mark_unchanged();
            if node.replica.read(State::last_event) > after {
                return Ok(());
            }
            if node.health.has_failed() || node.coordinator.quorum.lost_for().is_some() {
                let why =
                    "this member is cut off and hears of no events: continue at another member";
                return Err(AdminError::Unavailable(why.into()));
            }
            let _ = timeout(SILENCE, applied.changed()).await;
        }
    }

    /// The wanted events among the next piece, or `None` at the end.
    async fn next_piece(&mut self) -> Result<Option<Vec<admin::Event>>, AdminError> {
        let after = self.after.unwrap_or(0);
        if self.until.is_some_and(|until| after >= until) {
            return Ok(None);
        }
        match self.is_at_end {
            true => self.wait().await?,
            false => tokio::task::yield_now().await,
        }
        let ((missed, piece), latest) = self.node.replica.read(|state| {
            let piece = advance(state, &mut self.after, &self.filter.kinds);
            (piece, state.last_event())
        });
        self.is_at_end = self.after.unwrap_or(0) >= latest;
        let gap = (missed > 0).then(|| admin::Event {
            number: after + missed,
            generation: self.node.replica.cluster().generation().number,
            time_ms: evergate_gateway::clock::calendar().0,
            kind: "missed".into(),
            text: format!("{missed} events are no longer kept"),
            missed,
            ..admin::Event::default()
        });
        let wanted = piece.iter().filter(|(number, event)| {
            self.until.is_none_or(|until| *number <= until) && self.filter.admits(event)
        });
        let wanted = wanted.map(|(number, event)| to_proto(&self.node, *number, event));
        Ok(Some(gap.into_iter().chain(wanted).collect()))
    }

    /// Searches the kept events for an SA's predecessors, and skips all but the `last` that match.
    async fn look_back(mut self, last: u32) -> Result<Self, AdminError> {
        let until = self.until.unwrap_or(u64::MAX);
        let kept: Vec<(u64, PackedEvent)> = self.node.replica.read_piece(|state| {
            let all = state
                .events_after(0)
                .take_while(|(number, _)| *number <= until);
            all.map(|(number, event)| (number, event.clone())).collect()
        });
        blocking(move || {
            self.filter.add_predecessors(&kept);
            self.after = self.after.max(self.filter.before_last(&kept, last));
            self
        })
        .await
    }
}

/// The events that a request asks for.
pub(crate) async fn watch(
    node: &Arc<MemberContext>,
    request: WatchEventsRequest,
) -> Result<BoxStream<'static, Result<admin::Event, AdminError>>, AdminError> {
    let filter = Filter::new(&request)?;
    let generation = node.replica.cluster().generation().number;
    if let Some(given) = request.generation.filter(|given| *given != generation) {
        return Err(AdminError::OutOfRange(format!(
            "the cluster is in generation {generation}, not {given}, and its events were numbered anew"
        )));
    }
    let latest = || node.replica.read(State::last_event);
    let after = request.after.unwrap_or(0);
    let caught_up = async {
        while latest() < after {
            sleep(PAUSE).await;
        }
    };
    if timeout(CATCH_UP, caught_up).await.is_err() {
        let why = format!("this member knows events up to {}, not {after}", latest());
        return Err(match node.coordinator.quorum.lost_for() {
            Some(_) => AdminError::Unavailable(why),
            None => AdminError::OutOfRange(why),
        });
    }
    let mut reader = Reader {
        node: Arc::clone(node),
        after: request.after,
        until: (!request.follow).then(latest),
        filter,
        is_at_end: false,
    };
    if request.ike.is_some() || request.last > 0 {
        reader = reader.look_back(request.last).await?;
    }
    let pieces = stream::try_unfold(reader, |mut reader| async move {
        let piece = reader.next_piece().await?;
        Ok::<_, AdminError>(piece.map(|piece| (piece, reader)))
    });
    let events = pieces.map_ok(|piece| stream::iter(piece).map(Ok));
    Ok(events.try_flatten().boxed())
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_model::UnixMillis;
    use evergate_state::{Command, Entry, MAX_EVENTS};

    #[test]
    fn a_slow_reader_is_told_how_much_it_has_missed() {
        let mut state = State::new();
        let at = UnixMillis(1);
        let event = Arc::new(Event::new(at, EventKind::IkeUp, "m", String::new()));
        let commands = vec![Command::ReportEvents(vec![event; MAX_EVENTS + 10])];
        state.apply(&Entry { at, commands });
        let next = |after: &mut _| {
            let (missed, piece) = advance(&state, after, EventKind::ALL);
            (missed, piece[0].0)
        };
        let mut slow = Some(3);
        assert_eq!(next(&mut slow), (7, 11));
        assert_eq!(next(&mut slow), (0, 11 + PIECE as u64));
        assert_eq!(next(&mut None), (0, 11));
        let mut elsewhere = Some(10);
        assert_eq!(
            advance(&state, &mut elsewhere, &[EventKind::IkeDown]),
            (0, vec![])
        );
        assert_eq!(elsewhere, Some(10 + PIECE as u64));
    }

    #[test]
    fn a_name_is_a_kind_or_a_family_of_kinds() {
        let named = |name: &str| kinds(&[name.to_owned()]).ok();
        assert_eq!(named("ike-up"), Some(vec![EventKind::IkeUp]));
        assert_eq!(
            named("lease"),
            Some(vec![EventKind::LeaseLost, EventKind::LeaseRegained])
        );
        assert_eq!([named("ike-u"), named("")], [None, None]);
        assert_eq!(kinds(&[]).unwrap(), EventKind::ALL);
    }
}
