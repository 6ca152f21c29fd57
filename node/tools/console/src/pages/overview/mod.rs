//! The first page: the cluster as it is now, its last hour, and what needs attention.

mod chart;
mod drawing;

use super::{
    Console, Failure, Page, all, connections, one, remote_access, show,
    takeovers::Timeline,
    visit::{Submitted, Visit, done},
};
use askama::Template;
use axum::extract::State;
use chart::Chart;
use drawing::Drawing;
use evergate_proto::admin::{
    Alert, Connection, DiagnoseRequest, DiagnoseResponse, GetHistoryRequest, GetTopologyRequest,
    ListAlertsRequest, ListConnectionsRequest, ListGatewaysRequest, ListMembersRequest,
    ListTakeoversRequest, SinglePointOfFailure, TrafficSummary,
};

/// Takeovers that are marked in the charts.
const MARKED_TAKEOVERS: u32 = 20;

/// Sites that are listed as down.
const DOWN_SITES: usize = 8;

#[derive(Template)]
#[template(path = "overview.html")]
struct Overview<'a> {
    visit: &'a Visit,
    charts: [Chart; 3],
    drawing: Drawing,
    alerts: Vec<Alert>,
    traffic: TrafficSummary,
    weak_points: Vec<SinglePointOfFailure>,
    latest: Option<Timeline>,
    /// One more than is shown, if there are so many.
    down: Vec<Connection>,
    devices_to_approve: u64,
}

pub(super) async fn page(visit: Visit) -> Page {
    let latest = ListTakeoversRequest {
        page_size: MARKED_TAKEOVERS,
    };
    let not_working = ListConnectionsRequest {
        remote_access: Some(false),
        not_working: true,
        page_size: u32::try_from(DOWN_SITES + 1).unwrap_or(0),
        ..ListConnectionsRequest::default()
    };
    let (history, topology, members, gateways, alerts, takeovers, down) = tokio::try_join!(
        async { one(visit.api().get_history(GetHistoryRequest {})).await },
        async { one(visit.api().get_topology(GetTopologyRequest {})).await },
        async { one(visit.api().list_members(ListMembersRequest {})).await },
        async { one(visit.api().list_gateways(ListGatewaysRequest {})).await },
        async { one(visit.api().list_alerts(ListAlertsRequest {})).await },
        async { one(visit.api().list_takeovers(latest)).await },
        async { all(visit.api().list_connections(not_working)).await },
    )?;
    let people = remote_access::state(&visit).await?;
    let marks = Vec::from_iter(takeovers.takeovers.iter().map(|takeover| takeover.began_ms));
    visit.render(&Overview {
        visit: &visit,
        charts: chart::all(&history, visit.status.ike_established, &marks),
        drawing: Drawing::new(members.members, gateways.gateways, &topology),
        alerts: alerts.alerts,
        traffic: alerts.traffic.unwrap_or_default(),
        weak_points: topology.single_points_of_failure,
        latest: takeovers.takeovers.into_iter().next().map(Timeline::new),
        down,
        devices_to_approve: people.devices_awaiting_approval,
    })
}

#[derive(Template)]
#[template(path = "findings.html")]
struct Findings<'a> {
    visit: &'a Visit,
    diagnosis: DiagnoseResponse,
}

/// The doctor's findings cost every member some work, so the overview fetches this page less often
/// than the rest.
pub(super) async fn findings(visit: Visit) -> Page {
    let diagnosis = one(visit.api().diagnose(DiagnoseRequest {})).await?;
    visit.render(&Findings {
        visit: &visit,
        diagnosis,
    })
}

/// The demo's button.
pub(super) async fn kill(State(console): State<Console>, Submitted(visit, _): Submitted) -> Page {
    visit.needs(evergate_proto::admin::Role::Operator)?;
    let action = console
        .demo
        .ok_or_else(|| Failure::not_found("This is not the demo."))?;
    done("/", &show::sentence(&action().await))
}
