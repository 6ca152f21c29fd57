//! The sessions that RADIUS knows of, as the owner of their gateway serves them: it reports their
//! traffic, ends those whose time is over, and sends their accounting records.
//!
//! Every decision is committed before it takes effect, so a successor only has to look at the
//! replicated sessions and go on.

mod accounting_on;
pub(crate) mod meter;
mod outbox;
pub mod record;
pub mod supervision;

use crate::{children::counters::traffic_of, service::GatewayService};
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

/// Counts a Child SA that is installed, if it belongs to a session. `so_far` is what it has carried
/// before this service knew it.
pub(crate) fn watch(service: &GatewayService, spi_in: u32, so_far: Option<&ChildStats>) {
    let session = service.parts.log.read(|state| {
        let id = state.session_of_child(spi_in)?;
        Some((id, state.session((service.gateway, id))?.traffic))
    });
    if let Some(session) = session {
        let so_far = so_far.map(traffic_of).unwrap_or_default();
        service.meter.watch(session, spi_in, so_far);
    }
}

/// Logs why the session of an IKE SA ends, if its end is the session's doing.
pub(crate) fn log_ending(service: &GatewayService, sa: SaId) {
    let session = service.parts.log.read(|state| {
        let id = state.session_of(sa)?;
        Some((id, state.session((service.gateway, id))?.stage))
    });
    if let Some((session, SessionStage::Ending(cause))) = session {
        let why = match cause {
            EndCause::IdleTimeout => "it has had no traffic for its Idle-Timeout",
            EndCause::SessionTimeout => "its Session-Timeout is over",
            _ => "a Disconnect-Request asks for it",
        };
        log!(SessionEnding, %sa, %session, "ending a session: {why}");
    }
}
