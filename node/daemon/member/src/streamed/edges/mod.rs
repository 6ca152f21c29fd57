//! Replay edges that are not committed yet.
//!
//! Every member keeps those of all gateways in a [`file`](mod@file): the owner as it reads them
//! from its data plane, and the others as the owner's stream brings them. The streamed table of a
//! gateway only delivers edges, and has none that the log has.

mod file;

use super::{
    Kind,
    table::{Change, Tables},
    topic::{Stage, Topic},
    worker::WorkerCommand,
};
use evergate_gateway::{log::ReplicatedLog, takeover::RecentEdge};
use evergate_model::GatewayId;
use evergate_state::State;
use file::EdgeFile;
use futures::{FutureExt, future::BoxFuture};
use std::{
    future::ready,
    io,
    os::fd::BorrowedFd,
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering},
        mpsc::{Receiver, Sender, channel},
    },
    time::Instant,
};
use tokio::sync::{mpsc, oneshot};

/// The name of the file in `state_dir`.
const FILE: &str = "replay-edges";

/// The edges that are compared with the replicated state under one lock. Fewer are never pruned.
const PORTION: usize = 1024;

/// Changes of a gateway's table.
type Changes = (GatewayId, Vec<Change<u32, RecentEdge>>);

/// The recent replay edges of a member.
pub struct RecentEdges {
    file: EdgeFile,
    log: ReplicatedLog,
    /// The number of edges at which those that nobody needs are removed.
    prune_at: AtomicUsize,
    /// Whether the member is standalone, and so has nobody to stream to.
    is_alone: bool,
    /// The way to the topic, once it runs. The topic ends with the last strong sender of commands.
    topic: OnceLock<(Sender<Changes>, mpsc::WeakUnboundedSender<WorkerCommand>)>,
}

impl RecentEdges {
    /// Reads the edges that earlier processes have left in a state directory.
    ///
    /// # Errors
    /// If the thread that writes the file cannot be started.
    pub(crate) fn open(state_dir: &Path, log: ReplicatedLog, is_alone: bool) -> io::Result<Self> {
        Ok(Self {
            file: EdgeFile::open(state_dir.join(FILE))?,
            log,
            prune_at: AtomicUsize::new(PORTION),
            is_alone,
            topic: OnceLock::new(),
        })
    }

    /// The latest edge that this member knows for an inbound SPI.
    pub(crate) fn get(&self, spi_in: u32) -> Option<RecentEdge> {
        self.file.get(spi_in)
    }

    /// See [`Process::share_edges`](evergate_gateway::service::Process::share_edges).
    pub(crate) fn share(
        &self,
        gateway: GatewayId,
        changes: Vec<(u32, Option<RecentEdge>)>,
    ) -> BoxFuture<'static, bool> {
        let is_kept = self.keep(&changes);
        let Some((topic, commands)) = self.topic.get() else {
            return ready(is_kept && self.is_alone).boxed();
        };
        let (done, confirmed) = oneshot::channel();
        if let (Ok(()), Some(commands)) = (topic.send((gateway, changes)), commands.upgrade()) {
            let _ = commands.send(WorkerCommand::Confirm(done));
        }
        async move { confirmed.await.is_ok() && is_kept }.boxed()
    }

    /// Returns whether the member's next process can expect to find the edges.
    fn keep(&self, changes: &[Change<u32, RecentEdge>]) -> bool {
        if self.file.count() >= self.prune_at.load(Ordering::Relaxed) {
            for portion in self.file.list().chunks(PORTION) {
                let mut needless = portion.to_vec();
                self.log
                    .read(|state| needless.retain(|edge| !is_needed(state, *edge)));
                self.file.forget(&needless);
            }
            let next = PORTION.max(2 * self.file.count());
            self.prune_at.store(next, Ordering::Relaxed);
        }
        let edges = changes.iter().filter_map(|(spi, e)| Some((*spi, (*e)?)));
        self.file.raise(edges)
    }
}

fn is_needed(state: &State, (spi_in, edge): (u32, RecentEdge)) -> bool {
    match state.spi_owner(spi_in) {
        Some(_) => state.replay_edge(spi_in) < Some(edge.number),
        // The stream can be ahead of the log.
        None => edge.created >= state.clock(),
    }
}

/// The topic: the edges of a gateway by inbound SPI.
pub(super) struct Edges {
    recent: Arc<RecentEdges>,
    own: Receiver<Changes>,
}

impl Edges {
    /// Creates the topic, whose thread takes these commands.
    pub(super) fn new(
        recent: Arc<RecentEdges>,
        commands: &mpsc::UnboundedSender<WorkerCommand>,
    ) -> Self {
        let (sender, own) = channel();
        let _ = recent.topic.set((sender, commands.downgrade()));
        Self { recent, own }
    }
}

impl Topic for Edges {
    const KIND: Kind = Kind::Edges;
    const LIMIT: usize = file::MAX_EDGES;
    type Key = u32;
    type Value = RecentEdge;

    fn notifications(&self) -> Option<BorrowedFd<'_>> {
        None
    }

    fn work(&mut self, tables: &mut Tables<u32, RecentEdge>) -> Option<Instant> {
        for (gateway, changes) in self.own.try_iter() {
            let Some(table) = tables.get_mut(&gateway).filter(|table| table.is_owned) else {
                continue;
            };
            for (spi_in, edge) in changes {
                match edge {
                    Some(edge) => table.insert(spi_in, edge),
                    None => drop(table.remove(&spi_in)),
                }
            }
        }
        for copy in tables.values_mut() {
            if !copy.is_owned && copy.has_changes() {
                self.recent.keep(&copy.take_changes(usize::MAX));
            }
        }
        None
    }

    fn enter(&mut self, stage: Stage, gateway: GatewayId, tables: &mut Tables<u32, RecentEdge>) {
        // The gateway's service commits the predecessor's edges when it starts.
        if let (Stage::Acquired, Some(table)) = (stage, tables.get_mut(&gateway)) {
            table.begin_round();
            table.end_round();
        }
    }

    fn problems(&self) -> Vec<String> {
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_model::{
        UnixMillis,
        wire::{decode, encode},
    };
    use evergate_testkit::frozen::{Sample, check_samples};

    #[test]
    fn frozen_samples_are_compatible() {
        let created = UnixMillis(5);
        let number = 6;
        let changes = vec![(256_u32, Some(RecentEdge { created, number })), (257, None)];
        let sample: Sample = ("changes", encode(&changes).unwrap(), |bytes| {
            decode::<Vec<Change<u32, RecentEdge>>>(bytes).is_ok()
        });
        check_samples("edges", &[sample]).unwrap();
    }
}
