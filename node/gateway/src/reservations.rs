//! Extends the sequence number reservations of Child SAs before they run out.

use crate::{mailbox::WorkerMessage, service::GatewayService};
use evergate_ike::sa;
use evergate_state::{Command, Outcome};
use std::sync::Arc;
use tracing::{info, warn};

/// Minimum extension of a reservation.
const LEAST_EXTENSION: u64 = 1 << 16;

/// An extension covers this many seconds at twice the observed peak rate.
const EXTENSION_SECONDS: u64 = 10;

/// An SA with 32-bit sequence numbers is rekeyed when fewer than this remain.
const SPACE_LEFT: u64 = 1 << 30;

/// Reserves more sequence numbers for a Child SA.
pub async fn extend(service: Arc<GatewayService>, spi_in: u32, rate: u64) {
    let more = rate
        .saturating_mul(2 * EXTENSION_SECONDS)
        .max(LEAST_EXTENSION);
    let outcome = service.log.propose(Command::ExtendReservations {
        gateway: service.gateway,
        epoch: service.epoch,
        children: vec![(spi_in, more)],
    });
    match outcome.await {
        Ok(Outcome::Reserved(ranges)) => {
            for (spi, range) in ranges {
                let end = range.end;
                if let Err(e) = service.plane.extend(spi, range) {
                    warn!(
                        event = "extend-refused",
                        spi_in = format_args!("{spi:08x}"),
                        "the data plane refused a sequence number reservation: {e}"
                    );
                }
                rekey_if_short(&service, spi, end).await;
            }
        }
        Ok(Outcome::Refused(refusal)) if refusal.is_loss() => service.go_passive(&refusal),
        Ok(other) => warn!(
            event = "extend-refused",
            spi_in = format_args!("{spi_in:08x}"),
            "no sequence numbers were reserved: {other:?}"
        ),
        Err(failed) => service.go_passive(&failed),
    }
}

/// Rekeys a Child SA before its 32-bit sequence numbers run out.
async fn rekey_if_short(service: &GatewayService, spi_in: u32, end: u64) {
    let owner = service.log.read(|state| {
        let sa = state.spi_owner(spi_in)?;
        let child = state
            .sa(sa)?
            .children()
            .iter()
            .find(|c| c.spi_in == spi_in)?;
        (!child.suite.esn && end + SPACE_LEFT > 1 << 32).then_some(sa)
    });
    if let Some(sa) = owner
        && let Some(worker) = service.workers.of(sa)
    {
        info!(event = "sequence-space-short", %sa, spi_in = format_args!("{spi_in:08x}"), "rekeying before the sequence numbers run out");
        let command = WorkerMessage::Command {
            sa,
            command: sa::SaCommand::VolumeLimit(Some(spi_in)),
            watcher: None,
            reply: None,
        };
        let _ = worker.send(command).await;
    }
}
