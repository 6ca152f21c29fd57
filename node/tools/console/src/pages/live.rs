//! Server-sent events that tell an open page to refresh itself. They carry only an event's kind.

use super::{Page, one, visit::Visit};
use axum::response::{IntoResponse, Sse, sse::Event};
use evergate_proto::admin::WatchEventsRequest;
use futures::{StreamExt, stream};
use std::time::Duration;
use tokio::time::timeout;

/// The families of events that concern the whole cluster. Those of tunnels come by the thousand, so
/// pages show them at their periodic refresh.
const KINDS: [&str; 5] = ["gateway", "lease", "member", "config", "alert"];

/// Time without an event after which a comment is sent, which finds clients that have gone.
const KEEPALIVE: Duration = Duration::from_secs(20);

/// The stream ends with the member's: when the member dies, loses its majority, or no longer
/// accepts the session.
pub(super) async fn events(visit: Visit) -> Page {
    let request = WatchEventsRequest {
        after: Some(visit.status.last_event),
        follow: true,
        kinds: KINDS.map(str::to_owned).into(),
        ..WatchEventsRequest::default()
    };
    let events = one(visit.api().watch_events(request)).await?;
    let events = stream::unfold(events, async |mut events| {
        let event = match timeout(KEEPALIVE, events.message()).await {
            Ok(received) => Event::default().data(received.ok()??.kind),
            Err(_) => Event::default().comment(""),
        };
        Some((event, events))
    });
    let opening = stream::iter([Event::default().retry(Duration::from_secs(1))]);
    Ok(Sse::new(opening.chain(events).map(Ok::<_, !>)).into_response())
}
