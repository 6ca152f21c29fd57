//! Replicates the edges of anti-replay windows, so that a successor rejects packets received before
//! the takeover.
//!
//! Reports are advisory: they are coalesced and nothing waits for them. Packets received after the
//! last report can be replayed after a takeover.

use crate::service::GatewayService;
use evergate_catalog::log;
use evergate_state::{Command, Outcome};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

/// Reporting interval, which bounds how long a recorded packet is useful to an attacker.
const PERIOD: Duration = Duration::from_millis(100);

/// Maximum number of edges per command, which must fit into one log entry.
const AT_ONCE: usize = 16_384;

/// Reports until the member stops.
pub(crate) async fn run(service: Arc<GatewayService>, stop: CancellationToken) {
    let mut period = interval(PERIOD);
    period.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut reported: BTreeMap<u32, u64> = BTreeMap::new();
    loop {
        tokio::select! {
            () = stop.cancelled() => return report(&service, &mut reported).await,
            () = service.passive.cancelled() => return,
            _ = period.tick() => report(&service, &mut reported).await,
        }
    }
}

/// Reports what has changed since the last time.
async fn report(service: &GatewayService, reported: &mut BTreeMap<u32, u64>) {
    let active = service.activity.take();
    let mut changed = changes(reported, &active, |spis| service.plane.replay_edges(spis));
    service.log.read(|state| {
        changed.retain(|(spi, _)| {
            let owner = state.spi_owner(*spi).and_then(|sa| state.sa(sa));
            owner.is_some_and(|record| record.gateway == service.gateway)
        });
    });
    for edges in changed.chunks(AT_ONCE) {
        let command = Command::ReportReplayEdges {
            gateway: service.gateway,
            epoch: service.epoch,
            edges: edges.to_vec(),
        };
        match service.log.propose(command).await {
            Ok(Outcome::Refused(refusal)) => {
                log!(
                    ReportRefused,
                    "the replicated state refused a report: {refusal}"
                );
            }
            Ok(_) => {}
            Err(failed) => return service.go_passive(&failed),
        }
    }
}

/// Returns the edges that have moved, among the `active` Child SAs and those of the last round.
/// `reported` keeps the edges of the active ones for the next round.
fn changes(
    reported: &mut BTreeMap<u32, u64>,
    active: &[u32],
    edges_of: impl Fn(&[u32]) -> Vec<(u32, u64)>,
) -> Vec<(u32, u64)> {
    let mut edges = edges_of(active);
    let before = std::mem::replace(reported, edges.iter().copied().collect());
    let now_idle = before.keys().filter(|spi| !reported.contains_key(spi));
    edges.extend(edges_of(&now_idle.copied().collect::<Vec<_>>()));
    edges.retain(|(spi, edge)| before.get(spi) != Some(edge));
    edges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_changed_is_reported() {
        let mut reported = BTreeMap::new();
        let mut round = |active: &[u32], edges: [u64; 2]| {
            changes(&mut reported, active, |spis| {
                spis.iter().map(|&spi| (spi, edges[spi as usize])).collect()
            })
        };
        assert_eq!(round(&[0, 1], [5, 7]), [(0, 5), (1, 7)]);
        assert_eq!(round(&[0, 1], [5, 8]), [(1, 8)]);
        assert_eq!(
            round(&[], [6, 8]),
            [(0, 6)],
            "a packet that came as the round ended"
        );
        assert_eq!(round(&[], [9, 9]), [], "idle Child SAs are not looked at");
        assert!(reported.is_empty());
    }
}
