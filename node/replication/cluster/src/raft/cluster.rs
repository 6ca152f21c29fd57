//! A member's view of the cluster: leader, membership, and changes to both.

use super::{
    Measured,
    admission::ANSWERING,
    leader_view::LeaderView,
    log::LogStore,
    machine::Raft,
    meta::vote_parts,
    pacing, reseal,
    transport::{
        EnrolmentHandler, ForwardHandler, LeaseHandler, MemberClients, RelayHandler, Services,
        StepDownHandler,
    },
    types::{NodeId, RaftNode, change_failure, is_arbiter},
};
use crate::context::ReplicaContext;
use bytes::Bytes;
use evergate_catalog::log;
use evergate_interconnect::{TlsCredentials, TlsError};
use evergate_ownership::{election::ElectionTiming, paths::PathStatus};
use evergate_proto::forward::{CallReply, CallRequest};
use evergate_state::KeyId;
use evergate_store::Generation;
use evergate_tasks::Task;
use futures::future::BoxFuture;
use openraft::{ChangeMembers, Instant as _, async_runtime::WatchReceiver as _};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::{mpsc, watch};

/// The leader, as far as this member knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// Raft node ID.
    pub id: NodeId,
    /// Member name.
    pub name: String,
    /// The leader's address on each [path](evergate_ownership::paths).
    pub address: String,
    /// The leader's term. A later leader has a greater term.
    pub term: u64,
}

/// A member, as this member sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// Raft node ID.
    pub id: NodeId,
    /// Member name.
    pub name: String,
    /// The member's address on each [path](evergate_ownership::paths).
    pub address: String,
    /// See [`RaftNode::keys`].
    pub keys: Vec<evergate_model::MemberKey>,
    /// Whether the member is a voter rather than a learner.
    pub voter: bool,
    /// Whether the member is the leader.
    pub leader: bool,
    /// Time since the member last acknowledged a message from the leader. Known only on the leader;
    /// zero for the leader itself.
    pub acknowledged: Option<Duration>,
    /// The first log index that the member is missing. Known only on the leader.
    pub next_index: Option<u64>,
    /// Number of entries by which the member lags behind the leader. Known only on the leader.
    pub lag: Option<u64>,
}

impl MemberStatus {
    /// Whether the member only votes: it serves no gateway, and accepts only Raft's calls.
    pub fn is_arbiter(&self) -> bool {
        is_arbiter(self.id)
    }

    /// Whether the local member is the leader, and has heard from this member recently.
    pub(super) fn answers(&self) -> bool {
        self.acknowledged.is_some_and(|ago| ago < ANSWERING)
    }

    pub(super) fn node(&self) -> RaftNode {
        RaftNode {
            name: self.name.clone(),
            address: self.address.clone(),
            keys: self.keys.clone(),
        }
    }
}

/// Error from a change of the cluster.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// Only the leader can perform the operation.
    #[error("this member is not the leader")]
    NotLeader,
    /// There is no such member.
    #[error("there is no member {0:?}")]
    NoSuchMember(String),
    /// Leadership cannot be transferred, because no other voter answers.
    #[error("no other voter is reachable to take over leadership")]
    NoOtherVoter,
    /// A command was not committed.
    #[error(transparent)]
    Proposal(#[from] crate::ProposeError),
    /// Any other failure.
    #[error("{0}")]
    Failed(String),
}

/// A cloneable handle to the cluster.
#[derive(Clone)]
pub struct Cluster(pub(super) Arc<ClusterInner>);

pub(super) struct ClusterInner {
    pub(super) raft: Raft,
    pub(super) leader_view: watch::Receiver<LeaderView>,
    pub(super) id: NodeId,
    pub(super) name: String,
    pub(super) leader: watch::Receiver<Option<Leader>>,
    pub(super) peers: Option<MemberClients>,
    pub(super) services: Services,
    pub(super) key_reports: watch::Sender<super::member_keys::KeyReports>,
    pub(super) timing: ElectionTiming,
    pub(super) generation: Generation,
    pub(super) log: LogStore,
    /// Raft's runtime.
    pub(super) runtime: tokio::runtime::Handle,
}

impl Cluster {
    /// This member's node.
    pub fn id(&self) -> NodeId {
        self.0.id
    }

    /// This member's name.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The cluster's generation.
    pub fn generation(&self) -> Generation {
        self.0.generation
    }

    /// Election timing.
    pub fn timing(&self) -> ElectionTiming {
        self.0.timing
    }

    /// The recently measured round-trip times and disk write times.
    pub fn measured(&self) -> Measured {
        self.0.log.measurements().read()
    }

    /// The longest round-trip time to the member with these addresses; zero if it is not known.
    pub fn round_trip(&self, addresses: &str) -> Duration {
        self.0.log.measurements().paths().round_trip(addresses)
    }

    /// The paths to each other member, by its name.
    pub fn paths(&self) -> BTreeMap<String, Vec<PathStatus>> {
        let others = self.members().into_iter().filter(|m| m.name != self.0.name);
        let status = |m: &MemberStatus| {
            let paths = self.0.log.measurements().paths();
            paths.status(&m.address, Instant::now())
        };
        others.map(|m| (m.name.clone(), status(&m))).collect()
    }

    /// Watches the current leader.
    pub fn leader(&self) -> watch::Receiver<Option<Leader>> {
        self.0.leader.clone()
    }

    /// Whether this member believes it is the leader; another may already have been elected. See
    /// [`Cluster::last_quorum_acked`].
    pub fn is_leader(&self) -> bool {
        self.0.raft.is_leader()
    }

    /// Whether there are no other voters or learners. False while the membership is still unknown.
    pub fn is_alone(&self) -> bool {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let nodes = metrics.membership_config.nodes();
        nodes.map(|(id, _)| *id).eq([self.0.id])
    }

    /// Whether this member has an interconnect, and so could have other members.
    pub fn has_interconnect(&self) -> bool {
        self.0.peers.is_some()
    }

    /// Send time of the last message acknowledged by a quorum. `None` if this member is not the
    /// leader or has no acknowledgement yet. A standalone member is its own quorum.
    pub fn last_quorum_acked(&self) -> Option<Instant> {
        // Read the clock first, so the result errs on the early side.
        let now = Instant::now();
        let leader = self.0.raft.as_leader().ok()?;
        let counted = leader
            .last_quorum_acked()
            .and_then(|at| now.checked_sub(at.elapsed()));
        counted.max(self.answers(&LeaderView::of(&self.0.raft), now))
    }

    /// The last quorum acknowledgement by lease heartbeats and heartbeats, even those too late for
    /// Raft.
    pub(super) fn answers(&self, leader_view: &LeaderView, now: Instant) -> Option<Instant> {
        let vote = leader_view.leading.as_ref()?;
        let sets = leader_view.membership.get_joint_config();
        match &self.0.peers {
            Some(peers) => peers.acks().quorum(vote, self.0.id, sets, now),
            None => Some(now),
        }
    }

    /// The time from which a quorum has agreed to vote for no other candidate for `election_max`,
    /// except in a transfer. This member holds its own vote for as long as the others hold theirs,
    /// because it counts itself among the quorum. Takes no lock of Raft's.
    pub fn quorum_vote_hold(&self) -> Option<Instant> {
        let now = Instant::now();
        // The copy of the role is not updated after Raft has ended.
        self.0.leader_view.has_changed().ok()?;
        let leader_view = self.0.leader_view.borrow().clone();
        let acked = self.answers(&leader_view, now)?;
        if let Some(peers) = &self.0.peers {
            let (term, ..) = vote_parts(&leader_view.leading?);
            peers.lease_heartbeats().give_vote_hold(term, acked)?;
        }
        Some(acked)
    }

    /// The term in which this member was the leader a moment ago, if it was. Takes no lock of
    /// Raft's.
    pub fn led_term(&self) -> Option<u64> {
        let leading = self.0.leader_view.borrow().leading;
        leading.map(|vote| vote_parts(&vote).0)
    }

    /// [`Self::is_alone`] as of a moment ago. Takes no lock of Raft's.
    pub fn was_alone(&self) -> bool {
        let leader_view = self.0.leader_view.borrow();
        leader_view
            .membership
            .nodes()
            .map(|(id, _)| *id)
            .eq([self.0.id])
    }

    /// Whether this member was the only voter a moment ago. Takes no lock of Raft's.
    pub fn was_only_voter(&self) -> bool {
        let leader_view = self.0.leader_view.borrow();
        leader_view.membership.voter_ids().eq([self.0.id])
    }

    /// The term of the last log entry before this term; there was no leader in between. `None` if
    /// the log does not show it.
    pub fn term_before(&self, term: u64) -> Option<u64> {
        self.0.log.term_before(term)
    }

    /// The cluster keys needed to open everything on this member's disk.
    pub(crate) fn keys_needed(&self, shared: &ReplicaContext) -> Vec<KeyId> {
        reseal::needed(&self.0.raft, shared)
    }

    /// Uses these credentials for new connections to other members; existing connections stay. A
    /// no-op on a standalone member.
    ///
    /// # Errors
    /// If the credentials are unusable or belong to another member. The old credentials then stay
    /// in use.
    pub fn renew_credentials(&self, credentials: &TlsCredentials) -> Result<(), TlsError> {
        match &self.0.peers {
            Some(peers) => peers.renew(self.name(), credentials),
            None => Ok(()),
        }
    }

    /// All members.
    pub fn members(&self) -> Vec<MemberStatus> {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let voters: BTreeSet<NodeId> = metrics.membership_config.voter_ids().collect();
        let leads = metrics.current_leader == Some(self.0.id);
        let heard = |id: &NodeId| {
            if *id == self.0.id {
                return leads.then_some(Duration::ZERO);
            }
            let at = metrics.heartbeat.as_ref()?.get(id)?.as_ref()?;
            Some(pacing::silence(self, *id, at.elapsed()))
        };
        let matched = |id: &NodeId| {
            let matching = metrics.replication.as_ref()?.get(id)?;
            Some(matching.as_ref().map_or(0, |log_id| log_id.index + 1))
        };
        let end = metrics.last_log_index.map_or(0, |index| index + 1);
        metrics
            .membership_config
            .nodes()
            .map(|(id, node)| MemberStatus {
                id: *id,
                name: node.name.clone(),
                address: node.address.clone(),
                keys: node.keys.clone(),
                voter: voters.contains(id),
                leader: metrics.current_leader == Some(*id),
                acknowledged: heard(id),
                next_index: matched(id),
                lag: matched(id).map(|next| end.saturating_sub(next)),
            })
            .collect()
    }

    /// The members that can serve gateways and answer calls: all but the arbiters.
    pub fn serving_members(&self) -> Vec<MemberStatus> {
        let mut members = self.members();
        members.retain(|member| !member.is_arbiter());
        members
    }

    fn id_of(&self, name: &str) -> Result<NodeId, ClusterError> {
        self.members()
            .into_iter()
            .find(|m| m.name == name)
            .map(|m| m.id)
            .ok_or_else(|| ClusterError::NoSuchMember(name.to_owned()))
    }

    /// Transfers leadership and returns once this member sees the new leader. Lease granting must
    /// be stopped first: votes in a transfer do not wait for this leader's timeout.
    ///
    /// # Errors
    /// If this member is not the leader, there is no such member, or that member did not take over
    /// in time.
    pub async fn transfer_leader(&self, to: &str) -> Result<(), ClusterError> {
        if !self.is_leader() {
            return Err(ClusterError::NotLeader);
        }
        let id = self.id_of(to)?;
        if let (Some(peers), Ok(leader)) = (&self.0.peers, self.0.raft.as_leader()) {
            peers.lease_heartbeats().resign(leader.leader_id().term);
        }
        self.0
            .raft
            .trigger()
            .transfer_leader(id)
            .await
            .map_err(failed)?;
        let limit = self.0.timing.election_max * 4 + self.measured().commit() * 8;
        let mut leader = self.leader();
        let took = leader.wait_for(|l| l.as_ref().is_some_and(|l| l.id == id));
        match tokio::time::timeout(limit, took).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(ClusterError::Failed(format!("{to:?} did not take over"))),
        }
    }

    /// Whether a joint configuration is in effect because the voters are changing.
    pub fn is_changing(&self) -> bool {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.get_joint_config().len() > 1
    }

    /// The voters that lose their vote when the joint configuration ends.
    pub(super) fn outgoing_voters(&self) -> BTreeSet<NodeId> {
        match &LeaderView::of(&self.0.raft).membership.get_joint_config()[..] {
            [old, new] => old - new,
            _ => BTreeSet::new(),
        }
    }

    /// The number of entries that this member knows to be committed and has not applied yet.
    pub fn unapplied(&self) -> u64 {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let committed = metrics.cluster_committed.as_ref().map_or(0, |id| id.index);
        committed.saturating_sub(metrics.last_applied.as_ref().map_or(0, |id| id.index))
    }

    /// Adds a learner. Returns once committed.
    pub(super) async fn add_learner(&self, id: NodeId, node: RaftNode) -> Result<(), ClusterError> {
        let raft = self.0.raft.clone();
        let added = raft.add_learner(id, node, false).await;
        added.map(drop).map_err(|e| failed(change_failure(&e)))
    }

    /// Demotes a voter to a learner. Returns once committed.
    pub(super) async fn demote(&self, id: NodeId) -> Result<(), ClusterError> {
        let change = ChangeMembers::RemoveVoters([id].into());
        let changed = self.0.raft.change_membership(change, true).await;
        changed.map(drop).map_err(|e| failed(change_failure(&e)))
    }

    /// Changes the address of a member, whose key stays. Returns once that is committed.
    ///
    /// # Errors
    /// If this member is not the leader, or another change is in progress.
    pub async fn set_address(
        &self,
        member: &MemberStatus,
        address: String,
    ) -> Result<(), ClusterError> {
        let node = RaftNode {
            address,
            ..member.node()
        };
        self.change(ChangeMembers::SetNodes([(member.id, node)].into()))
            .await
    }

    /// Changes the membership. Returns once committed.
    pub(super) async fn change(
        &self,
        change: ChangeMembers<NodeId, RaftNode>,
    ) -> Result<(), ClusterError> {
        let raft = self.0.raft.clone();
        let changed = raft.change_membership(change, false).await;
        changed.map(drop).map_err(|e| failed(change_failure(&e)))
    }

    /// If this member leads, transfers leadership to the most up-to-date voter. This member must
    /// own no virtual gateways, since it grants its own leases.
    ///
    /// # Errors
    /// If no other voter responds or takes over. This member then remains leader.
    pub async fn step_down(&self) -> Result<(), ClusterError> {
        let next = self.next_leader().ok_or(ClusterError::NoOtherVoter)?.name;
        let grants = self.0.services.step_down.get();
        if let Some(stop) = &grants {
            stop(true);
        }
        log!(
            SteppingDown,
            member = next,
            "transferring leadership to {next:?}"
        );
        let transferred = self.transfer_leader(&next).await;
        if transferred.is_err()
            && let Some(stop) = &grants
        {
            stop(false);
        }
        transferred
    }

    /// The best successor of this leader: the other responsive voter with the longest log.
    pub(super) fn next_leader(&self) -> Option<MemberStatus> {
        let others = self.serving_members().into_iter();
        others
            .filter(|m| m.voter && m.id != self.0.id && m.acknowledged.is_some())
            .max_by_key(|m| m.next_index)
    }

    /// Sets the handler called before a leadership transfer.
    pub fn on_step_down(&self, handler: StepDownHandler) {
        self.0.services.step_down.set(handler);
    }

    /// Waits until everything committed before the call is applied locally. Works only on the
    /// leader, which confirms its leadership with a round of messages.
    ///
    /// # Errors
    /// If this member is not the leader.
    pub async fn barrier(&self) -> Result<(), ClusterError> {
        self.0
            .raft
            .ensure_linearizable(openraft::ReadPolicy::ReadIndex)
            .await
            .map(drop)
            .map_err(failed)
    }

    /// Sets the handler for other members' [`Cluster::renew_leases`] calls. The handler receives
    /// the caller's name and request. It shares a thread with lease heartbeats, so it must not
    /// block.
    pub fn on_renew_leases(&self, handler: LeaseHandler) {
        self.0.services.leases.set(handler);
    }

    /// Sends a lease request to the leader. If this member is the leader, its handler is called
    /// directly.
    ///
    /// # Errors
    /// If the leader does not answer within the deadline, or refuses.
    pub async fn renew_leases(
        &self,
        leader: &Leader,
        request: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, ClusterError> {
        if is_arbiter(leader.id) {
            return Err(failed("an arbiter is temporarily the leader"));
        }
        if leader.id == self.0.id {
            let handler = self
                .0
                .services
                .leases
                .get()
                .ok_or_else(|| failed("leases are not granted here"))?;
            return handler(self.0.name.clone(), request).await.map_err(failed);
        }
        let peers = self.0.peers.as_ref().ok_or_else(|| failed("no peers"))?;
        let to = (leader.name.as_str(), leader.address.as_str());
        let answer = peers.renew_leases(to, request, deadline).await;
        answer.map_err(failed)
    }

    /// Runs a function on the thread that sends lease heartbeats and serves the connections for
    /// leases. A standalone member has no such thread.
    pub fn on_lease_heartbeat_thread(&self, work: impl FnOnce() + Send + 'static) {
        if let Some(peers) = &self.0.peers {
            Task::essential("lease-work")
                .on(peers.lease_heartbeats().runtime())
                .spawn(async move { work() });
        }
    }

    /// Sets the handler for hosts that ask for their credentials.
    pub fn on_enrolment(&self, handler: EnrolmentHandler) {
        self.0.services.enrolments.set(handler);
    }

    /// Sets the handler for other members' [`Cluster::forward`] calls.
    pub fn on_forward(&self, handler: ForwardHandler) {
        self.0.services.forwarded.set(handler);
    }

    /// Forwards an operator's request to another member.
    ///
    /// # Errors
    /// If there is no such member, or that member misses the deadline, in which case it may still
    /// execute the request.
    pub async fn forward(
        &self,
        member: &str,
        call: CallRequest,
        deadline: Duration,
    ) -> Result<CallReply, ClusterError> {
        let all = self.serving_members().into_iter();
        let node = all
            .map(|m| m.node())
            .find(|node| node.name == member)
            .ok_or_else(|| ClusterError::NoSuchMember(member.to_owned()))?;
        let peers = self.0.peers.clone().ok_or_else(|| failed("no peers"))?;
        let asked = async move {
            let reply = peers.forward(&node, call, deadline).await;
            reply.map_err(|status| failed(status.message()))
        };
        self.spawn(asked).await
    }

    /// Sets the handler for packets relayed by other members ([`Cluster::relay`]).
    pub fn on_relay(&self, handler: RelayHandler) {
        self.0.services.relays.set(handler);
    }

    /// Opens a packet stream to another member. The first payload identifies the stream; the rest
    /// come from the channel, in order, until it closes. The returned future completes when the
    /// other member stops accepting or is gone.
    ///
    /// # Errors
    /// If the other member does not answer within the deadline or refuses, or if the target is this
    /// member itself.
    pub async fn relay(
        &self,
        member: &str,
        first: Bytes,
        packets: mpsc::Receiver<Bytes>,
        deadline: Duration,
    ) -> Result<BoxFuture<'static, ()>, ClusterError> {
        let (peers, node) = self.other_member(member)?;
        let peers = peers.clone();
        self.spawn(async move {
            let opened = peers.relay(&node, first, packets, deadline);
            opened.await.map_err(failed)
        })
        .await
    }

    /// Finds another member that serves gateways, and the clients that reach it.
    pub(super) fn other_member(
        &self,
        name: &str,
    ) -> Result<(&MemberClients, RaftNode), ClusterError> {
        let mut members = self.serving_members().into_iter();
        let member = members.find(|m| m.name == name && m.id != self.0.id);
        let member = member.ok_or_else(|| failed("there is no such other member"))?;
        let peers = self.0.peers.as_ref().ok_or_else(|| failed("no peers"))?;
        Ok((peers, member.node()))
    }

    /// Runs a future on Raft's runtime, because connections belong to the runtime that first uses
    /// them.
    pub(super) async fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, ClusterError>> + Send + 'static,
    ) -> Result<T, ClusterError> {
        Task::contained("member-call")
            .on(&self.0.runtime)
            .spawn(work)
            .await
            .map_err(failed)?
    }
}

fn failed(error: impl fmt::Display) -> ClusterError {
    ClusterError::Failed(error.to_string())
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster")
            .field("id", &self.0.id)
            .field("name", &self.0.name)
            .field("leader", &*self.0.leader.borrow())
            .finish_non_exhaustive()
    }
}

/// Whether there are exactly two voters, and either could lead alone.
pub(super) fn is_pair(members: &[MemberStatus]) -> bool {
    let mut voters = members.iter().filter(|m| m.voter);
    voters.clone().count() == 2 && !voters.any(MemberStatus::is_arbiter)
}
