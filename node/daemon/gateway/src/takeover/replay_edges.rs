//! Replicates the edges of anti-replay windows, so that a successor rejects packets received before
//! the takeover.
//!
//! Edges are [shared](crate::service::Process::share_edges) outside the log, and committed only
//! rarely, or if a member may lack them. Nothing waits for either. Packets received after the last
//! report can be replayed after a takeover.

use crate::service::GatewayService;
use evergate_model::UnixMillis;
use evergate_state::{Command, State};
use futures::{
    FutureExt,
    future::{BoxFuture, Fuse, FusedFuture},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

evergate_catalog::limits! {
    /// Least time between two reports of replay edges, and the time in which all members must
    /// confirm a report. Packets of this time can be replayed after a takeover.
    const PERIOD: Duration = Duration::from_millis(100);
    /// Longest time for which a replay edge is streamed but not committed. It matters only to a
    /// member that is new or has lost its file `replay-edges`, and takes a gateway before any
    /// stream reaches it.
    const COMMIT_DELAY: Duration = Duration::from_secs(60);
}

/// Maximum number of edges per command, which must fit into one log entry.
const AT_ONCE: usize = 16_384;

/// The replay edge of a Child SA, as members keep it outside the log. Of two edges for one SPI, the
/// greater is the later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RecentEdge {
    /// When the Child SA was created, which tells it from others that had the same SPI.
    pub created: UnixMillis,
    /// The highest sequence number that was received.
    pub number: u64,
}

/// Edges by inbound SPI.
type Edges = Vec<(u32, u64)>;

/// Reports until the member stops.
pub(crate) async fn run(service: Arc<GatewayService>, stop: CancellationToken) {
    let mut reporter = Reporter::new(&service);
    let reporting = service.passive.run_until_cancelled(reporter.run());
    if stop.run_until_cancelled(reporting).await.is_none() && !service.passive.is_cancelled() {
        reporter.read();
        reporter.commit().await;
    }
}

struct Reporter<'a> {
    service: &'a GatewayService,
    /// The edges of the Child SAs that were active in the last round.
    reported: BTreeMap<u32, u64>,
    /// The edges that the log lacks.
    uncommitted: BTreeMap<u32, u64>,
    /// When those are committed.
    commit_at: Option<Instant>,
}

impl<'a> Reporter<'a> {
    /// Begins with the edges that a predecessor has left uncommitted.
    fn new(service: &'a GatewayService) -> Self {
        let parts = &service.parts;
        let records = parts
            .log
            .read(|s| Vec::from_iter(s.sas_of(service.gateway).cloned()));
        let children = records.iter().flat_map(|record| record.children());
        let recent = |child| super::recent_edge(service, child).map(|edge| (child.spi_in, edge));
        let mut edges: Edges = children.filter_map(recent).collect();
        parts
            .log
            .read(|state| edges.retain(|&(spi, edge)| state.replay_edge(spi) < Some(edge)));
        Self {
            service,
            reported: BTreeMap::new(),
            commit_at: (!edges.is_empty()).then(Instant::now),
            uncommitted: edges.into_iter().collect(),
        }
    }

    /// Never returns. Edges are shared also while a commit waits for a majority.
    async fn run(&mut self) {
        let activity = &self.service.replay.activity;
        let mut committing = Fuse::terminated();
        let mut next_round = Instant::now();
        loop {
            let is_idle = self.reported.is_empty();
            let round = async {
                if is_idle {
                    activity.begun().await;
                }
                sleep_until(next_round).await;
            };
            let commit_at = self.commit_at.filter(|_| committing.is_terminated());
            tokio::select! {
                biased;
                committed = &mut committing => self.forget(committed),
                () = sleep_until(commit_at.unwrap_or(next_round)), if commit_at.is_some() => {
                    committing = self.commit().fuse();
                }
                () = round => {
                    next_round = Instant::now() + PERIOD;
                    self.share().await;
                }
            }
        }
    }

    /// Returns the edges that have moved since the last time.
    fn read(&mut self) -> Vec<(u32, Option<RecentEdge>)> {
        let service = self.service;
        let parts = &self.service.parts;
        let active = service.replay.activity.take();
        let changed = changes(&mut self.reported, &active, |s| parts.plane.replay_edges(s));
        let recent = |state: &State, (spi_in, number): (u32, u64)| {
            let record = state.sa(state.spi_owner(spi_in)?);
            let record = record.filter(|record| record.gateway == service.gateway)?;
            let created = (record.children().iter().find(|c| c.spi_in == spi_in))?.created;
            Some((spi_in, RecentEdge { created, number }))
        };
        let edges = parts
            .log
            .read(|state| Vec::from_iter(changed.iter().filter_map(|edge| recent(state, *edge))));
        self.uncommitted
            .extend(edges.iter().map(|(spi, edge)| (*spi, edge.number)));
        edges.into_iter().map(|(spi, e)| (spi, Some(e))).collect()
    }

    async fn share(&mut self) {
        let edges = self.read();
        if edges.is_empty() {
            return;
        }
        let shared = self
            .service
            .parts
            .process
            .share_edges(self.service.gateway, edges);
        let delay = match timeout(PERIOD, shared).await {
            Ok(true) => COMMIT_DELAY,
            Ok(false) | Err(_) => Duration::ZERO,
        };
        let due = Instant::now() + delay;
        self.commit_at = Some(self.commit_at.map_or(due, |at| at.min(due)));
    }

    /// Commits the uncommitted edges, and returns them. If the log fails, the service is passive.
    fn commit(&mut self) -> BoxFuture<'a, Edges> {
        self.commit_at = None;
        let service = self.service;
        let all = Vec::from_iter(self.uncommitted.clone());
        Box::pin(async move {
            for edges in all.chunks(AT_ONCE) {
                let command = Command::ReportReplayEdges {
                    gateway: service.gateway,
                    epoch: service.epoch,
                    edges: edges.to_vec(),
                };
                if !service.report(command).await {
                    return Vec::new();
                }
            }
            all
        })
    }

    /// Stops sharing those committed edges that have not moved since.
    fn forget(&mut self, mut committed: Edges) {
        committed.retain(|(spi, edge)| self.uncommitted.get(spi) == Some(edge));
        for (spi, _) in &committed {
            self.uncommitted.remove(spi);
        }
        let gone = committed.into_iter().map(|(spi, _)| (spi, None)).collect();
        drop(
            self.service
                .parts
                .process
                .share_edges(self.service.gateway, gone),
        );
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
