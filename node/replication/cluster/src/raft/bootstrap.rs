//! Cluster bootstrap: a member restarts as its old node, forms a cluster with other new members,
//! joins an existing one, or runs alone.

use super::{
    JoinConfig, JoinError, RaftConfig,
    generation_guard::{from_proto, others},
    log::{LogStore, StoredIdentity},
    machine::{Raft, StateMachine},
    member_list::{KnownMembers, MemberList},
    migration::ensure_compatible,
    transport::{MemberClients, Network, decode},
    types::{Membership, NodeId, RaftNode, is_arbiter},
};
use crate::context::ReplicaContext;
use aws_lc_rs::{
    digest,
    rand::{SecureRandom, SystemRandom},
};
use bytes::Bytes;
use evergate_catalog::log;
use evergate_interconnect::JoinToken;
use evergate_proto::cluster::{HelloRequest, JoinRequest};
use evergate_store::{Generation, KeyRing, SnapshotStore};
use evergate_tasks::Task;
use openraft::{ChangeMembers, async_runtime::WatchReceiver as _};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{sync::watch, task::JoinSet, time};

/// Retry interval for a new member's queries.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

evergate_catalog::limits! {
    /// Time that a sole founding member waits for hellos from an existing cluster. Other members
    /// send one each second.
    const HELLO_WAIT: Duration = Duration::from_millis(2500);
}

/// This member's node ID and start mode.
pub(super) struct StartPlan {
    pub(super) node: NodeId,
    /// The generation of the cluster that this member is part of.
    pub(super) generation: Generation,
    mode: StartMode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StartMode {
    /// Resume as the same node.
    Restart,
    /// All members are new.
    Form,
    /// Rejoin an existing cluster that this member was part of.
    Join,
    /// The cluster has already admitted this member.
    Enter,
}

/// Decides how to start. A member with an empty log may have lost an earlier log, in which it voted
/// and acknowledged entries. It therefore asks all others whether a cluster exists, and if so
/// rejoins under a new node ID that has never voted.
pub(super) async fn decide(
    config: &RaftConfig,
    identity: StoredIdentity,
    peers: Option<&MemberClients>,
    ring: &KeyRing,
    (log, snapshots): (&LogStore, &dyn SnapshotStore),
    known: &KnownMembers,
) -> Result<StartPlan, JoinError> {
    if identity
        .node
        .is_some_and(|node| is_arbiter(node) != config.is_arbiter())
    {
        return Err(JoinError::Config(format!(
            "the state in {} is from before `arbiter` was changed: remove this member from its cluster, and add it again with an empty directory",
            config.storage
        )));
    }
    let new_node = || new_node().map(|node| config.with_role(&config.name, node));
    let restarts = identity.node.is_some() && !identity.pristine;
    // A member that stopped right after admission may have voted yet know no members, so it would
    // reject every caller.
    let knows_no_members = log.membership().is_none() && snapshots.list()?.is_empty();
    if let Some(node) = identity.node
        && restarts
        && !(knows_no_members && config.join.is_some())
    {
        return Ok(StartPlan {
            node,
            generation: identity.generation,
            mode: StartMode::Restart,
        });
    }
    if let Some(join_config) = &config.join
        && let Some(peers) = peers
    {
        // Reuse the node ID, if any, so that the token stays valid.
        let node = identity.node.map_or_else(new_node, Ok)?;
        log.set_node_id(node)
            .await
            .map_err(|e| JoinError::System("log", e))?;
        let request = join_request(config, node, join_config.token.as_ref(), ring);
        let generation = request_admission(join_config, peers, &request, known).await?;
        return Ok(StartPlan {
            node,
            generation,
            mode: match restarts {
                true => StartMode::Restart,
                false => StartMode::Enter,
            },
        });
    }
    let (mode, generation) = discover(config, peers, ring).await?;
    let node = match mode {
        StartMode::Form => id_of(config, &config.name),
        _ => new_node()?,
    };
    Ok(StartPlan {
        node,
        generation,
        mode,
    })
}

/// Checks that no existing cluster counts this member as its own. A member bootstrapping alone has
/// no other member to ask, and would form a second cluster with the same addresses. But existing
/// members would send it a hello each second.
pub(super) async fn ensure_no_cluster(
    config: &RaftConfig,
    greeted: &watch::Sender<bool>,
) -> Result<(), JoinError> {
    if !config.may_found {
        return Err(JoinError::FoundedBefore(config.storage.to_string()));
    }
    let mut heard = greeted.subscribe();
    match time::timeout(HELLO_WAIT, heard.wait_for(|greeted| *greeted)).await {
        Err(_) => Ok(()),
        Ok(_) => Err(JoinError::Config(format!(
            "{} is empty and {:?} is configured to form a cluster alone, but an existing cluster \
             lists it as a member: it has lost its state. Replace `members` with `join` and the \
             addresses of that cluster's members",
            config.storage, config.name
        ))),
    }
}

/// Asks all others whether there is a cluster, and of which generation it is.
async fn discover(
    config: &RaftConfig,
    peers: Option<&MemberClients>,
    ring: &KeyRing,
) -> Result<(StartMode, Generation), JoinError> {
    let request = HelloRequest {
        key_check: key_check(ring),
        members: config.founders()?,
        node: 0,
        generation: None,
    };
    let others: Vec<&RaftNode> = config
        .members
        .iter()
        .filter(|n| n.name != config.name)
        .collect();
    let mut last_logged = None;
    loop {
        let mut forming = true;
        let mut silent = None;
        let mut refused = None;
        let mut generation = Generation::FIRST;
        for node in &others {
            let Some(peers) = peers else { continue };
            match peers.member(node).hello(request.clone()).await {
                Ok(answer) => {
                    ensure_compatible(&answer.members)?;
                    forming &= answer.forming;
                    generation = generation.max(from_proto(answer.generation));
                }
                Err(status) if status.is_denied() => {
                    refused = Some((node, status));
                }
                Err(status) => silent = Some((node, status)),
            }
        }
        match (silent, refused) {
            _ if !forming => return Ok((StartMode::Join, generation)),
            (None, None) => return Ok((StartMode::Form, generation)),
            // The other member's list of members differs from ours.
            (_, Some((node, status))) => {
                return Err(JoinError::Refused(format!(
                    "{:?} answered: {}; a new member needs a token (`evergate ctl member add`)",
                    node.name,
                    status.message()
                )));
            }
            (Some((node, status)), None) => {
                let why = Some((&node.name, status.message().to_owned()));
                if why != last_logged {
                    log!(
                        BootstrapWaiting,
                        member = node.name,
                        "a new cluster needs all its members, and {} does not answer yet: {status}",
                        node.name
                    );
                    last_logged = why;
                }
            }
        }
        time::sleep(RETRY_INTERVAL).await;
    }
}

/// The last reason for which each member has not admitted this one, by its name or address.
#[derive(Default)]
struct Refusals(BTreeMap<String, String>);

impl Refusals {
    fn log_if_new(&mut self, who: String, why: &str) {
        if self.0.get(&who).is_none_or(|last| last != why) {
            log!(JoinWaiting, "not admitted yet: {who}: {why}");
            self.0.insert(who, why.to_owned());
        }
    }
}

/// Queries members until the leader admits this member, which may not be in the membership yet.
/// Returns the cluster's generation.
async fn request_admission(
    join_config: &JoinConfig,
    peers: &MemberClients,
    request: &JoinRequest,
    known: &KnownMembers,
) -> Result<Generation, JoinError> {
    let mut refusals = Refusals::default();
    loop {
        let seeds = join_config.addresses.iter();
        let pins = join_config.token.as_ref().map(|_| &join_config.pins[..]);
        let seeds = seeds.map(|a| (a.clone(), peers.by_address(a, pins)));
        let met = known.latest().nodes;
        let is_arbiter = |node: &RaftNode| node.keys.iter().any(|key| key.is_arbiter);
        let met = met
            .iter()
            .filter(|n| n.name != request.name && !is_arbiter(n));
        let met = met.map(|n| (n.name.clone(), peers.serving_member(n)));
        let all: Vec<_> = seeds.chain(met).collect();
        for (who, mut peer) in all {
            match peer.join(request.clone()).await {
                Ok(reply) => {
                    ensure_compatible(&reply.members)?;
                    let member_list = decode::<MemberList>(&reply.members);
                    let member_list =
                        member_list.map_err(|e| JoinError::Refused(e.message().to_owned()))?;
                    known.update(member_list);
                    if reply.admitted {
                        return Ok(from_proto(reply.generation));
                    }
                }
                Err(status) if status.is_final() => {
                    return Err(JoinError::Refused(format!("{who}: {}", status.message())));
                }
                Err(status) => refusals.log_if_new(who, status.message()),
            }
        }
        time::sleep(RETRY_INTERVAL).await;
    }
}

fn join_request(
    config: &RaftConfig,
    node: NodeId,
    token: Option<&JoinToken>,
    ring: &KeyRing,
) -> JoinRequest {
    JoinRequest {
        id: node,
        key_check: key_check(ring),
        name: config.name.clone(),
        token: token
            .map(|t| t.expose().to_vec())
            .unwrap_or_default()
            .into(),
    }
}

/// Queries the configured members, and the members that they report, in turn until this member's
/// admission is committed. The leader may be a newer member, whose calls are accepted only once it
/// is known.
async fn join(
    configured: Vec<RaftNode>,
    request: JoinRequest,
    peers: MemberClients,
    known: KnownMembers,
) {
    let mut refusals = Refusals::default();
    while !known.is_committed(request.id) {
        for node in others(&configured, &known.latest(), &request.name) {
            let answer = peers.member(&node).join(request.clone()).await;
            match answer.and_then(|reply| Ok(decode::<MemberList>(&reply.members)?)) {
                Ok(member_list) => known.update(member_list),
                Err(status) => refusals.log_if_new(node.name, status.message()),
            }
        }
        time::sleep(RETRY_INTERVAL).await;
    }
}

/// Generates a fresh node ID.
pub(super) fn new_node() -> Result<NodeId, JoinError> {
    // IDs of initial members have neither of these two bits set.
    Ok(random()? >> 1 | 1 << 62)
}

/// The node ID of an initial member, derived from its name so that all members agree.
fn id_of(config: &RaftConfig, name: &str) -> NodeId {
    let hash = digest::digest(&digest::SHA256, name.as_bytes());
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&hash.as_ref()[..8]);
    // IDs of members that join later have this bit set.
    config.with_role(name, (u64::from_be_bytes(bytes) >> 2).max(1))
}

pub(super) fn random() -> Result<u64, JoinError> {
    let mut bytes = [0; 8];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| JoinError::Config("the system's random number generator failed".into()))?;
    Ok(u64::from_be_bytes(bytes))
}

/// The check value that shows that a member shares a key with the others.
pub(super) fn key_check(ring: &KeyRing) -> Bytes {
    Bytes::copy_from_slice(&ring.check())
}

/// Spawns the join task, unless this member is known to be admitted. `stored` is the membership on
/// its disk, in which the entry of a learner may not be committed.
pub(super) fn ask_to_join(
    tasks: &mut JoinSet<()>,
    config: &RaftConfig,
    (plan, stored): (&StartPlan, &Membership),
    ring: &KeyRing,
    peers: Option<MemberClients>,
    known: &KnownMembers,
) {
    // With `join`, Raft starts only after the admission.
    let is_admitted = config.join.is_some()
        || plan.mode == StartMode::Form
        || stored.voter_ids().any(|id| id == plan.node);
    if !is_admitted && let Some(peers) = peers {
        let request = join_request(config, plan.node, None, ring);
        let configured = config.members.clone();
        Task::essential("join").spawn_in(tasks, join(configured, request, peers, known.clone()));
    }
}

async fn start_raft(
    config: &RaftConfig,
    plan: &StartPlan,
    log: LogStore,
    machine: StateMachine,
    peers: Option<MemberClients>,
) -> Result<Raft, JoinError> {
    let settings = Arc::new(config.raft()?);
    let network = Network(peers);
    let raft = Raft::new(plan.node, settings, network, log, machine)
        .await
        .map_err(|e| JoinError::Raft(e.to_string()))?;
    // An arbiter gets the first entry from the leader: writing it would begin an election.
    if plan.mode == StartMode::Form && !config.is_arbiter() {
        let members: BTreeMap<NodeId, RaftNode> = config
            .members
            .iter()
            .map(|node| (id_of(config, &node.name), node.clone()))
            .collect();
        // Refused if a faster member's identical first entry has already arrived.
        if let Err(error) = raft.initialize(members).await {
            tracing::debug!(%error, "the cluster is formed by another member");
        }
    }
    Ok(raft)
}

/// Starts Raft as soon as it is safe. On return, a standalone member is leader and has applied
/// every durable entry.
pub(super) async fn start_when_safe(
    config: &RaftConfig,
    plan: &StartPlan,
    (log, identity): (&LogStore, &StoredIdentity),
    machine: StateMachine,
    peers: Option<MemberClients>,
    shared: &ReplicaContext,
) -> Result<Raft, JoinError> {
    let stored = log
        .membership()
        .unwrap_or_else(|| machine.membership().clone());
    let alone = is_alone(config, plan.node, &stored)?;
    if plan.mode == StartMode::Restart && !alone {
        // Vote holds and promises are lost in a restart, so this process takes no part in Raft
        // until they have expired. The previous process may have used different timers.
        time::sleep(identity.vote_hold * evergate_ownership::VOTE_HOLDS_PER_PROMISE).await;
    }
    if peers.is_some() {
        let noted = log.set_vote_hold(config.timing.election_max).await;
        noted.map_err(|e| JoinError::System("log", e))?;
    }
    if !alone {
        log.forget_leadership(plan.node);
    }
    // Raft applies what is known to be committed while it starts.
    let started = start_raft(config, plan, log.clone(), machine, peers).await;
    let raft = started.map_err(|e| shared.failed.get().map_or(e, JoinError::Log))?;
    if alone {
        lead_alone(config, plan.node, &raft, shared).await?;
    }
    Ok(raft)
}

/// Whether this is the only member, and so need not wait for others.
fn is_alone(config: &RaftConfig, own: NodeId, stored: &Membership) -> Result<bool, JoinError> {
    let names: Vec<&str> = stored.nodes().map(|(_, n)| n.name.as_str()).collect();
    let alone = match names.len() {
        0 => config.members.len() == 1 && config.join.is_none(),
        // The sole node must be this one, not another that removed it.
        _ => stored.nodes().map(|(id, _)| *id).eq([own]),
    };
    if !alone && config.credentials.is_none() {
        return Err(JoinError::Config(format!(
            "the state in {} belongs to a cluster member ({}), but the configuration is \
             standalone: configure the cluster, or move the directory away",
            config.storage,
            names.join(", ")
        )));
    }
    let unreachable = stored.nodes().any(|(_, n)| n.address.is_empty());
    if unreachable && (config.members.len() > 1 || config.join.is_some()) {
        return Err(JoinError::Config(format!(
            "the state in {} belongs to a standalone member, which can found a cluster alone but not join one: list only this member in `members`, or move the directory away",
            config.storage
        )));
    }
    Ok(alone)
}

/// Becomes leader at once and waits until every durable entry is applied. With a single member,
/// durable implies committed.
async fn lead_alone(
    config: &RaftConfig,
    node: NodeId,
    raft: &Raft,
    shared: &ReplicaContext,
) -> Result<(), JoinError> {
    let failed = |e: &dyn std::fmt::Display| JoinError::Raft(e.to_string());
    let led = async {
        // Avoids waiting for the next tick. A no-op if already leader.
        raft.trigger().elect(false).await.map_err(|e| failed(&e))?;
        raft.wait_for_recovery(None).await.map_err(|e| failed(&e))?;
        let own = config.members.iter().find(|n| n.name == config.name);
        let stored = raft.metrics().borrow_watched().membership_config.clone();
        if let Some(own) = own
            && stored
                .get_node(&node)
                .is_some_and(|n| (&n.name, &n.address) != (&own.name, &own.address))
        {
            // The member was renamed.
            let change = ChangeMembers::SetNodes(BTreeMap::from([(node, own.clone())]));
            let changed = raft.change_membership(change, true).await;
            changed.map_err(|e| failed(&e))?;
        }
        Ok::<(), JoinError>(())
    };
    let mut why = shared.failed.subscribe();
    tokio::select! {
        led = led => led.map_err(|e| shared.failed.get().map_or(e, JoinError::Log)),
        reason = why.wait_for(Option::is_some) => {
            let reason = reason.ok().and_then(|r| r.clone());
            Err(JoinError::Log(reason.unwrap_or_else(|| "the log ended".into())))
        }
    }
}
