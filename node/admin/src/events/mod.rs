//! The cluster's events for callers. Each member [`report`]s its own to the replicated state, which
//! numbers them, and the leader adds [`alerts`]. A reader is only a position in that list, so one
//! that reads slowly or never costs nothing.

pub(crate) mod alerts;
mod condition;
mod describe;
mod radius;
pub(crate) mod report;

use crate::{AdminError, walk::PIECE};
use evergate_member::running::RunningMember;
use evergate_model::UnixMillis;
use evergate_proto::admin::{self, WatchEventsRequest};
use evergate_state::{Event, EventKind, State};
use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use std::{sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// Interval at which a reader that has seen everything polls again. Waking all readers with every
/// commit would cost more under load.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Time for this member to reach an event that the reader has seen at another.
const CATCH_UP: Duration = Duration::from_secs(2);

/// An event as callers see it.
pub(crate) fn to_proto(node: &RunningMember, number: u64, event: &Event) -> admin::Event {
    let mut told = admin::Event {
        number,
        generation: node.replica.cluster().generation().number,
        time_ms: node.gateways.parts.local.clock.shown(event.at),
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
        told.ike = Some(sa.ike.0);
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
/// that the reader has missed, and the piece.
fn advance(state: &State, after: &mut Option<u64>) -> (u64, Vec<(u64, Event)>) {
    let piece = state.events_after(after.unwrap_or(0)).take(PIECE);
    let piece: Vec<_> = piece
        .map(|(number, event)| (number, dated(state, event.unpack())))
        .collect();
    let Some(((first, _), (last, _))) = piece.first().zip(piece.last()) else {
        return (0, piece);
    };
    (
        after.replace(*last).map_or(0, |seen| first - seen - 1),
        piece,
    )
}

/// A position among the events.
struct Reader {
    node: Arc<RunningMember>,
    /// The last event that the reader has passed, or has named.
    after: Option<u64>,
    /// The event that it ends with, unless it follows.
    until: Option<u64>,
    kinds: Vec<EventKind>,
    connection: Option<String>,
}

impl Reader {
    fn wants(&self, event: &Event) -> bool {
        let connection = event.sa.as_ref().map(|sa| &sa.connection);
        self.kinds.contains(&event.kind)
            && (self.connection.is_none() || self.connection.as_ref() == connection)
    }

    /// The wanted events among the next piece, or `None` at the end.
    async fn next_piece(&mut self) -> Result<Option<Vec<admin::Event>>, AdminError> {
        let after = self.after.unwrap_or(0);
        if self.until.is_some_and(|until| after >= until) {
            return Ok(None);
        }
        tokio::task::yield_now().await;
        let (missed, piece) = self
            .node
            .replica
            .read(|state| advance(state, &mut self.after));
        let Some((first, _)) = piece.first() else {
            if self.node.health.has_failed() || self.node.coordinator.quorum.lost_for().is_some() {
                let why =
                    "this member is cut off and hears of no events: continue at another member";
                return Err(AdminError::Unavailable(why.into()));
            }
            sleep(POLL_INTERVAL).await;
            return Ok(Some(Vec::new()));
        };
        let gap = (missed > 0).then(|| admin::Event {
            number: first - 1,
            generation: self.node.replica.cluster().generation().number,
            time_ms: evergate_gateway::clock::calendar().0,
            kind: "missed".into(),
            text: format!("{missed} events are no longer kept"),
            missed,
            ..admin::Event::default()
        });
        let wanted = piece.iter().filter(|(_, event)| self.wants(event));
        let wanted = wanted.map(|(number, event)| to_proto(&self.node, *number, event));
        Ok(Some(gap.into_iter().chain(wanted).collect()))
    }
}

/// The events that a request asks for.
pub(crate) async fn watch(
    node: &Arc<RunningMember>,
    request: WatchEventsRequest,
) -> Result<BoxStream<'static, Result<admin::Event, AdminError>>, AdminError> {
    let kinds = kinds(&request.kinds)?;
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
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(CATCH_UP, caught_up).await.is_err() {
        let why = format!("this member knows events up to {}, not {after}", latest());
        return Err(match node.coordinator.quorum.lost_for() {
            Some(_) => AdminError::Unavailable(why),
            None => AdminError::OutOfRange(why),
        });
    }
    let reader = Reader {
        node: Arc::clone(node),
        after: request.after,
        until: (!request.follow).then(latest),
        kinds,
        connection: request.connection,
    };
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
        let (mut state, at) = (State::new(), UnixMillis(1));
        let event = Arc::new(Event::new(at, EventKind::IkeUp, "m", String::new()));
        let commands = vec![Command::ReportEvents(vec![event; MAX_EVENTS + 10])];
        state.apply(&Entry { at, commands });
        let next = |after: &mut _| {
            let (missed, piece) = advance(&state, after);
            (missed, piece[0].0)
        };
        let mut slow = Some(3);
        assert_eq!(next(&mut slow), (7, 11));
        assert_eq!(next(&mut slow), (0, 11 + PIECE as u64));
        assert_eq!(next(&mut None), (0, 11));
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
