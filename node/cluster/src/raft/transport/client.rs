//! Connections to other members, and the calls on them that are not Raft's own.

use super::{GENERATION, MAX_MESSAGE, encode, error::MemberCallError};
use crate::raft::{
    generation_guard::OwnGeneration,
    pulse::Pulses,
    types::{NodeId, ProposalBatch, RaftNode, Vote},
};
use bytes::Bytes;
use evergate_links::{
    Links, TlsCredentials, TlsError, UntilRevoked,
    tls::{Tls, TlsConfigs},
};
use evergate_ownership::Acks;
use evergate_proto::cluster::{
    HelloReply, HelloRequest, JoinReply, JoinRequest, Payload, member_client::MemberClient,
};
use futures::{StreamExt, stream};
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, pki_types::ServerName};
use std::{
    collections::HashMap,
    io,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};
use tokio::{sync::mpsc, time};
use tokio_rustls::TlsConnector;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Request, Status,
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

/// Timeout for a connection, including its handshake.
const CONNECT: Duration = Duration::from_millis(1000);

/// Timeout for a join request, which requires a commit on the leader.
const JOIN: Duration = Duration::from_secs(10);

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

    /// Records that a member has answered a heartbeat or a pulse, and votes for no other leader for
    /// as long as `lasts`.
    pub(crate) fn pledged(&self, member: NodeId, vote: &Vote, sent: Instant, lasts: Duration) {
        let counts_from = self.pulses.pledge().counts_from(sent, lasts);
        if let Some(since) = counts_from {
            self.acks.answered(member, vote, since);
        }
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
