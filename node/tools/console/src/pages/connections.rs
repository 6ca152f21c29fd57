//! The page of a site or of a connection for remote access: whether it is up, and why not.

use super::{
    Console, Failure, Page, all, one,
    paging::Paged,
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
        .route("/connections/{name}", get(page))
        .route("/connections/{name}/initiate", post(initiate))
}

pub(super) fn path_of(name: &str) -> String {
    format!("/connections/{}", show::encoded(name))
}

fn has_outage(connection: &Connection) -> bool {
    connection.observed.as_ref().is_some_and(|seen| seen.outage)
}

fn is_up_without_traffic(connection: &Connection) -> bool {
    has_outage(connection) && connection.ike_sas > 0
}

/// The networks of a site that its open tunnel does not carry, between commas.
fn uncarried(connection: &Connection) -> String {
    let site = connection.site.as_ref();
    site.map(|site| site.uncarried_networks.join(", "))
        .unwrap_or_default()
}

/// The latest reason why a connection is not up; empty if nothing has failed.
pub(super) fn failure(connection: &Connection) -> &str {
    let explained = connection.explanation.as_ref().map(|failure| &failure.text);
    let mut attempts = connection
        .children
        .iter()
        .filter_map(|child| child.attempts.as_ref());
    let attempted = attempts.find(|attempts| !attempts.failure.is_empty());
    let is_up = connection.state() == TunnelState::Up;
    let reported = connection.last_failure.as_ref().filter(|_| !is_up);
    let outage = connection.observed.as_ref().filter(|seen| seen.outage);
    let outage = outage.map(|seen| &seen.text);
    let text = (outage.filter(|_| is_up_without_traffic(connection)))
        .or(explained)
        .or(attempted.map(|attempts| &attempts.failure));
    text.or(reported.map(|event| &event.text))
        .or(outage)
        .map_or("", |text| text)
}

pub(super) fn state(connection: &Connection) -> show::Badge {
    let children = &connection.children;
    let carries_nothing = !children.is_empty() && children.iter().all(|child| child.child_sas == 0);
    match connection.state() {
        TunnelState::Up if carries_nothing => show::Badge {
            text: "No network agreed",
            tone: "bad",
        },
        TunnelState::Up
            if !uncarried(connection).is_empty() && !is_up_without_traffic(connection) =>
        {
            show::Badge {
                text: "Partly up",
                tone: "warn",
            }
        }
        TunnelState::Down if connection.remote_access && !has_outage(connection) => {
            let (text, tone) = match connection.last_failure {
                Some(_) => ("The last login failed", "warn"),
                None => ("Nobody is connected", "plain"),
            };
            show::Badge { text, tone }
        }
        state if state == TunnelState::Up || has_outage(connection) => {
            show::observed(connection.observed.as_ref())
        }
        state => show::tunnel_state(state, !failure(connection).is_empty()),
    }
}

/// The addresses of the other end.
pub(super) fn peer(connection: &Connection) -> &str {
    let addresses = connection.settings.get("remote_addrs");
    addresses
        .filter(|text| !text.is_empty())
        .map_or("any", |text| text)
}

/// A setting of each child, between commas.
pub(super) fn of_children(connection: &Connection, key: &str) -> String {
    let all = connection
        .children
        .iter()
        .filter_map(|child| child.settings.get(key));
    Vec::from_iter(all.map(String::as_str)).join(", ")
}

/// The networks behind the other end.
pub(super) fn remote_networks(connection: &Connection) -> String {
    match &connection.site {
        Some(site) => evergate_proto::with_aliases(&site.remote_networks, &site.aliases, ", "),
        None => {
            let each = connection
                .children
                .iter()
                .filter_map(|child| child.remote_networks());
            Vec::from_iter(each).join(", ")
        }
    }
}

pub(super) async fn find(visit: &Visit, name: &str) -> Result<Connection, Failure> {
    let request = ListConnectionsRequest {
        name: Some(name.to_owned()),
        ..ListConnectionsRequest::default()
    };
    let found = all(visit.api().list_connections(request)).await?.pop();
    found.ok_or_else(|| Failure::not_found("There is no such connection."))
}

#[derive(Template)]
#[template(path = "connection.html")]
struct Detail<'a> {
    visit: &'a Visit,
    connection: Connection,
    sas: Paged<IkeSa>,
    events: Vec<Event>,
}

async fn page(mut visit: Visit, Path(name): Path<String>) -> Page {
    let only = || Some(name.clone());
    let connection = find(&visit, &name).await?;
    if connection.remote_access {
        visit.section = "/people";
    }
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
        Err(status) if status.code() == Code::FailedPrecondition => {
            &format!("The tunnel has not come up: {}", status.message())
        }
        Err(status) => return Err(status.into()),
    };
    done(&path_of(&name), notice)
}
