//! Closes the anti-replay windows after a takeover, with peers that support it (RFC 6311 §5.2).
//!
//! Traffic never waits for this: until a peer has answered, packets above the last reported edge
//! are accepted (§8.2).

use crate::service::GatewayService;
use evergate_catalog::log;
use evergate_dataplane::{ChildStats, DropReason, PlaneError};
use evergate_ike::{
    record::{AnyPhase, Record, ReplayEdge},
    sa::SaCommand,
};
use evergate_model::SaId;
use evergate_tasks::contain_future;
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Time for packets in flight to arrive, before sequence numbers jump and before a window closes.
pub(crate) const SETTLE: Duration = Duration::from_secs(1);

/// A handover this soon after a takeover may have interrupted its synchronisation.
const RECENT: Duration = Duration::from_secs(300);

/// Pause after each IKE SA, which leaves the log to others (§7).
const PACE: Duration = Duration::from_millis(1);

/// Interval between checks of a window that was closed ahead of the peer's packets.
const WATCH: Duration = Duration::from_secs(2);

evergate_catalog::limits! {
    /// Interval between checks of the replay windows that a gateway closed after a takeover. Every
    /// idle Child SA is checked until its rekey, and a check of a kernel state takes two system
    /// calls under the data plane's lock; with 10,000 of them, `replay-window-ahead` can take a
    /// minute.
    pub(crate) const LOOK: Duration = Duration::from_millis(5);
}

/// Asks the peers to skip sequence numbers, if the gateway was taken over.
pub(crate) async fn run(service: Arc<GatewayService>, stop: CancellationToken) {
    let taken_over = service
        .parts
        .log
        .read(|state| state.gateway(service.gateway)?.taken_over);
    let now = service.parts.local.clock.now();
    if taken_over.is_some_and(|at| now.since(at) < RECENT) {
        let asked = service.passive.run_until_cancelled(ask_all(&service));
        stop.run_until_cancelled(asked).await;
    }
}

async fn ask_all(service: &GatewayService) {
    sleep(SETTLE).await;
    let supports = |r: &&Arc<Record>| r.phase.established().is_some_and(|e| e.replay_counter_sync);
    let records: Vec<Arc<Record>> = service.parts.log.read(|state| {
        state
            .sas_of(service.gateway)
            .filter(supports)
            .cloned()
            .collect()
    });
    for record in records {
        let spis: Vec<u32> = record.children().iter().map(|c| c.spi_in).collect();
        // This leaves out Child SAs that have received nothing. The peer may not have installed
        // them yet, and would then start their sequence numbers at one.
        let edges = service.parts.plane.replay_edges(&spis).into_iter();
        let edges: Vec<_> = edges
            .map(|(spi_in, number)| ReplayEdge { spi_in, number })
            .collect();
        // The IKE SA may have been rekeyed since it was listed.
        let owner = service
            .parts
            .log
            .read(|state| edges.iter().find_map(|e| state.spi_owner(e.spi_in)));
        if let Some(sa) = owner {
            service
                .workers
                .command(sa, SaCommand::SyncReplayCounters(edges))
                .await;
            sleep(PACE).await;
        }
    }
}

/// Rejects the sequence numbers that the peer reports to have skipped.
pub(crate) async fn close_window(service: Arc<GatewayService>, edge: ReplayEdge) {
    let close = async {
        sleep(SETTLE).await;
        let spi_in = format!("{:08x}", edge.spi_in);
        let before = service
            .parts
            .plane
            .stats(edge.spi_in)
            .map_or(0, |s| refused(&s));
        match service
            .parts
            .plane
            .raise_replay_edge(edge.spi_in, edge.number)
        {
            Ok(()) => {
                log!(ReplayWindowClosed, %spi_in, edge = edge.number, "packets from before the takeover are refused now");
                watch(&service, edge, before).await;
            }
            Err(PlaneError::NoSuchChild(_)) => {}
            Err(e) => {
                log!(PlaneRefused, %spi_in, "the data plane refused a replay edge: {e}");
                // The data plane may have removed the inbound state and failed to create the new
                // one.
                rekey(&service, edge.spi_in).await;
            }
        }
    };
    let close_or_replace = async {
        if contain_future("replay-window", close).await.is_none() {
            rekey(&service, edge.spi_in).await;
        }
    };
    tokio::select! {
        biased;
        () = service.passive.cancelled() => {}
        () = close_or_replace => {}
    }
}

/// Waits for a packet above the edge. If only rejected packets arrive, the peer may have answered
/// without skipping, and a rekey restores its traffic (invariant 10).
async fn watch(service: &GatewayService, edge: ReplayEdge, refused_before: u64) {
    let ReplayEdge { spi_in, number } = edge;
    loop {
        service.replay.window_checks.wait(LOOK).await;
        match service
            .parts
            .plane
            .stats(spi_in)
            .filter(|s| s.replay_edge <= number)
        {
            None => return,
            Some(stats) if refused(&stats) > refused_before => break,
            Some(_) => sleep(WATCH).await,
        }
    }
    if let Some(sa) = rekey(service, spi_in).await {
        log!(ReplayWindowAhead, %sa, spi_in = format_args!("{spi_in:08x}"), "only old sequence numbers arrive since the peer agreed to skip them; rekeying");
    }
}

/// Starts to replace a Child SA, and returns its IKE SA.
async fn rekey(service: &GatewayService, spi_in: u32) -> Option<SaId> {
    let sa = service.parts.log.read(|state| state.spi_owner(spi_in))?;
    service
        .workers
        .command(sa, SaCommand::RekeyChild(spi_in))
        .await;
    Some(sa)
}

/// Counts packets that may have been below the replay window. With ESN, they fail the integrity
/// check.
fn refused(stats: &ChildStats) -> u64 {
    stats.drops.get(DropReason::Replay) + stats.drops.get(DropReason::NotAuthentic)
}
