//! Extends the sequence number reservations of Child SAs: before they run out, and to skip numbers.

use crate::service::GatewayService;
use evergate_catalog::log;
use evergate_dataplane::PlaneError;
use evergate_ike::sa::SaCommand;
use evergate_state::{Command, MAX_EXTENSION, Outcome};
use evergate_tasks::Task;
use std::sync::{Arc, atomic::Ordering};

evergate_catalog::limits! {
    /// Minimum reservation extension, in sequence numbers. One commit for many packets.
    const LEAST_EXTENSION: u64 = 1 << 20;
}

/// An extension covers this many seconds at the observed peak rate. The data plane asks again until
/// it has enough numbers to outlast a loss of quorum.
const EXTENSION_SECONDS: u64 = 150;

evergate_catalog::limits! {
    /// Remaining 32-bit sequence numbers that trigger a Child SA rekey. Early enough at any packet
    /// rate.
    const SPACE_LEFT: u64 = 1 << 30;
}

/// The maximum number of sequence numbers skipped for a peer: the largest delta that RFC 6311 §5.2
/// suggests, and well below the 2^32 that an ESN receiver can bridge.
const MAX_SKIP: u64 = 1 << 30;

/// Reserves more sequence numbers for a Child SA.
pub async fn extend(service: Arc<GatewayService>, spi_in: u32, rate: u64) {
    let more = rate.saturating_mul(EXTENSION_SECONDS);
    reserve(&service, spi_in, more.clamp(LEAST_EXTENSION, MAX_EXTENSION)).await;
    rekey_if_short(&service, spi_in);
}

/// Skips outbound sequence numbers for a peer (RFC 6311 §5.2). The skipped numbers are reserved
/// first, so the Child SA has as many left as before, and a successor starts beyond them too. A
/// Child SA that cannot skip that far keeps sending without the skip, and is rekeyed.
pub(crate) async fn skip(service: &GatewayService, spi_in: u32, delta: u64) {
    let Some(unreserved) = service.parts.log.read(|state| state.unreserved(spi_in)) else {
        return;
    };
    if delta > MAX_SKIP.min(unreserved.saturating_sub(MAX_EXTENSION)) {
        return rekey(service, spi_in);
    }
    reserve(service, spi_in, delta).await;
    // The data plane may hold the Child SA for a later epoch by now.
    if !service.passive.is_cancelled() {
        log_refusal(spi_in, service.parts.plane.skip(spi_in, delta));
        rekey_if_short(service, spi_in);
    }
}

/// Commits `count` more numbers, and gives them to the data plane.
async fn reserve(service: &GatewayService, spi_in: u32, count: u64) {
    let part = |n| (spi_in, MAX_EXTENSION.min(count - n * MAX_EXTENSION));
    let outcome = service.parts.log.propose(Command::ExtendReservations {
        gateway: service.gateway,
        epoch: service.epoch,
        children: (0..count.div_ceil(MAX_EXTENSION)).map(part).collect(),
    });
    match outcome.await {
        Ok(Outcome::Reserved(ranges)) => {
            service
                .parts
                .events
                .extensions
                .fetch_add(1, Ordering::Relaxed);
            for (spi, range) in ranges {
                log_refusal(spi, service.parts.plane.extend(spi, range));
            }
        }
        Ok(Outcome::Refused(refusal)) if refusal.is_loss() => service.go_passive(&refusal),
        Ok(Outcome::Refused(refusal)) => log!(
            ReservationRefused,
            spi_in = format_args!("{spi_in:08x}"),
            "no sequence numbers were reserved: {refusal}"
        ),
        Ok(_) => log!(
            ReservationRefused,
            "a reservation had an unexpected outcome"
        ),
        Err(failed) => service.go_passive(&failed),
    }
}

fn log_refusal(spi_in: u32, done: Result<(), PlaneError>) {
    if let Err(e) = done {
        log!(
            ReservationRefused,
            spi_in = format_args!("{spi_in:08x}"),
            "the data plane refused a sequence number reservation: {e}"
        );
    }
}

/// Rekeys a Child SA before its sequence numbers run out.
fn rekey_if_short(service: &GatewayService, spi_in: u32) {
    let unreserved = service.parts.log.read(|state| state.unreserved(spi_in));
    if unreserved.is_some_and(|left| left < SPACE_LEFT) {
        rekey(service, spi_in);
    }
}

fn rekey(service: &GatewayService, spi_in: u32) {
    if let Some(sa) = service.parts.log.read(|state| state.spi_owner(spi_in)) {
        log!(SequenceNumbersLow, %sa, spi_in = format_args!("{spi_in:08x}"), "rekeying before the sequence numbers run out");
        // The caller may be the worker, which must not wait for its own queue.
        Task::essential("reservation").spawn(
            service
                .workers
                .command(sa, SaCommand::VolumeLimit(Some(spi_in))),
        );
    }
}
