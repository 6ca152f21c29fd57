//! Operator requests concerning the cluster.

use crate::forward;
use evergate_api::{AdminError, walk};
use evergate_cluster::raft::MemberStatus;
use evergate_ike::policy::GatewayConfig;
use evergate_member::cluster::MemberContext;
use evergate_model::GatewayId;
use evergate_proto::{
    admin::{
        ClusterGateway, DrainMemberRequest, DrainMemberResponse, ListGatewaysResponse,
        ListMembersRequest, ListMembersResponse, Member, MemberStage, MoveGatewayRequest,
        MoveGatewayResponse,
    },
    forward::{call_reply::Result as Answer, call_request::Call},
};
use evergate_state::{
    Command, Enrolment, EnrolmentStage, MemberPlacement, Outcome, Refusal, State, Topic,
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Timeout of `ctl move` and `ctl drain`. The move continues after the call has returned.
    const MAX_WAIT: Duration = Duration::from_secs(60);
}

/// Retry interval for requests to the leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The members, with the acknowledgements and lags that the leader reports.
pub(super) async fn members(node: &MemberContext) -> ListMembersResponse {
    let mut listed = members_here(node);
    let leader = node.replica.cluster().leader().borrow().clone();
    let Some(leader) = leader.filter(|leader| leader.name != node.name) else {
        return listed;
    };
    let asked = forward::probe(node, &leader.name, Call::Members(ListMembersRequest {}));
    if let Ok(Some(Answer::Members(at_leader))) = asked.await {
        for member in &mut listed.members {
            // A member that has lost its state is listed twice until its new node votes.
            let is_it = |m: &&Member| m.name == member.name && m.voter == member.voter;
            if let Some(seen) = at_leader.members.iter().find(is_it) {
                (member.acknowledged_ms, member.lag) = (seen.acknowledged_ms, seen.lag);
            }
        }
    }
    listed
}

/// The members, as far as this member knows by itself.
pub(super) fn members_here(node: &MemberContext) -> ListMembersResponse {
    let ike_sas = |state: &State, name: &str| {
        let own = state.owned_by(name).into_iter();
        own.map(|id| state.established(id)).sum()
    };
    let now = node.clock.now();
    let mut members: Vec<Member> = node.replica.read(|state| {
        let all = node.replica.cluster().members();
        let coming = state
            .enrolments()
            .filter(|(name, e)| !e.has_expired(now) && all.iter().all(|m| m.name != *name));
        let coming = coming.map(|(name, e)| Member {
            name: name.to_owned(),
            address: e.address.clone(),
            weight: state.placement(name).weight,
            stage: match e.stage {
                EnrolmentStage::Invited { .. } => MemberStage::Invited.into(),
                EnrolmentStage::Admitted { .. } => MemberStage::Joining.into(),
                EnrolmentStage::Stopped { .. } => MemberStage::Stopped.into(),
            },
            ..Member::default()
        });
        let coming: Vec<Member> = coming.collect();
        let there = all.into_iter().map(|m| {
            let MemberPlacement { zone, weight } = state.placement(&m.name);
            let load = state.load(&m.name);
            Member {
                gateways: count(state.gateways_of(&m.name)),
                ike_sas: ike_sas(state, &m.name),
                setups_per_second: load.setups,
                megabits_per_second: load.megabits,
                cpu_percent: load.cpu,
                draining: state.member(&m.name).is_some_and(|known| known.draining),
                stage: stage(state, &m).into(),
                arbiter: m.is_arbiter(),
                keys: m.keys.iter().map(|key| key.digest.to_string()).collect(),
                name: m.name,
                address: m.address,
                voter: m.voter,
                leader: m.leader,
                acknowledged_ms: m
                    .acknowledged
                    .map(|d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX)),
                lag: m.lag,
                zone,
                weight,
            }
        });
        there.chain(coming).collect()
    });
    members.sort_by(|a, b| a.name.cmp(&b.name));
    ListMembersResponse { members }
}

/// Returns whether a Raft member is joining or leaving.
fn stage(state: &State, member: &MemberStatus) -> MemberStage {
    let joins = |e: &Enrolment| e.is_pending_for(member.id);
    if state.dismissed(member.id).is_some() {
        MemberStage::Leaving
    } else if state.has_stopped(&member.name) {
        MemberStage::Stopped
    } else if state.enrolment(&member.name).is_some_and(joins) {
        MemberStage::Joining
    } else {
        MemberStage::Unspecified
    }
}

/// The virtual gateways.
pub(super) async fn gateways(node: &MemberContext) -> ListGatewaysResponse {
    let gateways: Vec<ClusterGateway> = walk::piece(&node.replica, |state| {
        let policy = state.policy();
        if policy.gateways.is_empty() {
            return vec![gateway(state, GatewayId(0), None)];
        }
        let all = policy.gateways.iter();
        all.map(|g| gateway(state, g.id, Some(g))).collect()
    })
    .await;
    ListGatewaysResponse { gateways }
}

fn gateway(state: &State, id: GatewayId, config: Option<&GatewayConfig>) -> ClusterGateway {
    let owner = state.gateway(id).and_then(|g| g.owner.as_ref());
    let sas = state.sa_counts_of(id);
    let mut listed = ClusterGateway {
        ike_sas: sas.open(),
        children: sas.children,
        id: id.0,
        epoch: state.epoch(id),
        member: owner.map(|o| o.member.clone()).unwrap_or_default(),
        ..ClusterGateway::default()
    };
    if let Some(config) = config {
        listed.name.clone_from(&config.name);
        listed.shared = config.shared;
        listed.outer = config.outer.iter().map(ToString::to_string).collect();
        listed.inner = config.inner.iter().map(ToString::to_string).collect();
    }
    listed
}

pub(super) fn count(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

/// Moves a gateway and waits for the move to complete.
pub(super) async fn move_gateway(
    node: &Arc<MemberContext>,
    request: MoveGatewayRequest,
) -> Result<MoveGatewayResponse, AdminError> {
    let policy = node.gateways.parts.policy.load_full();
    let gateway = policy.gateways.iter().find(|g| g.name == request.gateway);
    let gateway = gateway
        .ok_or_else(|| AdminError::NotFound(format!("there is no gateway {:?}", request.gateway)))?
        .id;
    let is_drained = |state: &State| Some(state.member(&request.member)?.draining);
    let is_drained = node.replica.read(is_drained);
    if is_drained.ok_or_else(|| no_member(&request.member))? {
        return Err(AdminError::Refused(format!(
            "member {:?} is drained, and would give the gateway away again: see `ctl drain --undo`",
            request.member
        )));
    }
    let there = |state: &State| {
        let has = state.gateway(gateway)?;
        let owner = has.owner.as_ref()?;
        (owner.member == request.member && state.is_current(owner)).then_some(has.epoch)
    };
    let deadline = Instant::now() + MAX_WAIT;
    loop {
        if let Some(epoch) = node.replica.read(there) {
            return Ok(MoveGatewayResponse { epoch });
        }
        node.coordinator
            .ask_to_move(gateway, &request.member)
            .await?;
        let moved = node
            .replica
            .until(Topic::Cluster, |state| there(state).is_some());
        if tokio::time::timeout(RETRY_INTERVAL, moved).await.is_err() && Instant::now() >= deadline
        {
            return Err(AdminError::TimedOut("the gateway has not moved yet".into()));
        }
    }
}

/// Drains a member and waits until it has no gateways, or undoes the drain.
pub(super) async fn drain(
    node: &Arc<MemberContext>,
    request: DrainMemberRequest,
) -> Result<DrainMemberResponse, AdminError> {
    if !request.undo && node.coordinator.is_alone() {
        return Err(AdminError::Refused(
            "this member is alone: no other member can take its gateways".into(),
        ));
    }
    if request.until_restart {
        return drain_until_restart(node, &request).await;
    }
    let has = |state: &State| count(state.gateways_of(&request.member));
    let before = node.replica.read(has);
    let command = Command::SetDraining {
        member: request.member.clone(),
        draining: !request.undo,
    };
    match node.log.propose(command).await {
        Ok(Outcome::Refused(Refusal::UnknownMember(name))) => return Err(no_member(&name)),
        Ok(Outcome::Refused(refusal)) => {
            return Err(AdminError::Refused(refusal.to_string()));
        }
        Ok(_) => {}
        Err(failed) => return Err(AdminError::Unavailable(failed.to_string())),
    }
    if request.undo {
        return Ok(DrainMemberResponse { moved: 0 });
    }
    let empty = node.replica.until(Topic::Cluster, |state| has(state) == 0);
    match tokio::time::timeout(MAX_WAIT, empty).await {
        Ok(()) => Ok(DrainMemberResponse { moved: before }),
        Err(_) => Err(AdminError::TimedOut(
            "the member still has gateways; still trying".into(),
        )),
    }
}

pub(super) fn no_member(name: &str) -> AdminError {
    AdminError::NotFound(format!("there is no member {name:?}"))
}

/// Maximum time that a drain waits. A handover takes milliseconds, so by then no member is left to
/// take the gateways, and a caller that is about to stop the process should go ahead.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Hands this process's gateways over, and waits until it has none.
async fn drain_until_restart(
    node: &MemberContext,
    request: &DrainMemberRequest,
) -> Result<DrainMemberResponse, AdminError> {
    let name = &node.name;
    if request.undo || !(request.member.is_empty() || request.member == *name) {
        return Err(AdminError::Invalid(format!(
            "until_restart drains only the member that is called, {name:?}, and cannot be undone"
        )));
    }
    let owned = |state: &State| state.gateways_of(name);
    let moved = count(node.replica.read(owned));
    node.coordinator.leave();
    let empty = node
        .replica
        .until(Topic::Cluster, |state| owned(state) == 0);
    match tokio::time::timeout(DRAIN_TIMEOUT, empty).await {
        Ok(()) => Ok(DrainMemberResponse { moved }),
        Err(_) => Err(AdminError::TimedOut(
            "no other member has taken the gateways; still trying".into(),
        )),
    }
}
