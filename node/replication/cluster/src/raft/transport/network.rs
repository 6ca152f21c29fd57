//! Raft's calls to other members: heartbeats, entries, votes and snapshots.

use super::{
    MemberClients, SNAPSHOT_PART, TO_NODE,
    client::{Purpose, RaftRpcClient, within},
    decode, electing, encode,
    messages::{Canvass, HeartbeatAnswer},
    vote_held,
};
use crate::raft::{
    CopyKind,
    config::RAFT_PATIENCE,
    lease_heartbeat::LeaseHeartbeats,
    meta::{candidacy, vote_parts},
    types::{NodeId, RaftNode, Snapshot, TypeConfig, Vote},
};
use bytes::Bytes;
use evergate_catalog::log;
use evergate_proto::cluster::{Payload, SnapshotPart, snapshot_part::Part};
use evergate_tasks::Task;
use futures::{Stream, StreamExt, stream};
use openraft::{
    OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    base::{BoxFuture, BoxStream},
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{Backoff, RPCOption, stream_append_sequential},
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, StreamAppendError,
        StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
        VoteResponse,
    },
};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{sync::mpsc, time};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

type RpcFailure = RPCError<TypeConfig>;

/// How long the response to a heartbeat is awaited, even if Raft has stopped waiting.
const LATE: Duration = Duration::from_millis(500);

/// Time a member may take to persist entries before its stream is opened anew. A dead connection is
/// noticed much earlier.
const APPEND: Duration = RAFT_PATIENCE;

/// Timeouts for sending one snapshot chunk, and for installing the snapshot.
const SNAPSHOT_STALL: Duration = Duration::from_secs(5);
const SNAPSHOT_INSTALL: Duration = Duration::from_secs(60);

/// Initial and maximum back-off after failures.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(160));

/// Makes connections for Raft.
#[derive(Clone)]
pub(crate) struct Network(pub(crate) Option<MemberClients>);

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = RaftLink;

    async fn new_client(&mut self, id: NodeId, node: &RaftNode) -> RaftLink {
        RaftLink::new(self, id, node, Purpose::Bulk)
    }

    async fn new_heartbeat_client(&mut self, id: NodeId, node: &RaftNode) -> RaftLink {
        RaftLink::new(self, id, node, Purpose::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, id: NodeId, node: &RaftNode) -> RaftLink {
        RaftLink::new(self, id, node, Purpose::Snapshot)
    }
}

/// Raft's connection to another member.
pub(crate) struct RaftLink {
    node: RaftNode,
    /// The target node; another node may have replaced it at the same address.
    id: NodeId,
    purpose: Purpose,
    /// `None` on a member that is alone, which never calls.
    peers: Option<MemberClients>,
    /// Consecutive failed calls.
    failures: AtomicU32,
    /// The index after the last entry that the node has acknowledged on this link.
    acknowledged: AtomicU64,
    /// Whether it was reported that the node's log has shrunk.
    has_shrunk: AtomicBool,
}

fn unreachable(status: &Status) -> RpcFailure {
    RPCError::Unreachable(Unreachable::from_string(format!(
        "{:?}: {}",
        status.code(),
        status.message()
    )))
}

impl RaftLink {
    fn new(network: &Network, id: NodeId, node: &RaftNode, purpose: Purpose) -> Self {
        Self {
            id,
            node: node.clone(),
            purpose,
            peers: network.0.clone(),
            failures: AtomicU32::new(0),
            acknowledged: AtomicU64::new(0),
            has_shrunk: AtomicBool::new(false),
        }
    }

    fn peers(&self) -> Result<&MemberClients, Status> {
        let none = || Status::unavailable("this member has no credentials");
        let peers = self.peers.as_ref().ok_or_else(none)?;
        peers.ensure_confirmed(&self.node.name)?;
        Ok(peers)
    }

    /// The target with its present addresses. Raft keeps a link when they change.
    fn target(&self) -> RaftNode {
        let current = self.peers.as_ref().and_then(|peers| peers.current(self.id));
        current.unwrap_or_else(|| self.node.clone())
    }

    /// A client on the path to use now.
    fn client(&self) -> Result<RaftRpcClient, Status> {
        let peers = self.peers()?;
        Ok(peers.client(peers.choose(&self.target()), self.purpose))
    }

    /// Runs a call on the path with this address, until another path is to be used.
    async fn on_path<T>(&self, address: &str, call: impl Future<Output = T>) -> Result<T, Status> {
        let measurements = self.peers()?.lease_heartbeats().measurements();
        let target = self.target();
        tokio::select! {
            biased;
            result = call => Ok(result),
            () = measurements.displaced(&target.address, address) => {
                Err(Status::unavailable("another path is used"))
            }
        }
    }

    /// Reports that the node lacks an entry that it has acknowledged. Raft is not informed, so its
    /// heartbeats keep referring to that entry until the node has given up its node ID.
    fn shrunk(&self) -> Status {
        if let Some(lease_heartbeats) = self.lease_heartbeats() {
            let mut copies = lease_heartbeats.measurements().copies();
            copies.note(&self.node.name, CopyKind::Restored, self.id);
        }
        if self.purpose == Purpose::Heartbeat && !self.has_shrunk.swap(true, Ordering::Relaxed) {
            log!(
                MemberRolledBack,
                member = self.node.name,
                "the log of {:?} has shrunk, so its disk was restored from a copy: that member does not count until it has rejoined",
                self.node.name
            );
        }
        Status::data_loss("the log has shrunk")
    }

    /// Passes on the response to an append, unless the response shows that the node's log has
    /// shrunk.
    fn checked(
        &self,
        answer: StreamAppendResult<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>, RpcFailure> {
        match &answer {
            Ok(Some(last)) => {
                _ = self
                    .acknowledged
                    .fetch_max(last.index + 1, Ordering::Relaxed)
            }
            Err(StreamAppendError::Conflict(lacked))
                if lacked.index < self.acknowledged.load(Ordering::Relaxed) =>
            {
                return Err(unreachable(&self.shrunk()));
            }
            _ => {}
        }
        Ok(answer.map_err(AppendError::from))
    }

    fn lease_heartbeats(&self) -> Option<&LeaseHeartbeats> {
        self.peers.as_ref().map(MemberClients::lease_heartbeats)
    }

    /// Fails while this member has agreed not to vote, which includes votes for itself.
    fn may_stand(&self) -> Result<(), RpcFailure> {
        match self
            .lease_heartbeats()
            .is_some_and(LeaseHeartbeats::is_bound)
        {
            true => Err(unreachable(&vote_held())),
            false => Ok(()),
        }
    }

    /// A request to this node and no other.
    fn addressed<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert(TO_NODE, self.id.into());
        request
    }

    /// Exponential back-off. Raft itself would retry at once when a stream fails before it is read.
    async fn back_off(&self) {
        let failures = self.failures.fetch_add(1, Ordering::Relaxed).min(16);
        let wait = BACKOFF.0.saturating_mul(1 << failures).min(BACKOFF.1);
        time::sleep(wait).await;
    }

    async fn ask<Q, A, F>(
        &self,
        request: &Q,
        deadline: Duration,
        call: impl FnOnce(RaftRpcClient, Request<Payload>) -> F,
    ) -> Result<A, RpcFailure>
    where
        Q: Serialize,
        A: DeserializeOwned,
        F: Future<Output = Result<Response<Payload>, Status>>,
    {
        let asked = async {
            let payload = Payload {
                value: encode(request)?,
            };
            let reply = within(deadline, call(self.client()?, self.addressed(payload))).await?;
            decode(&reply.into_inner().value)
        };
        match asked.await {
            Ok(answer) => {
                self.failures.store(0, Ordering::Relaxed);
                Ok(answer)
            }
            Err(status) => Err(unreachable(&status)),
        }
    }

    /// Sends a heartbeat. The response is not a vote hold, but shows that lease heartbeats are
    /// worth sending, even if the caller has stopped waiting.
    async fn beat(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>, Status> {
        let payload = Payload {
            value: encode(&request)?,
        };
        let mut client = self.client()?;
        let message = self.addressed(payload);
        let peers = self.peers.clone();
        let id = self.id;
        let sent = Instant::now();
        let (previous, last) = (request.prev_log_id, request.last_log_id());
        let call = Task::contained("replication-call").spawn(async move {
            let reply = within(LATE, client.append(message)).await?;
            let answer: HeartbeatAnswer = decode(&reply.into_inner().value)?;
            if let Some(peers) = peers.filter(|_| answer == HeartbeatAnswer::Success) {
                peers.vote_held(id, &request.vote, sent, Duration::ZERO);
            }
            Result::<_, Status>::Ok(answer)
        });
        match call.await.map_err(|e| Status::internal(e.to_string()))?? {
            HeartbeatAnswer::Success => Ok(Ok(last)),
            HeartbeatAnswer::PartialSuccess(upto) => Ok(Ok(upto)),
            HeartbeatAnswer::HigherVote(vote) => Ok(Err(AppendError::HigherVote(vote))),
            // A heartbeat refers to the last entry that the node has acknowledged.
            HeartbeatAnswer::Conflict if previous.is_some() => Err(self.shrunk()),
            HeartbeatAnswer::Conflict => Err(Status::internal("a conflict with no entry")),
        }
    }

    /// Opens a stream of appends, answered in order. Returns the stream with the count of requests
    /// and the address of its path.
    async fn open<S>(&self, input: S) -> Result<(Answers, Arc<AtomicU64>, String), Status>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let sent = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&sent);
        let requests = input.map(move |request| {
            counter.fetch_add(1, Ordering::Relaxed);
            Payload {
                // An empty request is refused by the other end, and so ends the stream.
                value: encode(&request).unwrap_or_default(),
            }
        });
        let target = self.target();
        let to = self.peers()?.choose(&target);
        let mut client = self.peers()?.client(to, self.purpose);
        let opening = within(APPEND, client.append_stream(self.addressed(requests)));
        let reply = self.on_path(to.1, opening).await??;
        Ok((reply.into_inner(), sent, to.1.to_owned()))
    }
}

type Answers = tonic::Streaming<Payload>;

/// The next response on a stream. There is no deadline while nothing is in flight.
async fn next_answer(
    answers: &mut Answers,
    sent: &AtomicU64,
    received: u64,
) -> Option<Result<StreamAppendResult<TypeConfig>, RpcFailure>> {
    loop {
        match time::timeout(APPEND, answers.next()).await {
            Ok(None) => return None,
            Ok(Some(Ok(payload))) => {
                return Some(decode(&payload.value).map_err(|e| unreachable(&e)));
            }
            Ok(Some(Err(status))) => return Some(Err(unreachable(&status))),
            Err(_) if sent.load(Ordering::Relaxed) > received => {
                let status = Status::deadline_exceeded("entries are not acknowledged in time");
                return Some(Err(unreachable(&status)));
            }
            Err(_) => {}
        }
    }
}

impl RaftNetworkV2<TypeConfig> for RaftLink {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcFailure> {
        let answer = time::timeout(option.hard_ttl(), self.beat(request)).await;
        let answer = answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")));
        match answer {
            Ok(answer) => {
                self.failures.store(0, Ordering::Relaxed);
                Ok(answer)
            }
            Err(status) => {
                self.back_off().await;
                Err(unreachable(&status))
            }
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RpcFailure>>, RpcFailure>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.purpose == Purpose::Heartbeat {
            // One request and one answer: not worth a stream.
            return stream_append_sequential(self, input, option);
        }
        Box::pin(async move {
            let link = &*self;
            let (answers, sent, address) = match link.open(input).await {
                Ok(open) => open,
                Err(status) => {
                    link.back_off().await;
                    return Err(unreachable(&status));
                }
            };
            let results = stream::unfold(
                Some((answers, sent, address, 0u64)),
                move |state| async move {
                    let (mut answers, sent, address, received) = state?;
                    let next = next_answer(&mut answers, &sent, received);
                    let result = match link.on_path(&address, next).await {
                        Ok(result) => result?.and_then(|answer| link.checked(answer)),
                        Err(status) => Err(unreachable(&status)),
                    };
                    let goes_on = matches!(result, Ok(Ok(_)));
                    if result.is_err() {
                        link.back_off().await;
                    } else {
                        link.failures.store(0, Ordering::Relaxed);
                    }
                    Some((
                        result,
                        goes_on.then_some((answers, sent, address, received + 1)),
                    ))
                },
            );
            let results: BoxStream<'s, _> = Box::pin(results);
            Ok(results)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcFailure> {
        if let Some(lease_heartbeats) = self.lease_heartbeats() {
            // This comes first, so that no vote hold is given after the check.
            let (term, ..) = vote_parts(&request.vote);
            lease_heartbeats.vote_hold().voted(term);
            lease_heartbeats.backoff().entered(term, Instant::now());
        }
        let canvass = Canvass::from(&request);
        if !canvass.is_transfer {
            self.may_stand()?;
        }
        self.ask(&canvass, option.hard_ttl(), |mut c, p| async move {
            c.vote(p).await
        })
        .await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcFailure> {
        self.may_stand()?;
        let (next_term, ..) = vote_parts(&request.vote);
        if self.lease_heartbeats().is_some_and(|lease_heartbeats| {
            lease_heartbeats.is_electing(next_term.saturating_sub(1))
        }) {
            return Err(unreachable(&electing()));
        }
        // Pre-votes are repeated often, and must not pile up for a member that is gone.
        let deadline = self
            .lease_heartbeats()
            .map_or(option.hard_ttl(), LeaseHeartbeats::election_time);
        let canvass = Canvass::from(&request);
        let asked = self.ask(
            &canvass,
            deadline,
            |mut c, p| async move { c.pre_vote(p).await },
        );
        let answer: VoteResponse<TypeConfig> = asked.await?;
        // A leader whose heartbeat arrived meanwhile would be deposed by the new term.
        self.may_stand()?;
        if let Some(lease_heartbeats) = self.lease_heartbeats().filter(|_| answer.vote_granted) {
            if lease_heartbeats
                .tie_break()
                .should_yield(candidacy(&request), Instant::now())
            {
                return Err(unreachable(&Status::aborted(
                    "another candidate has priority in this election",
                )));
            }
            lease_heartbeats.backed();
        }
        Ok(answer)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let failed = |status: &Status| {
            StreamingError::Unreachable(Unreachable::from_string(status.message()))
        };
        let description = encode(&(vote, &snapshot.meta)).map_err(|e| failed(&e))?;
        let (parts, receiver) = mpsc::channel(4);
        let mut client = self.client().map_err(|e| failed(&e))?;
        let send = async move {
            let first = SnapshotPart {
                part: Some(Part::Description(description)),
            };
            let rest = (0..snapshot.snapshot.len())
                .step_by(SNAPSHOT_PART)
                .map(|at| {
                    let end = snapshot.snapshot.len().min(at + SNAPSHOT_PART);
                    SnapshotPart {
                        part: Some(Part::Data(snapshot.snapshot.slice(at..end))),
                    }
                });
            for part in [first].into_iter().chain(rest) {
                // On timeout the sender is dropped, and the receiver sees a truncated stream.
                let taken = time::timeout(SNAPSHOT_STALL, parts.send(part)).await;
                if !matches!(taken, Ok(Ok(()))) {
                    return Err(Status::deadline_exceeded("the snapshot was not accepted"));
                }
            }
            drop(parts);
            time::sleep(SNAPSHOT_INSTALL).await;
            Err(Status::deadline_exceeded("the snapshot is not installed"))
        };
        let answer = tokio::select! {
            reply = client.install_snapshot(self.addressed(ReceiverStream::new(receiver))) => reply,
            stalled = send => stalled,
            closed = cancel => return Err(closed.into()),
        };
        let answer = answer.and_then(|reply| decode(&reply.into_inner().value));
        if let Err(status) = &answer {
            tracing::debug!(%status, "snapshot is not installed");
            self.back_off().await;
        }
        answer.map_err(|e| failed(&e))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcFailure> {
        self.ask(&request, option.soft_ttl(), |mut c, p| async move {
            c.transfer_leader(p).await
        })
        .await
    }

    fn backoff(&self) -> Option<Backoff> {
        let waits = std::iter::successors(Some(BACKOFF.0), |wait| Some((*wait * 2).min(BACKOFF.1)));
        Some(Backoff::new(waits))
    }
}
