//! Configured connections: whether they are up, and why not.

use super::{
    Console, Failure, Page, all, one,
    paging::{PAGE_SIZE, Paged},
    show, tunnels,
    visit::{Submitted, Visit, done},
};
use askama::Template;
use axum::{
    Router,
    extract::Path,
    routing::{get, post},
};
use evergate_proto::admin::{
    Connection, Event, IkeSa, InitiateRequest, ListConnectionsRequest, ListSasRequest, TunnelState,
    WatchEventsRequest,
};
use std::time::Duration;
use tonic::Code;

/// Time that the page waits for a tunnel to come up.
const INITIATE_WAIT: Duration = Duration::from_secs(5);

pub(super) fn routes() -> Router<Console> {
    Router::new()
        .route("/connections", get(list))
        .route("/connections/{name}", get(page))
        .route("/connections/{name}/initiate", post(initiate))
}

pub(super) fn path_of(name: &str) -> String {
    format!("/connections/{}", show::encoded(name))
}

/// The latest reason why a connection is not up; empty if nothing has failed.
fn failure(connection: &Connection) -> &str {
    let explained = connection.explanation.as_ref().map(|failure| &failure.text);
    let mut attempts = connection
        .children
        .iter()
        .filter_map(|child| child.attempts.as_ref());
    let attempted = attempts.find(|attempts| !attempts.failure.is_empty());
    let is_up = connection.state() == TunnelState::Up;
    let reported = connection.last_failure.as_ref().filter(|_| !is_up);
    let outage = connection
        .observed
        .as_ref()
        .filter(|seen| seen.outage && is_up);
    let text = outage
        .map(|seen| &seen.text)
        .or(explained)
        .or(attempted.map(|attempts| &attempts.failure));
    text.or(reported.map(|event| &event.text))
        .map_or("", |text| text)
}

fn state(connection: &Connection) -> show::Badge {
    let children = &connection.children;
    let carries_nothing = !children.is_empty() && children.iter().all(|child| child.child_sas == 0);
    match connection.state() {
        TunnelState::Up if carries_nothing => show::Badge {
            text: "No Child SA",
            tone: "bad",
        },
        state
            if state == TunnelState::Up
                || connection.observed.as_ref().is_some_and(|seen| seen.outage) =>
        {
            show::observed(connection.observed.as_ref())
        }
        state => show::tunnel_state(state, !failure(connection).is_empty()),
    }
}

/// The addresses of the other end.
fn peer(connection: &Connection) -> &str {
    let addresses = connection.settings.get("remote_addrs");
    addresses
        .filter(|text| !text.is_empty())
        .map_or("any", |text| text)
}

#[derive(Template)]
#[template(path = "connections.html")]
struct List<'a> {
    visit: &'a Visit,
    connections: Paged<Connection>,
}

async fn list(visit: Visit) -> Page {
    let state = format!("TUNNEL_STATE_{}", visit.query.get("state").to_uppercase());
    let request = ListConnectionsRequest {
        search: visit.query.get("search").to_owned(),
        state: TunnelState::from_str_name(&state)
            .unwrap_or_default()
            .into(),
        page_size: PAGE_SIZE,
        after: visit.query.optional("after"),
        ..ListConnectionsRequest::default()
    };
    let rows = all(visit.api().list_connections(request)).await?;
    let connections = Paged::new(&visit, rows, |connection| connection.name.clone());
    visit.render(&List {
        visit: &visit,
        connections,
    })
}

#[derive(Template)]
#[template(path = "connection.html")]
struct Detail<'a> {
    visit: &'a Visit,
    connection: Connection,
    sas: Paged<IkeSa>,
    events: Vec<Event>,
}

async fn page(visit: Visit, Path(name): Path<String>) -> Page {
    let only = || Some(name.clone());
    let request = ListConnectionsRequest {
        name: only(),
        ..ListConnectionsRequest::default()
    };
    let connection = all(visit.api().list_connections(request)).await?.pop();
    let connection =
        connection.ok_or_else(|| Failure::not_found("There is no such connection."))?;
    let filter = ListSasRequest {
        connection: only(),
        ..ListSasRequest::default()
    };
    let sas = tunnels::selected(&visit, filter).await?;
    let filter = WatchEventsRequest {
        connection: only(),
        ..WatchEventsRequest::default()
    };
    let events = tunnels::history(&visit, filter).await?;
    visit.render(&Detail {
        visit: &visit,
        connection,
        sas,
        events,
    })
}

async fn initiate(Path(name): Path<String>, Submitted(visit, form): Submitted) -> Page {
    let request = InitiateRequest {
        connection: name.clone(),
        child: form.optional("child"),
    };
    let mut request = tonic::Request::new(request);
    request.set_timeout(INITIATE_WAIT);
    let notice = match one(visit.api().initiate(request)).await {
        Ok(_) => "The tunnel is up.",
        Err(status) if matches!(status.code(), Code::Cancelled | Code::DeadlineExceeded) => {
            "The peer has not answered yet. The attempt goes on."
        }
        Err(status) => return Err(status.into()),
    };
    done(&path_of(&name), notice)
}
