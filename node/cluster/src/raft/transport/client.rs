//! The RPC client.

use super::{
    GENERATION, MAX_MESSAGE, SNAPSHOT_PART, TO_NODE, decode, encode, error::MemberCallError,
    pledged,
};
use crate::raft::{
    generation_guard::OwnGeneration,
    meta::vote_parts,
    pulse::Pulses,
    types::{NodeId, ProposalBatch, RaftNode, Snapshot, TypeConfig, Vote},
};
use bytes::Bytes;
use evergate_links::{
    Links, TlsCredentials, TlsError, UntilRevoked,
    tls::{Tls, TlsConfigs},
};
use evergate_ownership::Acks;
use evergate_proto::cluster::{
    HelloReply, HelloRequest, JoinReply, JoinRequest, Payload, SnapshotPart,
    member_client::MemberClient, snapshot_part::Part,
};
use futures::{Stream, StreamExt, stream};
use hyper_util::rt::TokioIo;
use openraft::{
    OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    base::{BoxFuture, BoxStream},
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{Backoff, RPCOption, stream_append_sequential},
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
        TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use rustls::{ClientConfig, pki_types::ServerName};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    collections::HashMap,
    io,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{sync::mpsc, time};
use tokio_rustls::TlsConnector;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Request, Response, Status,
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Channel, Endpoint},
};
use tower::service_fn;

pub(super) type RaftRpcClient = MemberClient<Stamped>;

/// A channel that tags each call with this member's generation.
pub(super) type Stamped = InterceptedService<Channel, Stamp>;

/// Tags each call with this member's generation, once known.
#[derive(Clone)]
pub(super) struct Stamp(OwnGeneration);

impl Interceptor for Stamp {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(own) = self.0.get()
            && let Ok(own) = own.to_string().parse()
        {
            request.metadata_mut().insert(GENERATION, own);
        }
        Ok(request)
    }
}

type RpcFailure = RPCError<TypeConfig>;

/// How long to wait for a connection with its handshake.
const CONNECT: Duration = Duration::from_millis(1000);

/// Time for which a heartbeat response still counts toward the leader's lease, which is no longer
/// than this with default timing.
const LATE: Duration = Duration::from_millis(500);

/// Time a member may take to persist entries before its connection is considered dead. This
/// concerns only the connection; heartbeats track liveness.
const APPEND: Duration = Duration::from_secs(2);

/// Timeouts for sending one snapshot chunk, and for installing the snapshot.
const SNAPSHOT_STALL: Duration = Duration::from_secs(5);
const SNAPSHOT_INSTALL: Duration = Duration::from_secs(60);

/// Timeout for a join request, which requires a commit on the leader.
const JOIN: Duration = Duration::from_secs(10);

/// Initial and maximum back-off after failures.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(160));

/// Placeholder for an unknown member name.
const UNKNOWN_NAME: &str = "member.invalid";

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Purpose {
    /// Entries, votes.
    Bulk,
    Heartbeat,
    Snapshot,
    /// Proposals.
    Propose,
    /// Pulses, leases and other requests to the leader. Both ends serve it from the thread of
    /// pulses.
    Lease,
    /// Forwarded operator requests, greetings and requests to join. They can be slow, so they must
    /// not use up another connection's limit on concurrent calls.
    Forward,
    /// Packets of gateways that were handed over.
    Relay,
}

/// Connections kept open in advance, so that an election needs no handshakes.
const WARM: [Purpose; 4] = [
    Purpose::Bulk,
    Purpose::Heartbeat,
    Purpose::Propose,
    Purpose::Lease,
];

/// By name, address and purpose.
type Channels = HashMap<(String, String, Purpose), Channel>;

/// The other members, with a lazy connection for each purpose. Clones share the connections.
#[derive(Clone)]
pub(crate) struct MemberClients {
    tls: Tls,
    links: Arc<dyn Links>,
    channels: Arc<Mutex<Channels>>,
    acks: Acks<Vote>,
    generation: OwnGeneration,
    pulses: Pulses,
}

impl MemberClients {
    pub(crate) fn new(
        tls: Tls,
        links: Arc<dyn Links>,
        generation: &OwnGeneration,
        pulses: &Pulses,
    ) -> Self {
        Self {
            generation: generation.clone(),
            pulses: pulses.clone(),
            tls,
            links,
            channels: Arc::default(),
            acks: Acks::default(),
        }
    }

    /// Uses these credentials for new connections.
    pub(crate) fn renew(&self, credentials: &TlsCredentials) -> Result<(), TlsError> {
        self.tls.renew(credentials)
    }

    /// Heartbeat acknowledgements.
    pub(crate) fn acks(&self) -> &Acks<Vote> {
        &self.acks
    }

    pub(crate) fn pulses(&self) -> &Pulses {
        &self.pulses
    }

    fn channel(&self, node: &RaftNode, purpose: Purpose) -> Channel {
        let key = (node.name.clone(), node.address.clone(), purpose);
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        // Channels of removed members are never dropped: there are few, and they cost nothing when
        // unused.
        channels
            .entry(key)
            .or_insert_with(|| {
                if purpose != Purpose::Lease {
                    return connect(node, &self.tls, &self.links, |tls| &tls.client);
                }
                // A connection is driven by the runtime in which its channel was made.
                let _entered = self.pulses.runtime().enter();
                connect(node, &self.tls, &self.links, |tls| &tls.lease_client)
            })
            .clone()
    }

    /// The connection for forwarded operator requests.
    pub(super) fn for_operators(&self, node: &RaftNode) -> Stamped {
        self.stamped(self.channel(node, Purpose::Forward))
    }

    fn stamped(&self, channel: Channel) -> Stamped {
        InterceptedService::new(channel, Stamp(self.generation.clone()))
    }

    pub(super) fn client(&self, node: &RaftNode, purpose: Purpose) -> RaftRpcClient {
        MemberClient::new(self.stamped(self.channel(node, purpose)))
            .max_decoding_message_size(MAX_MESSAGE)
            .max_encoding_message_size(MAX_MESSAGE)
    }

    /// For calls from member to member that are not Raft's own.
    pub(crate) fn member(&self, node: &RaftNode) -> RemoteMember {
        RemoteMember(self.client(node, Purpose::Forward))
    }

    /// For leases.
    pub(crate) fn leases(&self, node: &RaftNode) -> RemoteMember {
        RemoteMember(self.client(node, Purpose::Lease))
    }

    /// A client for this address that accepts any name certified by the CA. The connection is not
    /// cached.
    pub(crate) fn by_address(&self, address: &str) -> RemoteMember {
        let node = RaftNode {
            name: UNKNOWN_NAME.to_owned(),
            address: address.to_owned(),
        };
        let channel = connect(&node, &self.tls, &self.links, |tls| &tls.any_member_client);
        RemoteMember(
            MemberClient::new(self.stamped(channel))
                .max_decoding_message_size(MAX_MESSAGE)
                .max_encoding_message_size(MAX_MESSAGE),
        )
    }

    /// For proposals.
    pub(crate) fn proposals(&self, node: &RaftNode) -> RemoteMember {
        RemoteMember(self.client(node, Purpose::Propose))
    }

    /// For packets.
    pub(crate) fn relay(&self, node: &RaftNode) -> RemoteMember {
        RemoteMember(self.client(node, Purpose::Relay))
    }

    /// Opens any missing connections to a member by sending a hello on each. Returns one of the
    /// responses.
    pub(crate) async fn warm(
        &self,
        node: &RaftNode,
        request: &HelloRequest,
    ) -> Result<HelloReply, MemberCallError> {
        let calls = WARM.map(|purpose| {
            let mut peer = RemoteMember(self.client(node, purpose));
            let request = request.clone();
            async move { peer.hello(request).await }
        });
        let mut last = Err(Status::unavailable("no request was sent").into());
        for (purpose, answer) in WARM.iter().zip(futures::future::join_all(calls).await) {
            if let Err(status) = &answer {
                tracing::debug!(member = node.name, ?purpose, %status, "no connection");
            }
            last = answer;
        }
        last
    }
}

fn connect(
    node: &RaftNode,
    tls: &Tls,
    links: &Arc<dyn Links>,
    as_whom: fn(&TlsConfigs) -> &Arc<ClientConfig>,
) -> Channel {
    let (address, name, links) = (node.address.clone(), node.name.clone(), Arc::clone(links));
    let tls = tls.clone();
    let dial = service_fn(move |_| {
        let (dialled, name) = (links.dial(address.clone()), name.clone());
        let connector = TlsConnector::from(Arc::clone(as_whom(&tls.configs())));
        let tls = tls.clone();
        async move {
            let name = ServerName::try_from(name).map_err(io::Error::other)?;
            let stream = time::timeout(CONNECT, async {
                connector.connect(name, dialled.await?).await
            })
            .await
            .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
            let chain = stream.get_ref().1.peer_certificates();
            let chain = chain.unwrap_or_default().to_vec();
            io::Result::Ok(TokioIo::new(UntilRevoked::new(stream, chain, &tls)?))
        }
    });
    // The connector picks the address and does TLS; this URI only appears in requests.
    Endpoint::from_static("http://member.invalid")
        .initial_stream_window_size(4 << 20)
        .initial_connection_window_size(8 << 20)
        .http2_keep_alive_interval(Duration::from_secs(2))
        .keep_alive_timeout(Duration::from_secs(2))
        .keep_alive_while_idle(true)
        .connect_with_connector_lazy(dial)
}

/// A client for another member.
pub(crate) struct RemoteMember(RaftRpcClient);

impl RemoteMember {
    /// Streams batches to the leader, in order, and returns the status with which it stops
    /// accepting them.
    pub(crate) async fn propose(
        &mut self,
        batches: mpsc::Receiver<ProposalBatch>,
    ) -> MemberCallError {
        let stream = ReceiverStream::new(batches).map(|batch| Payload {
            value: encode(&batch).unwrap_or_default(),
        });
        match self.0.propose(stream).await {
            Ok(_) => Status::cancelled("the leader closed the proposal stream").into(),
            Err(status) => status.into(),
        }
    }

    /// Queries the member's status.
    pub(crate) async fn hello(
        &mut self,
        request: HelloRequest,
    ) -> Result<HelloReply, MemberCallError> {
        let reply = within(CONNECT, self.0.hello(request)).await?;
        Ok(reply.into_inner())
    }

    /// Asks to join the cluster.
    pub(crate) async fn join(
        &mut self,
        request: JoinRequest,
    ) -> Result<JoinReply, MemberCallError> {
        let reply = within(JOIN, self.0.join(request)).await?;
        Ok(reply.into_inner())
    }

    /// Streams a gateway's packets, in order. Returns once the member is ready for them; the
    /// returned future completes when it stops accepting.
    pub(crate) async fn relay(
        &mut self,
        first: Bytes,
        packets: mpsc::Receiver<Bytes>,
        deadline: Duration,
    ) -> Result<impl Future<Output = ()> + Send + 'static, MemberCallError> {
        let payload = |value| Payload { value };
        let first = stream::once(std::future::ready(payload(first)));
        let stream = first.chain(ReceiverStream::new(packets).map(payload));
        let mut end = within(deadline, self.0.relay(stream)).await?.into_inner();
        Ok(async move {
            // Any message or error ends the relay.
            let _ = end.message().await;
        })
    }

    /// Sends a lease request.
    pub(crate) async fn renew_leases(
        &mut self,
        value: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, MemberCallError> {
        let reply = within(deadline, self.0.renew_leases(Payload { value })).await?;
        Ok(reply.into_inner().value)
    }
}

pub(super) async fn within<T>(
    deadline: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    time::timeout(deadline, call)
        .await
        .unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")))
}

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
    /// `None` on a member that is alone, which never calls.
    client: Option<RaftRpcClient>,
    /// The target node; another may have replaced it at the same address.
    id: NodeId,
    purpose: Purpose,
    acks: Acks<Vote>,
    pulses: Option<Pulses>,
    /// Consecutive failed calls.
    failures: AtomicU32,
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
            client: network.0.as_ref().map(|p| p.client(node, purpose)),
            purpose,
            acks: network
                .0
                .as_ref()
                .map(|p| p.acks.clone())
                .unwrap_or_default(),
            pulses: network.0.as_ref().map(|p| p.pulses.clone()),
            failures: AtomicU32::new(0),
        }
    }

    fn client(&self) -> Result<RaftRpcClient, Status> {
        self.client
            .clone()
            .ok_or_else(|| Status::unavailable("this member has no credentials"))
    }

    /// Fails while this member has pledged not to vote, which includes votes for itself.
    fn may_stand(&self) -> Result<(), RpcFailure> {
        match self.pulses.as_ref().is_some_and(Pulses::is_bound) {
            true => Err(unreachable(&pledged())),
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

    /// Sends a heartbeat. The response counts for leases even if the caller has stopped waiting.
    async fn beat(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendEntriesResponse<TypeConfig>, Status> {
        let payload = Payload {
            value: encode(&request)?,
        };
        let (mut client, message) = (self.client()?, self.addressed(payload));
        let (acks, id, sent) = (self.acks.clone(), self.id, Instant::now());
        let call = tokio::spawn(async move {
            let reply = within(LATE, client.append(message)).await?;
            let answer: AppendEntriesResponse<TypeConfig> = decode(&reply.into_inner().value)?;
            if answer.is_success() {
                acks.answered(id, &request.vote, sent);
            }
            Result::<_, Status>::Ok(answer)
        });
        call.await
            .unwrap_or_else(|e| Err(Status::internal(e.to_string())))
    }

    /// Opens a stream of appends, answered in order.
    async fn open<S>(&self, input: S) -> Result<(Answers, Arc<AtomicU64>), Status>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let sent = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&sent);
        let requests = input.map(move |request| {
            counter.fetch_add(1, Ordering::Relaxed);
            Payload {
                // An empty one is refused by the other end, and so ends the stream.
                value: encode(&request).unwrap_or_default(),
            }
        });
        let mut client = self.client()?;
        let reply = within(APPEND, client.append_stream(self.addressed(requests))).await?;
        Ok((reply.into_inner(), sent))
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
    ) -> Result<AppendEntriesResponse<TypeConfig>, RpcFailure> {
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
        Result<BoxStream<'s, Result<StreamAppendResult<TypeConfig>, RpcFailure>>, RpcFailure>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.purpose == Purpose::Heartbeat {
            // One request and one answer: not worth a stream.
            return stream_append_sequential(self, input, option);
        }
        Box::pin(async move {
            let (answers, sent) = match self.open(input).await {
                Ok(open) => open,
                Err(status) => {
                    self.back_off().await;
                    return Err(unreachable(&status));
                }
            };
            let link = &*self;
            let results = stream::unfold(Some((answers, sent, 0u64)), move |state| async move {
                let (mut answers, sent, received) = state?;
                let result = next_answer(&mut answers, &sent, received).await?;
                let goes_on = matches!(result, Ok(Ok(_)));
                if result.is_err() {
                    link.back_off().await;
                } else {
                    link.failures.store(0, Ordering::Relaxed);
                }
                Some((result, goes_on.then_some((answers, sent, received + 1))))
            });
            let results: BoxStream<'s, _> = Box::pin(results);
            Ok(results)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcFailure> {
        if let Some(pulses) = &self.pulses {
            // First, so that no pledge is given after the check.
            pulses.pledge().voted(vote_parts(&request.vote).0);
        }
        if !request.leadership_transfer {
            self.may_stand()?;
        }
        self.ask(&request, option.hard_ttl(), |mut c, p| async move {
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
        let asked = self.ask(&request, option.hard_ttl(), |mut c, p| async move {
            c.pre_vote(p).await
        });
        let answer: VoteResponse<TypeConfig> = asked.await?;
        // A leader that was heard meanwhile would be deposed by the new term.
        self.may_stand()?;
        if let Some(pulses) = self.pulses.as_ref().filter(|_| answer.vote_granted) {
            pulses.backed();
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
