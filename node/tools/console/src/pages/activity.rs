//! The latest events of the whole cluster.

use super::{Page, all, show, visit::Visit};
use askama::Template;
use evergate_proto::admin::{Event, WatchEventsRequest};

/// Events on the page.
const EVENTS: u32 = 100;

/// The choices of the filter, each with its families of events.
const FILTERS: [(&str, &str); 4] = [
    ("Tunnels", "ike child authentication"),
    ("Cluster", "gateway lease member"),
    ("Alerts", "alert"),
    ("Changes", "config"),
];

#[derive(Template)]
#[template(path = "activity.html")]
struct Activity<'a> {
    visit: &'a Visit,
    events: Vec<Event>,
}

pub(super) async fn page(visit: Visit) -> Page {
    let chosen = FILTERS
        .iter()
        .filter(|(title, _)| *title == visit.query.get("about"));
    let kinds = chosen.flat_map(|(_, families)| families.split(' '));
    let request = WatchEventsRequest {
        last: EVENTS,
        kinds: kinds.map(str::to_owned).collect(),
        ..WatchEventsRequest::default()
    };
    let events = all(visit.api().watch_events(request)).await?.into_iter();
    let events = events.filter(|event| event.missed == 0).rev().collect();
    visit.render(&Activity {
        visit: &visit,
        events,
    })
}
