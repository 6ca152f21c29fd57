//! IKE SAs: their list, the page of one, and what an operator does to it.

use super::{
    Console, Failure, Page, all,
    command::Command,
    confirmation::Confirmation,
    one,
    paging::{PAGE_SIZE, Paged},
    show,
    visit::{Submitted, Visit, done},
};
use askama::Template;
use axum::{
    Router,
    body::Body,
    extract::Path,
    http::header::{CONTENT_DISPOSITION, CONTENT_TYPE},
    response::IntoResponse,
    routing::{get, post},
};
use evergate_proto::admin::{
    CaptureRequest, ClusterGateway, Event, IkeSa, ListGatewaysRequest, ListSasRequest,
    RedirectOutcome, RedirectRequest, RekeyRequest, Role, TerminateRequest, WatchEventsRequest,
    capture_request, rekey_request, terminate_request,
};
use futures::TryStreamExt;
use std::collections::BTreeSet;
use tonic::Status;

/// Events in the history of a tunnel or a connection.
const HISTORY: u32 = 30;

/// Seconds that a peer has to follow a redirect before the page reports on it.
const REDIRECT_WAIT: u32 = 10;

/// Seconds of a capture, unless the form says otherwise.
const CAPTURE_SECONDS: u32 = 10;

pub(super) fn routes() -> Router<Console> {
    Router::new()
        .route("/tunnels", get(list))
        .route("/tunnels/{spi}", get(page))
        .route("/tunnels/{spi}/rekey", post(rekey))
        .route(
            "/tunnels/{spi}/terminate",
            get(ask_to_terminate).post(terminate),
        )
        .route("/tunnels/{spi}/redirect", post(redirect))
        .route("/tunnels/{spi}/capture", post(capture))
}

fn parse_spi(text: &str) -> Result<u64, Failure> {
    let wrong = |_| Failure::not_found("The address has no SPI of up to 16 hexadecimal digits.");
    u64::from_str_radix(text.trim_start_matches("0x"), 16).map_err(wrong)
}

fn path_of(spi: u64) -> String {
    format!("/tunnels/{}", show::ike_spi(spi))
}

/// The page of the SAs that `filter` selects, at the position in the visit's query.
pub(super) async fn selected(
    visit: &Visit,
    filter: ListSasRequest,
) -> Result<Paged<IkeSa>, Failure> {
    let request = ListSasRequest {
        page_size: PAGE_SIZE,
        after: visit
            .query
            .optional("after")
            .map(|spi| parse_spi(&spi))
            .transpose()?,
        count_everywhere: true,
        ..filter
    };
    let sas = all(visit.api().list_sas(request)).await?;
    Ok(Paged::new(visit, sas, |sa| show::ike_spi(sa.id)))
}

/// The latest events that `filter` selects, newest first.
pub(super) async fn history(
    visit: &Visit,
    filter: WatchEventsRequest,
) -> Result<Vec<Event>, Status> {
    let request = WatchEventsRequest {
        last: HISTORY,
        ..filter
    };
    let events = all(visit.api().watch_events(request)).await?.into_iter();
    Ok(events.filter(|event| event.missed == 0).rev().collect())
}

#[derive(Template)]
#[template(path = "tunnels.html")]
struct List<'a> {
    visit: &'a Visit,
    sas: Paged<IkeSa>,
    gateways: Vec<ClusterGateway>,
}

impl List<'_> {
    /// The members that serve a gateway, and the one that the filter names.
    fn members(&self) -> BTreeSet<&str> {
        let owners = self.gateways.iter().map(|gateway| &gateway.member[..]);
        let all = owners.chain([self.visit.query.get("member")]);
        all.filter(|name| !name.is_empty()).collect()
    }

    fn is_filtered(&self) -> bool {
        self.visit.query.pairs().any(|(_, value)| !value.is_empty())
    }
}

async fn list(visit: Visit) -> Page {
    let query = &visit.query;
    let filter = ListSasRequest {
        search: query.get("search").trim_start_matches("0x").to_owned(),
        gateway: query.optional("gateway"),
        member: query.optional("member"),
        established_only: !query.has("unfinished"),
        ..ListSasRequest::default()
    };
    let sas = selected(&visit, filter).await?;
    let gateways = one(visit.api().list_gateways(ListGatewaysRequest {}))
        .await?
        .gateways;
    visit.render(&List {
        visit: &visit,
        sas,
        gateways,
    })
}

async fn find(visit: &Visit, spi: u64) -> Result<Option<IkeSa>, Status> {
    let request = ListSasRequest {
        ike: Some(spi),
        count_everywhere: true,
        ..ListSasRequest::default()
    };
    Ok(all(visit.api().list_sas(request)).await?.pop())
}

#[derive(Template)]
#[template(path = "tunnel.html")]
struct Tunnel<'a> {
    visit: &'a Visit,
    spi: u64,
    /// Absent once the SA has ended. Its history remains.
    sa: Option<IkeSa>,
    events: Vec<Event>,
}

async fn page(visit: Visit, Path(spi): Path<String>) -> Page {
    let spi = parse_spi(&spi)?;
    let filter = WatchEventsRequest {
        ike: Some(spi),
        ..WatchEventsRequest::default()
    };
    let (sa, events) = tokio::try_join!(find(&visit, spi), history(&visit, filter))?;
    if sa.is_none() && events.is_empty() {
        return Err(Failure::not_found(
            "There is no such tunnel, and no event of it is kept.",
        ));
    }
    visit.render(&Tunnel {
        visit: &visit,
        spi,
        sa,
        events,
    })
}

async fn rekey(Path(spi): Path<String>, Submitted(visit, form): Submitted) -> Page {
    let spi = parse_spi(&spi)?;
    let child = form.number("child")?;
    let target = child.map_or(
        rekey_request::Target::Ike(spi),
        rekey_request::Target::Child,
    );
    let request = RekeyRequest {
        target: Some(target),
        reauth: false,
    };
    let new = one(visit.api().rekey(request)).await?.spi;
    match child {
        Some(_) => done(&path_of(spi), "The Child SA has new keys."),
        None => done(&path_of(new), "The IKE SA has new keys."),
    }
}

async fn ask_to_terminate(visit: Visit, Path(spi): Path<String>) -> Page {
    visit.needs(Role::Operator)?;
    let sa = find(&visit, parse_spi(&spi)?).await?;
    let sa = sa.ok_or_else(|| Failure::not_found("The tunnel has ended, or has been rekeyed."))?;
    let confirmation = Confirmation {
        visit: &visit,
        question: format!("Terminate the tunnel of {}?", show::peer(&sa)),
        effect: "Its packets stop within a second. The peer may connect again.".to_owned(),
        button: "Terminate",
        back: path_of(sa.id),
        command: Command::new(&format!("terminate --ike 0x{}", show::ike_spi(sa.id))),
    };
    confirmation.show()
}

async fn terminate(Path(spi): Path<String>, Submitted(visit, _): Submitted) -> Page {
    let spi = parse_spi(&spi)?;
    let target = Some(terminate_request::Target::Ike(spi));
    visit.api().terminate(TerminateRequest { target }).await?;
    done(&path_of(spi), "The tunnel is terminated.")
}

async fn redirect(Path(spi): Path<String>, Submitted(visit, form): Submitted) -> Page {
    let spi = parse_spi(&spi)?;
    let request = RedirectRequest {
        ikes: vec![spi],
        to: form.optional("to"),
        wait: REDIRECT_WAIT,
        ..RedirectRequest::default()
    };
    let peer = all(visit.api().redirect(request))
        .await?
        .pop()
        .unwrap_or_default();
    let outcome = match peer.outcome() {
        RedirectOutcome::Left => format!("The peer has left for {}.", peer.to()),
        RedirectOutcome::Stayed => format!("The peer has not left within {REDIRECT_WAIT} s."),
        RedirectOutcome::Lost => format!("The peer has left, and not arrived at {}.", peer.to()),
        RedirectOutcome::Closed => "The tunnel has ended for another reason.".to_owned(),
        RedirectOutcome::Skipped | RedirectOutcome::Unspecified => {
            "The peer was not asked.".to_owned()
        }
    };
    done(
        &path_of(spi),
        &format!("{outcome} {}", show::sentence(peer.problem())),
    )
}

/// The file is sent as it is captured. It has no keys.
async fn capture(Path(spi): Path<String>, Submitted(visit, form): Submitted) -> Page {
    let spi = parse_spi(&spi)?;
    let request = CaptureRequest {
        target: Some(capture_request::Target::Ike(spi)),
        seconds: form.number("seconds")?.unwrap_or(CAPTURE_SECONDS),
        ..CaptureRequest::default()
    };
    let chunks = one(visit.api().capture(request)).await?;
    let file = format!(
        "attachment; filename=\"tunnel-{}.pcapng\"",
        show::ike_spi(spi)
    );
    let headers = [
        (CONTENT_TYPE, "application/x-pcapng".to_owned()),
        (CONTENT_DISPOSITION, file),
    ];
    Ok((
        headers,
        Body::from_stream(chunks.map_ok(|chunk| chunk.pcapng)),
    )
        .into_response())
}
