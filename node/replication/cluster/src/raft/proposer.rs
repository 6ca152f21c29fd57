//! The proposal pipeline: one thread seals and numbers batches, and one task sends them to the
//! leader, resending until they are applied locally.

use super::{
    cluster::Leader,
    machine::{LocalProposer, Raft},
    transport::MemberClients,
    types::{ProposalBatch, RaftNode, is_arbiter},
};
use crate::{context::ReplicaContext, entry, queue::ProposeError};
use evergate_model::UnixMillis;
use evergate_store::seal::{BlobSealError, Sealer};
use evergate_tasks::Task;
use futures::{Stream, StreamExt, stream::FuturesUnordered};
use openraft::impls::ProgressResponder;
use std::{pin::pin, sync::Arc, time::Duration};
use tokio::{
    sync::{Notify, mpsc, watch},
    task::JoinHandle,
    time,
};
use tokio_stream::wrappers::ReceiverStream;

/// Raft did not accept a batch into the log.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct BatchRejected(String);

/// The longest pause after a leader refused batches.
const PAUSE: Duration = Duration::from_millis(10);

/// Batches, seals and numbers queued proposals until the queue closes.
pub(super) fn gather(
    shared: &ReplicaContext,
    own: &LocalProposer,
    mut sealer: Sealer,
    clock: &dyn Fn() -> UnixMillis,
) -> Result<(), BlobSealError> {
    let mut number = 0;
    while own.window.wait_for_room(|| shared.queue.has_ended()) {
        let Some(proposals) = shared.queue.take() else {
            break;
        };
        number += 1;
        let mut batch = ProposalBatch {
            member: own.member,
            incarnation: own.incarnation,
            number,
            sealed: bytes::Bytes::new(),
        };
        let at = clock();
        match entry::seal(&mut sealer, batch.position(), at, &proposals) {
            Ok(sealed) => batch.sealed = sealed.into(),
            Err(error) => {
                let why = ProposeError::Failed(error.to_string().into());
                for proposal in proposals {
                    proposal.finish(Err(why.clone()));
                }
                return Err(error);
            }
        }
        own.window.push(batch, at, proposals);
    }
    Ok(())
}

/// Sends batches to the current leader.
pub(super) struct Forwarder {
    pub(super) raft: Raft,
    pub(super) own: LocalProposer,
    pub(super) peers: Option<MemberClients>,
    pub(super) leader: watch::Receiver<Option<Leader>>,
    /// The time that the first batch may remain unapplied under one leader before all are sent
    /// again.
    pub(super) resend_after: Duration,
}

/// The channel to the leader.
enum LeaderRoute {
    None,
    Open {
        batches: mpsc::Sender<ProposalBatch>,
        call: JoinHandle<()>,
    },
}

impl Drop for LeaderRoute {
    fn drop(&mut self) {
        if let Self::Open { call, .. } = self {
            call.abort();
        }
    }
}

impl Forwarder {
    /// Sends batches until the task is aborted.
    pub(super) async fn run(mut self) {
        // Signals that the channel to the leader broke.
        let broken = Arc::new(Notify::new());
        loop {
            let leader = self.leader.borrow_and_update().clone();
            let mut route = self.route(leader.as_ref(), &broken);
            // A new leader may not have the batches sent to its predecessor.
            let mut next = 0;
            let mut waiting_for = self.own.window.first();
            loop {
                match self.send(&route, next).await {
                    Ok(sent) => next = sent,
                    Err(()) if !self.pause().await => return,
                    Err(()) => break,
                }
                let patience = self.patience();
                tokio::select! {
                    changed = self.leader.changed() => {
                        if changed.is_err() {
                            return;
                        }
                        if *self.leader.borrow() != leader {
                            break;
                        }
                    }
                    () = self.own.window.changed.notified() => {}
                    () = broken.notified() => {
                        if !self.pause().await {
                            return;
                        }
                        break;
                    }
                    () = time::sleep(patience) => {
                        // The timeout does not affect correctness: a duplicate batch is applied
                        // only once.
                        let first = self.own.window.first();
                        if first.is_some() && first == waiting_for {
                            tracing::debug!(?first, "resending proposals");
                            next = 0;
                        }
                        waiting_for = first;
                    }
                }
            }
            route = LeaderRoute::None;
            drop(route);
        }
    }

    /// The time after which a batch that is not applied is sent again.
    fn patience(&self) -> Duration {
        let measured = self
            .peers
            .as_ref()
            .map(|p| p.lease_heartbeats().measurements().read());
        self.resend_after + measured.unwrap_or_default().commit() * 4
    }

    /// Pauses briefly, or until the leader changes. Returns false once Raft has shut down.
    async fn pause(&mut self) -> bool {
        if let Ok(Err(_)) = time::timeout(PAUSE, self.leader.changed()).await {
            return false;
        }
        // Make the loop recheck the leader.
        self.leader.mark_changed();
        true
    }

    fn route(&self, leader: Option<&Leader>, broken: &Arc<Notify>) -> LeaderRoute {
        // An arbiter proposes nothing, and the leader would refuse its stream.
        if is_arbiter(self.own.member) {
            return LeaderRoute::None;
        }
        // An arbiter cannot check batches, and leads only for a moment.
        let Some(leader) = leader.filter(|leader| !is_arbiter(leader.id)) else {
            return LeaderRoute::None;
        };
        let (batches, receiver) = mpsc::channel(1);
        let broken = Arc::clone(broken);
        let ended = move |status: &dyn std::fmt::Display| {
            tracing::debug!(%status, "the leader no longer accepts proposals");
            broken.notify_one();
        };
        let call = if leader.id == self.own.member {
            let raft = self.raft.clone();
            let batches = ReceiverStream::new(receiver).map(Ok);
            Task::essential("proposal").spawn(async move {
                match log_batches::<BatchRejected>(&raft, batches).await {
                    Ok(()) => ended(&"end of the proposal stream"),
                    Err(error) => ended(&error),
                }
            })
        } else if let Some(peers) = &self.peers {
            let mut peer = peers.proposals(&RaftNode::new(&leader.name, &leader.address));
            let displaced = peer.displaced();
            let proposing = async move { peer.propose(receiver).await };
            Task::essential("proposal").spawn(async move {
                tokio::select! {
                    status = proposing => ended(&status),
                    () = displaced => ended(&"another path is used"),
                }
            })
        } else {
            return LeaderRoute::None;
        };
        LeaderRoute::Open { batches, call }
    }

    /// Sends in-flight batches starting at the given number, and returns the next number.
    async fn send(&self, route: &LeaderRoute, next: u64) -> Result<u64, ()> {
        let mut sent = next;
        if let LeaderRoute::Open { batches, .. } = route {
            for batch in self.own.window.from(next) {
                sent = batch.number + 1;
                batches.send(batch).await.map_err(|_| ())?;
            }
        }
        Ok(sent)
    }
}

/// On the leader: logs batches in order until the stream ends or Raft refuses one. A leader that is
/// new, or has lost contact for too long, refuses until a quorum responds.
pub(super) async fn log_batches<E: From<BatchRejected>>(
    raft: &Raft,
    batches: impl Stream<Item = Result<ProposalBatch, E>>,
) -> Result<(), E> {
    let mut batches = pin!(batches);
    let mut in_flight = FuturesUnordered::new();
    loop {
        tokio::select! {
            batch = batches.next() => {
                let Some(batch) = batch.transpose()? else {
                    return Ok(());
                };
                let (responder, answer) = ProgressResponder::complete_only();
                if let Err(error) = raft.client_write_ff(batch, Some(responder)).await {
                    return Err(BatchRejected(error.to_string()).into());
                }
                in_flight.push(answer);
            }
            Some(answer) = in_flight.next() => match answer {
                Ok(Ok(_)) => {}
                Ok(Err(error)) => return Err(BatchRejected(error.to_string()).into()),
                Err(_) => return Err(BatchRejected("raft has ended".into()).into()),
            },
        }
    }
}
