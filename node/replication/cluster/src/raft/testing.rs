//! Internals exposed only for this crate's tests: the log and state machine without Raft, a
//! member's Raft state, and calls from non-members.

use super::{
    Cluster, JoinError, NewGeneration, OfflineStore,
    generation_guard::OwnGeneration,
    lease_heartbeat::LeaseHeartbeats,
    machine::LocalProposer,
    measurements::Measurements,
    member_list::KnownMembers,
    transport::MemberClients,
    window::{self, ProposalWindow},
};
use crate::{ReplicaConfig, context::ReplicaContext, failure::FailureSignal};
use evergate_interconnect::{TcpInterconnect, TlsCredentials, enrolment::KeyPin};
use evergate_model::UnixMillis;
use evergate_ownership::election::{ElectionTiming, RaftNode};
use evergate_proto::{
    cluster::{HelloReply, HelloRequest},
    forward::{CallReply, CallRequest},
};
use evergate_store::{ClusterKey, SnapshotStore, Storage, StoreError, seal::Sealer};
use openraft::async_runtime::WatchReceiver as _;
use std::{error::Error, net::TcpListener, sync::Arc, time::Duration};
use tokio::{
    runtime::Handle,
    sync::{mpsc, watch},
};
use tonic::Status;

pub use super::{
    log::{LogCloser, LogStore, OpenedLog, StoredIdentity},
    machine::StateMachine,
    samples::{Sample, samples},
    types::{ProposalBatch, TypeConfig},
};

/// Maximum number of batches a member has in flight.
pub const WIDTH: usize = window::WIDTH;

/// Opens the log in the given storage.
///
/// # Errors
/// If the log is in use, cannot be used, is damaged, or is shorter than it was.
pub fn open_log(storage: &Storage) -> Result<OpenedLog, StoreError> {
    LogStore::open(storage, storage.open()?, FailureSignal::default())
}

/// The state machine of node 1, restored from the latest of these snapshots. The log starts after
/// `purged`.
///
/// # Errors
/// If no snapshot covers that index, or it cannot be read.
pub fn machine(
    snapshots: Arc<dyn SnapshotStore>,
    key: &ClusterKey,
    purged: Option<u64>,
) -> Result<StateMachine, JoinError> {
    let shared = ReplicaContext::new(&ReplicaConfig::new(key.clone(), || UnixMillis(1)));
    let sealers = (Sealer::new(key.clone())?, Sealer::new(key.clone())?);
    let own = LocalProposer {
        member: 1,
        incarnation: 1,
        window: Arc::new(ProposalWindow::default()),
    };
    StateMachine::open(snapshots, Arc::new(shared), sealers, own, purged, u64::MAX)
        .map(|(machine, _)| machine)
}

/// The first of the two steps of [`OfflineStore::start_generation`].
///
/// # Errors
/// If the disk cannot be written.
pub fn prepare(
    offline_store: OfflineStore,
    new_generation: &NewGeneration,
) -> Result<(), JoinError> {
    offline_store.prepare(new_generation).map(drop)
}

/// The index of the last entry that is in a snapshot only.
pub fn purged(cluster: &Cluster) -> Option<u64> {
    let metrics = cluster.0.raft.metrics();
    let metrics = metrics.borrow_watched();
    metrics.purged.map(|id| id.index)
}

/// Makes a member's Raft panic. Returns whether it did.
pub async fn break_raft(cluster: &Cluster) -> bool {
    let panics = cluster
        .0
        .raft
        .with_raft_state(|_| panic!("a test breaks Raft"));
    panics.await.is_err()
}

/// Stops a member's Raft for a while, as a slow disk or a busy runtime does.
pub async fn stall_raft(cluster: &Cluster, time: Duration) {
    let sleep = move || tokio::task::block_in_place(|| std::thread::sleep(time));
    let _ = cluster.0.raft.with_raft_state(move |_| sleep()).await;
}

/// A client that calls members over TCP with arbitrary credentials.
pub struct Caller(MemberClients);

impl Caller {
    /// Creates a client with a certificate of this name.
    ///
    /// # Errors
    /// If the credentials cannot be used, or are of another name.
    pub fn new(credentials: &TlsCredentials, name: &str) -> Result<Self, JoinError> {
        let listener =
            TcpListener::bind("127.0.0.1:0").and_then(|one| TcpInterconnect::new(vec![one]));
        let interconnect = listener.map_err(|e| JoinError::System("no socket", e))?;
        let tls = credentials.tls(name)?;
        let known = KnownMembers::new(Vec::new(), watch::channel(None).1);
        Ok(Self(MemberClients::new(
            (tls, known),
            Arc::new(interconnect),
            &OwnGeneration::default(),
            &LeaseHeartbeats::new(
                Handle::current(),
                ElectionTiming::default(),
                0,
                Measurements::default(),
            ),
            &Handle::current(),
        )))
    }

    /// Sends a hello without a cluster key check.
    ///
    /// # Errors
    /// If the member refuses, or is not reached.
    pub async fn hello(&self, member: &RaftNode) -> Result<HelloReply, Status> {
        Ok(self.0.member(member).hello(HelloRequest::default()).await?)
    }

    /// Whether a request to join, with a token that has these pins, reaches the host at a member's
    /// address. That host then refuses the request, which is empty.
    pub async fn shows_token_to(&self, member: &RaftNode, pins: &[KeyPin]) -> bool {
        let mut host = self.0.by_address(&member.address, Some(pins));
        let refusal = host.join(Default::default()).await.err().map(Status::from);
        // Only the status of a connection that was never made has a source.
        refusal.is_some_and(|status| status.source().is_none())
    }

    /// Makes each call that is not needed for voting, and returns the refusals.
    pub async fn calls_beyond_voting(&self, member: &RaftNode, deadline: Duration) -> Vec<Status> {
        let to = (&*member.name, &*member.address);
        let empty = bytes::Bytes::new;
        let batches = mpsc::channel(1).1;
        let packets = mpsc::channel(1).1;
        let refusals = [
            Some(self.0.proposals(member).propose(batches).await),
            self.0.renew_leases(to, empty(), deadline).await.err(),
            self.0
                .ask_promise(0, to, &Default::default(), deadline)
                .await
                .err(),
            self.0.relay(member, empty(), packets, deadline).await.err(),
            self.0
                .forward(member, CallRequest::default(), deadline)
                .await
                .err(),
        ];
        let mut peer = self.0.state_stream(member);
        let streamed = peer.state_stream(empty(), mpsc::channel(1).1, deadline);
        let refusals = refusals.into_iter().flatten().map(Status::from);
        refusals.chain(streamed.await.err()).collect()
    }

    /// Forwards an operator request to a member.
    ///
    /// # Errors
    /// If the member refuses, is not reached, or does not answer within the deadline.
    pub async fn forward(
        &self,
        member: &RaftNode,
        call: CallRequest,
        deadline: Duration,
    ) -> Result<CallReply, Status> {
        Ok(self.0.forward(member, call, deadline).await?)
    }
}
