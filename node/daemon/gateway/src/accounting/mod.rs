//! RADIUS accounting sessions. The member that owns a gateway reports the traffic of its sessions,
//! ends sessions that have timed out, and sends the accounting records.
//!
//! Every decision is committed before it takes effect, so a successor only has to read the
//! replicated sessions and continue.

mod accounting_on;
pub(crate) mod meter;
mod outbox;
pub mod record;
pub mod supervision;

use crate::{children::counters::traffic_of, lifetimes::volume::users, service::GatewayService};
use evergate_catalog::log;
use evergate_dataplane::ChildStats;
use evergate_model::SaId;
use evergate_state::{EndCause, SessionStage};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Serves the sessions until the service stops.
pub(crate) async fn run(service: Arc<GatewayService>, stop: CancellationToken) {
    let settling = stop.run_until_cancelled(supervision::settle(&service));
    let both = async { tokio::join!(settling, outbox::run(&service, &stop)) };
    service.passive.run_until_cancelled(both).await;
}

/// Starts counting an installed Child SA, for its session and its user. `so_far` is the traffic
/// that the SA carried before this service knew it.
pub(crate) fn watch(service: &GatewayService, spi_in: u32, so_far: Option<&ChildStats>) {
    let session = service.parts.log.read(|state| {
        let id = state.session_of_child(spi_in)?;
        Some((id, state.session((service.gateway, id))?.traffic))
    });
    let so_far = so_far.map(traffic_of).unwrap_or_default();
    users::watch(service, spi_in, so_far);
    if let Some(session) = session {
        service.meter.watch(session, spi_in, so_far);
    }
}

/// Logs why the session of an IKE SA ends, if the cause is a session timeout or a
/// Disconnect-Request.
pub(crate) fn log_ending(service: &GatewayService, sa: SaId) {
    let session = service.parts.log.read(|state| {
        let id = state.session_of(sa)?;
        Some((id, state.session((service.gateway, id))?.stage))
    });
    if let Some((session, SessionStage::Ending(cause))) = session {
        let why = match cause {
            EndCause::IdleTimeout => "the Idle-Timeout has expired without traffic",
            EndCause::SessionTimeout => "the Session-Timeout has expired",
            _ => "a Disconnect-Request was received",
        };
        log!(SessionEnding, %sa, %session, "ending a session: {why}");
    }
}
