//! The RPC server.

use super::{
    GENERATION, MAX_SNAPSHOT, REMOVED, TO_NODE, attach, attached, decode, electing, encode,
    ensure_confirmed,
    messages::{Canvass, HeartbeatAnswer},
    services::Services,
    vote_held,
};
use crate::{
    context::ReplicaContext,
    plaintext::Plaintext,
    raft::{
        CopyKind,
        admission::{EnrolmentError, JoinAdmission, JoinDecision},
        arbiter,
        copy_guard::CopyGuard,
        election,
        generation_guard::{GenerationGuard, from_proto},
        lease_heartbeat::LeaseHeartbeats,
        log::LogStore,
        long_work::{self, LARGE_ENTRY},
        machine::Raft,
        member_list::{KnownMembers, MemberList, Peer},
        meta::{candidacy, vote_parts},
        migration::Progress,
        proposer::log_batches,
        releases::RELEASE,
        renewals::VoterEnd,
        rollback,
        types::{
            LogId, NodeId, ProposalBatch, Snapshot, SnapshotMeta, TypeConfig, Vote, is_arbiter,
        },
    },
};
use bytes::{Bytes, BytesMut};
use evergate_interconnect::tls::Tls;
use evergate_proto::cluster::{
    HelloReply, HelloRequest, JoinReply, JoinRequest, Payload, ProposeEnd, RelayEnd, SnapshotPart,
    member_server::Member, snapshot_part::Part,
};
use evergate_state::{Entry, State};
use evergate_store::{
    Generation, KeyRing,
    seal::{BlobKind, Sealer},
};
use evergate_sync::Mutex;
use evergate_tasks::Task;
use futures::{
    Stream, StreamExt,
    future::ready,
    stream::{self, BoxStream},
};
use openraft::{
    async_runtime::WatchReceiver as _,
    raft::{
        AppendEntriesRequest, StreamAppendError, TransferLeaderRequest, VoteRequest, VoteResponse,
    },
};
use serde::Serialize;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{sync::watch, time};
use tonic::{Request, Response, Status, Streaming};
use zeroize::Zeroizing;

evergate_catalog::limits! {
    /// Timeout for a snapshot chunk. Then the connection is considered dead.
    const STALL: Duration = Duration::from_secs(10);
}

/// Handles RPCs from other members.
#[derive(Clone)]
pub(crate) struct RpcHandler {
    /// The known members, and Raft once it runs.
    pub(crate) known: KnownMembers,
    /// This member's name and credentials.
    pub(crate) own: (String, Tls),
    /// Decides join requests.
    pub(crate) admission: JoinAdmission,
    /// Unseals proposals to validate them before they are logged.
    pub(crate) opener: Arc<Mutex<Sealer>>,
    /// This member's state, and the highest version of the replicated format that it supports.
    pub(crate) shared: Arc<ReplicaContext>,
    /// Handlers for non-Raft calls.
    pub(crate) services: Services,
    /// The generation of this cluster.
    pub(crate) generation_guard: GenerationGuard,
    /// Recognises copies of a disk.
    pub(crate) copy_guard: Arc<CopyGuard>,
    /// The configured members, which form the cluster, as encoded in a hello.
    pub(crate) founders: Bytes,
    /// The cluster keys; `None` on an arbiter.
    pub(crate) ring: Option<KeyRing>,
    /// Whether this member started with an empty log.
    pub(crate) pristine: bool,
    /// Becomes true on a hello from a member of an existing cluster.
    pub(crate) greeted: watch::Sender<bool>,
    /// Answers lease heartbeats, and holds back votes.
    pub(crate) lease_heartbeats: LeaseHeartbeats,
    /// The runtime of the connections that carry relayed packets.
    pub(crate) relay_runtime: tokio::runtime::Handle,
    pub(crate) log: LogStore,
}

fn payload<T: Serialize>(value: &T) -> Result<Response<Payload>, Status> {
    Ok(Response::new(Payload {
        value: encode(value)?,
    }))
}

fn failed(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

impl RpcHandler {
    fn raft(&self) -> Result<Raft, Status> {
        self.known
            .raft()
            .ok_or_else(|| Status::unavailable("this member is starting"))
    }

    /// A member whose log has failed only makes promises.
    fn ensure_working(&self) -> Result<(), Status> {
        match self.admission.shared.failed.get() {
            Some(why) => Err(Status::unavailable(format!(
                "this member has failed: {why}"
            ))),
            None => Ok(()),
        }
    }

    /// Returns Raft if the message is from a member, and is addressed to this node.
    fn addressed<T>(&self, request: &Request<T>) -> Result<Raft, Status> {
        self.caller(request)?;
        self.ensure_working()?;
        let raft = self.raft()?;
        ensure_addressee(request, &raft)?;
        self.copy_guard.reached.notify_one();
        Ok(raft)
    }

    /// The caller's name, for a call beyond voting. Arbiters neither make nor accept such calls.
    pub(super) fn serving_caller<T>(&self, request: &Request<T>) -> Result<String, Status> {
        ensure_no_arbiter(request)?;
        self.ensure_serving()?;
        self.caller(request)
    }

    fn ensure_serving(&self) -> Result<(), Status> {
        self.ensure_working()?;
        match self.ring {
            Some(_) => Ok(()),
            None => Err(Status::unavailable("this member is an arbiter")),
        }
    }

    /// The caller's name. The caller must be a member of this cluster and generation.
    fn caller<T>(&self, request: &Request<T>) -> Result<String, Status> {
        let name = self.known_caller(request)?;
        let theirs = request.metadata().get(GENERATION);
        let theirs = theirs.and_then(|g| g.to_str().ok()?.parse().ok());
        self.generation_guard.agree(theirs)?;
        ensure_confirmed(&self.copy_guard.unconfirmed, &name)?;
        Ok(name)
    }

    /// The caller's name. The caller must be a current or initial member, of any generation.
    fn known_caller<T>(&self, request: &Request<T>) -> Result<String, Status> {
        let peer = peer(request)?;
        let members = self.known.latest();
        if let Some(node) = members.find(peer) {
            return Ok(node.name.clone());
        }
        Err(Status::permission_denied(
            match members.nodes.iter().any(|node| peer.is_named(&node.name)) {
                true => "the cluster lists another key or role for the member of this name",
                false => "the certificate names no member",
            },
        ))
    }

    fn join_reply(
        &self,
        admitted: bool,
        members: &MemberList,
    ) -> Result<Response<JoinReply>, Status> {
        Ok(Response::new(JoinReply {
            admitted,
            members: encode(members)?,
            generation: self.generation_guard.own.to_proto(),
        }))
    }

    /// Builds the refusal for an unknown caller, which may be a member unaware of its removal.
    fn refuse_unknown(&self, request: &Request<HelloRequest>, refusal: Status) -> Status {
        let node = request.get_ref().node;
        let dismissed = |state: &State| state.dismissed(node).map(str::to_owned);
        let removed = self
            .admission
            .shared
            .read(dismissed)
            .is_some_and(|name| peer(request).is_ok_and(|peer| peer.is_named(&name)));
        let mut refusal = match removed {
            true => Status::permission_denied("this member was removed from the cluster"),
            false => refusal,
        };
        if removed {
            let yes = tonic::metadata::MetadataValue::from_static("yes");
            refusal.metadata_mut().insert(REMOVED, yes);
        }
        refusal
    }

    /// Checks that a batch is the caller's own and that every member can decode it.
    fn check(&self, caller: &str, raft: &Raft, value: &[u8]) -> Result<ProposalBatch, Status> {
        let batch: ProposalBatch = decode(value)?;
        let membership = Arc::clone(&raft.server_metrics().borrow_watched().membership_config);
        if membership
            .get_node(&batch.member)
            .is_none_or(|n| n.name != caller)
        {
            return Err(Status::permission_denied(
                "the batch belongs to another member",
            ));
        }
        let mut blob = Plaintext(batch.sealed.to_vec());
        let plain = self
            .opener
            .lock()
            .open(BlobKind::Entry, batch.position(), &mut blob.0);
        let understood = long_work::run(batch.sealed.len() >= LARGE_ENTRY, || {
            plain.map(|plain| Entry::decode(plain, self.shared.format_version).is_ok())
        });
        match understood {
            Ok(true) => Ok(batch),
            Ok(false) => Err(Status::invalid_argument("the batch cannot be decoded")),
            Err(e) => Err(Status::invalid_argument(e.to_string())),
        }
    }

    /// Compares the cluster keys, unless either end is an arbiter.
    fn check_key(&self, given: &[u8], from_arbiter: bool) -> Result<(), Status> {
        if from_arbiter || self.ring.as_ref().is_none_or(|ring| ring.is_checked(given)) {
            return Ok(());
        }
        Err(Status::failed_precondition("the cluster keys differ"))
    }
}

type PayloadStream = BoxStream<'static, Result<Payload, Status>>;

#[tonic::async_trait]
impl Member for RpcHandler {
    async fn append(&self, request: Request<Payload>) -> Result<Response<Payload>, Status> {
        let raft = self.addressed(&request)?;
        let rpc: AppendEntriesRequest<TypeConfig> = decode(&request.into_inner().value)?;
        note_leader(&self.lease_heartbeats, &rpc);
        // A heartbeat refers to the last entry that this node has acknowledged.
        let has_acknowledged = rpc.prev_log_id.is_some();
        let answer = HeartbeatAnswer::from(raft.append_entries(rpc).await.map_err(failed)?);
        if has_acknowledged && answer == HeartbeatAnswer::Conflict {
            let log = self.log.clone();
            let shared = Arc::clone(&self.admission.shared);
            Task::essential("rollback")
                .spawn(async move { rollback::give_up(&log, &shared.failed).await });
        }
        payload(&answer)
    }

    type AppendStreamStream = PayloadStream;

    async fn append_stream(
        &self,
        request: Request<Streaming<Payload>>,
    ) -> Result<Response<PayloadStream>, Status> {
        let raft = self.addressed(&request)?;
        let lease_heartbeats = self.lease_heartbeats.clone();
        let requests = decode_requests(request.into_inner())
            .inspect(move |rpc| note_leader(&lease_heartbeats, rpc));
        let results = raft.stream_append(requests).map(|result| {
            let value: Result<_, StreamAppendError<TypeConfig>> =
                result.map_err(failed)?.map_err(Into::into);
            Ok(Payload {
                value: encode(&value)?,
            })
        });
        Ok(Response::new(Box::pin(results)))
    }

    async fn vote(&self, request: Request<Payload>) -> Result<Response<Payload>, Status> {
        let raft = self.addressed(&request)?;
        let canvass: Canvass = decode(&request.into_inner().value)?;
        let mut rpc = VoteRequest::from(canvass);
        let (term, ..) = vote_parts(&rpc.vote);
        let ballot = self.lease_heartbeats.ballot(term, canvass.is_transfer);
        let ballot = ballot.ok_or_else(vote_held)?;
        // Only the vote hold counts. Raft sets its own, longer promise aside for a transfer from
        // the leader that it follows.
        rpc.leadership_transfer_from = Some(raft.server_metrics().borrow_watched().vote);
        let lease_heartbeats = self.lease_heartbeats.clone();
        // The outcome must be learnt even if the caller stops waiting.
        let deciding = Task::contained("member-request").spawn(async move {
            let answer = raft.vote(rpc).await.map_err(failed)?;
            match answer.vote_granted {
                true => lease_heartbeats.backoff().entered(term, Instant::now()),
                false => ballot.refused(),
            }
            payload(&answer)
        });
        deciding.await.map_err(failed)?
    }

    async fn pre_vote(&self, request: Request<Payload>) -> Result<Response<Payload>, Status> {
        let raft = self.addressed(&request)?;
        let rpc = VoteRequest::from(decode::<Canvass>(&request.into_inner().value)?);
        if self.lease_heartbeats.is_bound() {
            self.lease_heartbeats.refused_candidate().notify_waiters();
            return Err(vote_held());
        }
        let vote = raft.server_metrics().borrow_watched().vote;
        if self.lease_heartbeats.is_electing(vote_parts(&vote).0) {
            return Err(electing());
        }
        self.lease_heartbeats.note_rival(candidacy(&rpc));
        // This leader has no quorum, or it would be bound by a vote hold. Raft would refuse for
        // much longer.
        let last = self.log.last();
        if raft.is_leader() && rpc.last_log_id >= last && rpc.vote > vote {
            return payload(&VoteResponse::<TypeConfig>::new(vote, last, true));
        }
        election::release(&raft).await.map_err(failed)?;
        let answer = raft.pre_vote(rpc).await.map_err(failed)?;
        if !answer.vote_granted {
            self.lease_heartbeats.outdated_candidate().notify_waiters();
        }
        payload(&answer)
    }

    type LeaseHeartbeatStream = PayloadStream;

    async fn lease_heartbeat(
        &self,
        request: Request<Streaming<Payload>>,
    ) -> Result<Response<PayloadStream>, Status> {
        self.addressed(&request)?;
        let caller = self.caller(&request)?;
        let handler = self.clone();
        let mut members = self.known.latest().nodes.into_iter();
        let leader = members.find(|node| node.name == caller).unwrap_or_default();
        let mut voter = VoterEnd::new(&self.lease_heartbeats, &self.services, leader);
        let answers = request.into_inner().map(move |message| {
            handler.ensure_working()?;
            let answer = voter.handle(decode(&message?.value)?);
            let value = answer.as_ref().map(encode).transpose()?;
            Ok::<_, Status>(value.map(|value| Payload { value }))
        });
        let answers = answers.filter_map(|answer| ready(answer.transpose()));
        Ok(Response::new(answers.boxed()))
    }

    async fn promise(&self, request: Request<Payload>) -> Result<Response<Payload>, Status> {
        ensure_no_arbiter(&request)?;
        let caller = self.caller(&request)?;
        let raft = self.raft()?;
        ensure_addressee(&request, &raft)?;
        let own = *raft
            .server_metrics()
            .borrow_watched()
            .membership_config
            .log_id();
        let agrees = own == decode::<Option<LogId>>(&request.get_ref().value)?;
        payload(
            &agrees
                .then(|| self.lease_heartbeats.promise(&caller))
                .flatten(),
        )
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<SnapshotPart>>,
    ) -> Result<Response<Payload>, Status> {
        let raft = self.addressed(&request)?;
        let mut parts = request.into_inner();
        let Some(Part::Description(description)) = next_part(&mut parts).await? else {
            return Err(Status::invalid_argument("snapshot metadata is missing"));
        };
        let (vote, meta): (Vote, SnapshotMeta) = decode(&description)?;
        let mut bytes = BytesMut::new();
        while let Some(part) = next_part(&mut parts).await? {
            let Part::Data(data) = part else {
                return Err(Status::invalid_argument("snapshot metadata was sent twice"));
            };
            if bytes.len() + data.len() > MAX_SNAPSHOT {
                return Err(Status::resource_exhausted("the snapshot is too big"));
            }
            bytes.extend_from_slice(&data);
        }
        let snapshot = Snapshot {
            meta,
            snapshot: bytes.freeze(),
        };
        let installed = raft.install_full_snapshot(vote, snapshot.clone()).await;
        let answer = installed.map_err(failed)?;
        if let Some(store) = self.services.snapshots.get()
            && answer.vote == vote
        {
            arbiter::compact(&raft, store, snapshot)
                .await
                .map_err(failed)?;
        }
        payload(&answer)
    }

    async fn transfer_leader(
        &self,
        request: Request<Payload>,
    ) -> Result<Response<Payload>, Status> {
        let raft = self.addressed(&request)?;
        let rpc: TransferLeaderRequest<TypeConfig> = decode(&request.into_inner().value)?;
        payload(&raft.handle_transfer_leader(rpc).await.map_err(failed)?)
    }

    async fn propose(
        &self,
        request: Request<Streaming<Payload>>,
    ) -> Result<Response<ProposeEnd>, Status> {
        let caller = self.serving_caller(&request)?;
        let raft = self.raft()?;
        let batches = request.into_inner().map(|item| {
            let batch = self.check(&caller, &raft, &item?.value)?;
            if !raft.is_leader() {
                return Err(Status::failed_precondition("this member is not the leader"));
            }
            Ok(batch)
        });
        log_batches(&raft, batches).await?;
        Ok(Response::new(ProposeEnd {}))
    }

    async fn renew_leases(&self, request: Request<Payload>) -> Result<Response<Payload>, Status> {
        let caller = self.serving_caller(&request)?;
        let handler = self
            .services
            .leases
            .get()
            .ok_or_else(|| Status::unavailable("leases are not granted here"))?;
        let value = handler(caller, request.into_inner().value)
            .await
            .map_err(|e| Status::failed_precondition(e.to_string()))?;
        Ok(Response::new(Payload { value }))
    }

    type RelayStream = BoxStream<'static, Result<RelayEnd, Status>>;

    async fn relay(
        &self,
        request: Request<Streaming<Payload>>,
    ) -> Result<Response<Self::RelayStream>, Status> {
        let caller = self.serving_caller(&request)?;
        let handler = self
            .services
            .relays
            .get()
            .ok_or_else(|| Status::unavailable("relayed packets are not accepted here"))?;
        let (first, rest) = split_first(request.into_inner()).await?;
        let taken =
            handler(caller, first, rest).map_err(|e| Status::failed_precondition(e.to_string()))?;
        let end = stream::once(async move {
            taken.await;
            Ok(RelayEnd {})
        });
        Ok(Response::new(end.boxed()))
    }

    type StreamStateStream = BoxStream<'static, Result<Payload, Status>>;

    async fn stream_state(
        &self,
        request: Request<Streaming<Payload>>,
    ) -> Result<Response<Self::StreamStateStream>, Status> {
        let caller = self.serving_caller(&request)?;
        let handler = self.services.state_streams.get();
        let handler = handler.ok_or_else(|| Status::unavailable("this member is starting"))?;
        let (first, rest) = split_first(request.into_inner()).await?;
        let answers =
            handler(caller, first, rest).map_err(|e| Status::invalid_argument(e.to_string()))?;
        Ok(Response::new(
            answers.map(|value| Ok(Payload { value })).boxed(),
        ))
    }

    async fn hello(&self, request: Request<HelloRequest>) -> Result<Response<HelloReply>, Status> {
        self.ensure_working()?;
        if request.get_ref().node != 0 {
            self.greeted.send_replace(true);
        }
        let theirs = generation_of(request.get_ref());
        if let Err(refusal) = self.known_caller(&request) {
            // The caller may be a member of an older generation only, and not know it.
            let former = theirs.map_or(Ok(()), |g| self.generation_guard.agree(Some(g)));
            return Err(self.refuse_unknown(&request, former.err().map_or(refusal, Status::from)));
        }
        let from_arbiter = peer(&request)?.key.is_arbiter;
        let caller = self.known_caller(&request)?;
        let inquiry = attached(request.metadata());
        let HelloRequest {
            key_check,
            members,
            node,
            ..
        } = request.into_inner();
        self.check_key(&key_check, from_arbiter)?;
        if let Some(theirs) = theirs {
            self.generation_guard.check(theirs).await?;
        }
        let forming = match self.raft() {
            Err(_) => self.pristine,
            Ok(raft) => is_forming(&raft),
        };
        // A later release may have added to the message.
        if forming && !members.starts_with(&self.founders) {
            return Err(Status::failed_precondition(
                "the members are configured differently here",
            ));
        }
        let members = encode(&self.known.latest())?;
        let generation = self.generation_guard.own.to_proto();
        let (name, tls) = &self.own;
        let progress = self.shared.read(Progress::of);
        let mut reply = Response::new(HelloReply {
            policy_version: progress.policy_version,
            audit_number: progress.audit_number,
            forming,
            members,
            generation,
            release: RELEASE.to_owned(),
            format_version: self.shared.format_version.0.into(),
            keys: encode(&tls.choose(|key| self.known.admits(name, key)))?,
        });
        if let Some(inquiry) = inquiry {
            let runs = self.raft().is_ok();
            let report = self.copy_guard.answer(inquiry, &caller, node, runs);
            attach(reply.metadata_mut(), &report)?;
        }
        Ok(reply)
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinReply>, Status> {
        // An arbiter admits no member, but may be the only member left in a member's configuration.
        if self.ring.is_none() && self.known_caller(&request).is_ok() {
            return self.join_reply(false, &self.known.latest());
        }
        self.ensure_serving()?;
        let peer = peer(&request)?.clone();
        let from_arbiter = peer.key.is_arbiter;
        let JoinRequest {
            id,
            key_check,
            name,
            token,
        } = request.into_inner();
        if !peer.is_named(&name) {
            return Err(Status::permission_denied(format!(
                "the certificate does not name {name:?}"
            )));
        }
        if from_arbiter != is_arbiter(id) {
            return Err(Status::permission_denied(
                "the certificate is for another role",
            ));
        }
        self.check_key(&key_check, from_arbiter)?;
        let token = Zeroizing::new(Vec::from(token));
        let hears_leader = self.lease_heartbeats.is_bound();
        let decision = self
            .admission
            .join((&name, peer.key), id, &token, hears_leader)
            .await;
        if matches!(decision, Err(EnrolmentError::StillAnswers(_))) {
            self.log
                .measurements()
                .copies()
                .note(&name, CopyKind::Clone, id);
        }
        match decision? {
            JoinDecision::Admitted(members) => self.join_reply(true, &members),
            JoinDecision::AskLeader(members) => self.join_reply(false, &members),
        }
    }
}

/// The other end of a request's connection.
fn peer<T>(request: &Request<T>) -> Result<&Peer, Status> {
    let none = || Status::permission_denied("there is no certificate");
    evergate_http::grpc::peer(request.extensions()).ok_or_else(none)
}

/// Refuses a call beyond voting if the caller is an arbiter.
fn ensure_no_arbiter<T>(request: &Request<T>) -> Result<(), Status> {
    match peer(request)?.key.is_arbiter {
        true => Err(Status::permission_denied(
            "an arbiter's certificate permits only voting",
        )),
        false => Ok(()),
    }
}

/// Refuses a message for another node. A member that lost its disk returns as a new node at the
/// same address and must not answer for the old one, or the leader would see an acknowledged log
/// shrink.
fn ensure_addressee<T>(request: &Request<T>, raft: &Raft) -> Result<(), Status> {
    let meant = request.metadata().get(TO_NODE);
    let meant = meant.and_then(|id| id.to_str().ok()?.parse::<NodeId>().ok());
    match meant == Some(raft.server_metrics().borrow_watched().id) {
        true => Ok(()),
        false => Err(Status::failed_precondition(
            "the request is for another node",
        )),
    }
}

/// The caller's generation; `None` if its log is empty. Older program versions do not send it.
fn generation_of(request: &HelloRequest) -> Option<Generation> {
    let reported = request.generation.map(|g| from_proto(Some(g)));
    reported.or_else(|| (request.node != 0).then_some(Generation::FIRST))
}

async fn next_part(parts: &mut Streaming<SnapshotPart>) -> Result<Option<Part>, Status> {
    let part = time::timeout(STALL, parts.message())
        .await
        .map_err(|_| Status::deadline_exceeded("the snapshot transfer stalled"))??;
    match part {
        None => Ok(None),
        Some(SnapshotPart { part: Some(part) }) => Ok(Some(part)),
        Some(_) => Err(Status::invalid_argument("empty snapshot chunk")),
    }
}

/// Notes that the election of a term is over once its leader has committed an entry. A lease
/// heartbeat shows that too, but a new voter may have had none when the leader dies. It would then
/// wait for the election of the dead leader's term, and hold up the next one.
fn note_leader(lease_heartbeats: &LeaseHeartbeats, rpc: &AppendEntriesRequest<TypeConfig>) {
    let (term, ..) = vote_parts(&rpc.vote);
    if rpc
        .leader_commit
        .is_some_and(|id| id.leader_id.term == term)
    {
        lease_heartbeats.backoff().led(term);
    }
}

/// Decodes requests. The stream ends at the first malformed one, and the sender starts over.
fn decode_requests(
    input: Streaming<Payload>,
) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static {
    stream::unfold(input, |mut input| async move {
        let payload = input.next().await?.ok()?;
        Some((decode(&payload.value).ok()?, input))
    })
}

/// Whether this member has no more than the very first entry: then nothing was ever committed here.
pub(crate) fn is_forming(raft: &Raft) -> bool {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    metrics.current_leader.is_none() && metrics.last_log_index.is_none_or(|index| index == 0)
}

/// Waits for the first payload of a stream, which says what the rest are.
async fn split_first(
    mut payloads: Streaming<Payload>,
) -> Result<(Bytes, BoxStream<'static, Bytes>), Status> {
    let first = time::timeout(STALL, payloads.message())
        .await
        .map_err(|_| Status::deadline_exceeded("no message received"))??
        .ok_or_else(|| Status::aborted("no message received"))?;
    Ok((first.value, super::values(payloads)))
}
