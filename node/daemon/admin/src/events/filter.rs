//! The events that a reader asks for.

use super::{describe::successor, kinds};
use evergate_api::AdminError;
use evergate_model::SaId;
use evergate_proto::admin::WatchEventsRequest;
use evergate_state::{Event, EventKind, PackedEvent};
use std::collections::BTreeSet;

/// The conditions of a request.
pub(super) struct Filter {
    /// Checked first, because an event's kind is known without decoding the event.
    pub(super) kinds: Vec<EventKind>,
    connection: Option<String>,
    ikes: Option<BTreeSet<SaId>>,
}

impl Filter {
    pub(super) fn new(request: &WatchEventsRequest) -> Result<Self, AdminError> {
        Ok(Self {
            kinds: kinds(&request.kinds)?,
            connection: request.connection.clone(),
            ikes: request.ike.map(|id| BTreeSet::from([SaId(id)])),
        })
    }

    /// Whether an event of a wanted kind meets the other conditions.
    pub(super) fn admits(&self, event: &Event) -> bool {
        let sa = event.sa.as_ref();
        let is_among = |all: &BTreeSet<SaId>| sa.is_some_and(|sa| all.contains(&sa.ike));
        (self.connection.is_none() || self.connection.as_ref() == sa.map(|sa| &sa.connection))
            && self.ikes.as_ref().is_none_or(is_among)
    }

    /// Also admits the IKE SAs that the wanted one has replaced, as far as these events tell.
    pub(super) fn add_predecessors(&mut self, kept: &[(u64, PackedEvent)]) {
        let Some(ikes) = &mut self.ikes else {
            return;
        };
        let newest_first = kept.iter().rev().map(|(_, event)| event);
        for rekey in newest_first.filter(|event| event.kind() == EventKind::IkeRekeyed) {
            let rekey = rekey.unpack();
            if successor(&rekey).is_some_and(|new| ikes.contains(&new)) {
                ikes.extend(rekey.sa.map(|sa| sa.ike));
            }
        }
    }

    /// The position from which `count` of these events match; `None` if fewer do, or for zero.
    pub(super) fn before_last(&self, kept: &[(u64, PackedEvent)], count: u32) -> Option<u64> {
        let mut matching = kept.iter().rev().filter(|(_, event)| {
            self.kinds.contains(&event.kind()) && self.admits(&event.unpack())
        });
        let (number, _) = matching.nth(count.checked_sub(1)? as usize)?;
        Some(number - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::describe::replaced_by;
    use evergate_model::UnixMillis;
    use evergate_state::EventSa;

    fn event(kind: EventKind, ike: u64, text: String) -> PackedEvent {
        let sa = EventSa {
            ike: SaId(ike),
            connection: "c".into(),
            remote: "192.0.2.1:500".parse().unwrap(),
            remote_id: String::new(),
            peer_vips: Vec::new(),
            child: None,
        };
        let event = Event::new(UnixMillis(1), kind, "m", text);
        Event {
            sa: Some(sa),
            ..event
        }
        .into()
    }

    #[test]
    fn the_history_of_an_sa_reaches_back_through_its_rekeys() {
        let up = |ike| event(EventKind::IkeUp, ike, String::new());
        let rekey = |old, new| event(EventKind::IkeRekeyed, old, replaced_by(SaId(new)));
        let events = [
            up(1),
            up(7),
            rekey(1, 0xa2),
            rekey(7, 8),
            rekey(0xa2, 3),
            up(9),
        ];
        let kept = Vec::from_iter((1_u64..).zip(events));
        let request = WatchEventsRequest {
            ike: Some(3),
            ..WatchEventsRequest::default()
        };
        let mut filter = Filter::new(&request).unwrap();
        filter.add_predecessors(&kept);
        assert_eq!(
            [0, 1, 2, 3, 4].map(|count| filter.before_last(&kept, count)),
            [None, Some(4), Some(2), Some(0), None]
        );
    }
}
