//! Membership reconciler: the leader adds and removes members step by step. The intent is in the
//! replicated state, so a later leader can continue. The voter set is in Raft's membership and
//! changes only here.
//!
//! A new member starts as a learner and is promoted once nearly caught up. A replacement is
//! promoted in the same change that removes the old voter, so there is never an extra voter: four
//! voters with one dead tolerate no further failure.

use super::{
    cluster::{Cluster, ClusterError, MemberStatus, is_pair},
    types::{NodeId, RaftNode, is_arbiter},
};
use crate::context::ReplicaContext;
use evergate_catalog::log;
use evergate_ownership::election::MAX_VOTERS;
use evergate_state::{Command, Enrolment, EnrolmentStage, State, Topic};
use openraft::{ChangeMembers, async_runtime::WatchReceiver as _};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::{self, MissedTickBehavior};

/// Reconciliation interval while a member is joining or has stopped.
const PERIOD: Duration = Duration::from_millis(100);

/// Passes without work after which the reconciler waits for a change. Raft's metrics may show a
/// change a moment after its notification.
const CALM_PASSES: u32 = 2;

evergate_catalog::limits! {
    /// Entries by which a learner may lag when promoted. A few round trips' worth under load.
    const MAX_LAG: u64 = 256;
}

/// Minimum time as a learner. A leader that was alone grants itself unlimited leases, and must
/// first notice that it no longer is.
const MIN_LEARNER_TIME: Duration = Duration::from_secs(1);

/// The next membership action.
#[derive(Clone, Debug, PartialEq, Eq)]
enum MembershipStep {
    /// Add a learner.
    Learn(NodeId, RaftNode),
    /// Drain a member that is about to be replaced.
    Drain(String),
    /// Transfer leadership, because the leader itself is being removed.
    Transfer,
    /// Mark a node as removed.
    Dismiss(NodeId, String),
    /// Promote and remove members in one change.
    Change {
        /// Learners that vote from now on.
        voters: BTreeMap<NodeId, RaftNode>,
        /// Nodes to remove, and whether each is a voter.
        gone: BTreeMap<NodeId, bool>,
    },
    /// Demote a stopping voter to a learner.
    Demote(NodeId),
    /// Enrol a member as a voter again, after its stop.
    Resume(String, Enrolment),
    /// Replace the keys of these nodes.
    ListKeys(BTreeMap<NodeId, RaftNode>),
    /// Complete a member's enrolment.
    Settle(String, NodeId),
}

/// The leader's view of the membership.
struct MembershipView<'a> {
    state: &'a State,
    members: &'a [MemberStatus],
    own: NodeId,
    /// Learners that have been learners for long enough.
    promotable: &'a BTreeSet<NodeId>,
}

impl MembershipView<'_> {
    fn member(&self, id: NodeId) -> Option<&MemberStatus> {
        self.members.iter().find(|m| m.id == id)
    }

    /// Whether a step can become due by the progress of a member alone, of which there is no
    /// notification.
    fn awaits_member(&self) -> bool {
        let mut all = self.state.enrolments();
        all.any(|(_, enrolment)| !matches!(enrolment.stage, EnrolmentStage::Invited { .. }))
            || self.rejoining().is_some()
    }

    fn next(&self) -> Option<MembershipStep> {
        let mut all = self.state.enrolments();
        let coming = all.find_map(|(name, enrolment)| match enrolment.stage {
            EnrolmentStage::Admitted { node } => Some((name, node, enrolment)),
            EnrolmentStage::Invited { .. } | EnrolmentStage::Stopped { .. } => None,
        });
        let adding = coming.and_then(|(name, node, e)| self.add_member(name, node, e));
        // The only member that can become the leader may have to regain its vote first.
        if adding
            .as_ref()
            .is_some_and(|step| *step != MembershipStep::Transfer)
        {
            return adding;
        }
        if let Some(clone) = self.abandoned() {
            return Some(MembershipStep::Change {
                voters: BTreeMap::new(),
                gone: [(clone, false)].into(),
            });
        }
        if let Some((name, node, enrolment)) = self.rejoining()
            && let Some(step) = self.add_member(&name, node, &enrolment)
        {
            return Some(step);
        }
        if adding.is_some() {
            return adding;
        }
        if coming.is_none()
            && let Some(step) = self.members.iter().find_map(|m| self.planned_stop(m))
        {
            return Some(step);
        }
        // A replaced member is removed when its successor is promoted.
        let replaced = coming.and_then(|(_, _, e)| e.replaces.as_deref());
        let gone = self
            .members
            .iter()
            .find(|m| self.state.dismissed(m.id).is_some() && replaced != Some(m.name.as_str()))?;
        if gone.id == self.own {
            return Some(MembershipStep::Transfer);
        }
        Some(MembershipStep::Change {
            voters: BTreeMap::new(),
            gone: [(gone.id, gone.voter)].into(),
        })
    }

    /// The next step for a member that [stops as one of two voters](super::pair), or has returned.
    fn planned_stop(&self, member: &MemberStatus) -> Option<MembershipStep> {
        let enrolment = self.state.enrolment(&member.name)?;
        let EnrolmentStage::Stopped { .. } = enrolment.stage else {
            return None;
        };
        if self.state.has_stopped(&member.name) {
            let is_due = member.voter && member.id != self.own && is_pair(self.members);
            return is_due.then_some(MembershipStep::Demote(member.id));
        }
        let enrolment = Enrolment {
            stage: EnrolmentStage::Admitted { node: member.id },
            ..enrolment.clone()
        };
        member
            .answers()
            .then(|| MembershipStep::Resume(member.name.clone(), enrolment))
    }

    /// Finds a node that was admitted while its member was down, and has never answered, now that
    /// the member is back with its data.
    fn abandoned(&self) -> Option<NodeId> {
        let is_back = |name: &str| {
            let mut members = self.members.iter();
            members.any(|m| m.voter && m.name == name && m.answers())
        };
        let mut silent = self.members.iter().filter(|m| m.acknowledged.is_none());
        let clone = silent.find(|m| !m.voter && is_back(&m.name));
        clone.map(|m| m.id)
    }

    /// Finds a voter that lost its data and rejoined as a learner under a new node ID.
    fn rejoining(&self) -> Option<(String, NodeId, Enrolment)> {
        let voted = |m: &&MemberStatus| {
            let twice = |other: &MemberStatus| other.voter && other.name == m.name;
            !m.voter && self.members.iter().any(twice)
        };
        let back = self.members.iter().find(voted)?;
        let enrolment = Enrolment {
            address: back.address.clone(),
            learner: false,
            replaces: None,
            stage: EnrolmentStage::Admitted { node: back.id },
        };
        Some((back.name.clone(), back.id, enrolment))
    }

    /// The next step in adding a member.
    fn add_member(
        &self,
        name: &str,
        node: NodeId,
        enrolment: &Enrolment,
    ) -> Option<MembershipStep> {
        let wanted = RaftNode {
            name: name.to_owned(),
            address: enrolment.address.clone(),
            keys: self.state.bound_key(name).into_iter().collect(),
        };
        let Some(there) = self.member(node) else {
            return Some(MembershipStep::Learn(node, wanted));
        };
        let leaves = |m: &&MemberStatus| {
            m.id != node && (m.name == name || Some(&m.name) == enrolment.replaces.as_ref())
        };
        let leaving: Vec<&MemberStatus> = self.members.iter().filter(leaves).collect();
        let votes = there.voter || enrolment.learner;
        if votes && leaving.is_empty() {
            return Some(MembershipStep::Settle(name.to_owned(), node));
        }
        // In a short log, a node that was never reached lags only a little.
        let caught_up = there.answers() && there.lag.is_some_and(|lag| lag <= MAX_LAG);
        if !caught_up || (!there.voter && !self.promotable.contains(&node)) {
            return None;
        }
        if let Some(old) = leaving.iter().find(|m| m.name != name)
            && let Some(step) = self.prepare_replacement(old)
        {
            return step;
        }
        let staying = self.members.iter().filter(|m| m.voter && !leaves(m));
        if !votes && staying.count() >= MAX_VOTERS {
            return None;
        }
        let voter = (!votes).then_some((node, there.node()));
        Some(MembershipStep::Change {
            voters: voter.into_iter().collect(),
            gone: leaving.iter().map(|m| (m.id, m.voter)).collect(),
        })
    }

    /// The next step in preparing a member's replacement. Returns `None` when done, and an empty
    /// inner option while a step is in progress.
    fn prepare_replacement(&self, old: &MemberStatus) -> Option<Option<MembershipStep>> {
        if self.state.dismissed(old.id).is_some() {
            return None;
        }
        if self.state.gateways_of(&old.name) > 0 {
            let member = self.state.member(&old.name);
            let drains = member.is_none_or(|m| m.draining);
            return Some((!drains).then(|| MembershipStep::Drain(old.name.clone())));
        }
        if old.id == self.own {
            return Some(Some(MembershipStep::Transfer));
        }
        Some(Some(MembershipStep::Dismiss(old.id, old.name.clone())))
    }
}

/// Reconciles the membership whenever this member leads.
pub(super) async fn run(cluster: Cluster, shared: Arc<ReplicaContext>) {
    let mut period = time::interval(PERIOD);
    period.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut learners: BTreeMap<NodeId, Instant> = BTreeMap::new();
    let mut applied = shared.follow(Topic::Entries);
    let mut server = cluster.0.raft.server_metrics();
    let mut reports = cluster.0.key_reports.subscribe();
    let mut calm_passes = 0;
    loop {
        if calm_passes >= CALM_PASSES {
            let has_ended = tokio::select! {
                changed = applied.changed() => changed.is_err(),
                changed = server.changed() => changed.is_err(),
                changed = reports.changed() => changed.is_err(),
            };
            if has_ended {
                return;
            }
            calm_passes = 0;
        }
        period.tick().await;
        calm_passes += 1;
        if !cluster.is_leader() {
            learners.clear();
            continue;
        }
        if cluster.is_changing() {
            calm_passes = 0;
            finish(&cluster, &shared).await;
            continue;
        }
        let members = cluster.members();
        learners.retain(|id, _| members.iter().any(|m| m.id == *id && !m.voter));
        for learner in members.iter().filter(|m| !m.voter) {
            learners.entry(learner.id).or_insert_with(Instant::now);
        }
        let long = learners
            .iter()
            .filter(|(_, since)| since.elapsed() >= MIN_LEARNER_TIME);
        let promotable = long.map(|(id, _)| *id).collect();
        let rekeyed = Some(cluster.rekeyed()).filter(|nodes| !nodes.is_empty());
        let (step, awaits_member) = shared.read(|state| {
            let view = MembershipView {
                state,
                members: &members,
                own: cluster.id(),
                promotable: &promotable,
            };
            (
                view.next().or(rekeyed.map(MembershipStep::ListKeys)),
                view.awaits_member(),
            )
        });
        if step.is_some() || awaits_member {
            calm_passes = 0;
        }
        if let Some(step) = step
            && let Err(why) = take(&cluster, &shared, step).await
        {
            log!(MembershipFailed, "membership change not applied yet: {why}");
            time::sleep(PERIOD * 5).await;
        }
    }
}

/// Completes a voter change whose leader died between its two entries. Until the second is logged,
/// the joint configuration needs two majorities and blocks other changes.
async fn finish(cluster: &Cluster, shared: &ReplicaContext) {
    log!(
        MembershipChanging,
        "completing a membership change started by a former leader"
    );
    // An empty change only leaves the joint configuration.
    let nobody = ChangeMembers::AddVoterIds(BTreeSet::new());
    // Leaving the joint configuration would drop a member which was to become a learner.
    let has_stopped = |id: &NodeId| {
        let member = cluster.members().into_iter().find(|m| m.id == *id);
        let stage = member.and_then(|m| shared.read(|s| Some(s.enrolment(&m.name)?.stage.clone())));
        matches!(stage, Some(EnrolmentStage::Stopped { .. }))
    };
    let finished = async {
        cluster.barrier().await?;
        match cluster.outgoing_voters().into_iter().find(has_stopped) {
            Some(node) => cluster.demote(node).await,
            None => cluster.change(nobody).await,
        }
    };
    if let Err(why) = finished.await {
        log!(MembershipFailed, "membership change not applied yet: {why}");
        time::sleep(PERIOD * 5).await;
    }
}

/// Executes a step. The next pass observes the result.
async fn take(
    cluster: &Cluster,
    shared: &ReplicaContext,
    step: MembershipStep,
) -> Result<(), ClusterError> {
    match step {
        MembershipStep::Learn(id, node) => {
            log!(
                LearnerAdded,
                member = node.name,
                node = id,
                address = node.address,
                "adding {:?} as a learner",
                node.name
            );
            cluster.add_learner(id, node).await
        }
        MembershipStep::ListKeys(nodes) => {
            cluster
                .change(ChangeMembers::SetNodes(nodes.clone()))
                .await?;
            for RaftNode { name, keys, .. } in nodes.into_values() {
                let keys = Vec::from_iter(keys.iter().map(|key| key.digest.to_string())).join(" ");
                log!(
                    MemberKeysListed,
                    member = name,
                    keys,
                    "only these keys count for {name:?}"
                );
            }
            Ok(())
        }
        MembershipStep::Transfer => cluster.step_down().await,
        MembershipStep::Demote(node) => cluster.demote(node).await,
        MembershipStep::Resume(member, enrolment) => {
            propose(shared, Command::Enrol { member, enrolment }).await
        }
        MembershipStep::Drain(member) => {
            propose(
                shared,
                Command::SetDraining {
                    member,
                    draining: true,
                },
            )
            .await
        }
        MembershipStep::Dismiss(node, member) => {
            let distrust = cluster.distrust_authority();
            let distrust = distrust.filter(|_| !is_arbiter(node));
            let commands = distrust
                .into_iter()
                .chain([Command::Dismiss { member, node }]);
            shared.propose(commands.collect()).await?;
            Ok(())
        }
        MembershipStep::Settle(member, node) => {
            log!(
                MemberJoined,
                member,
                node,
                "{member:?} is part of the cluster"
            );
            let node = Some(node);
            propose(shared, Command::EndEnrolment { member, node }).await
        }
        MembershipStep::Change { voters, gone } => {
            let named = voters.values().map(|n| n.name.as_str());
            let members = cluster.members();
            let leaving = members.iter().filter(|m| gone.contains_key(&m.id));
            log!(
                MembershipChanging,
                votes = named.collect::<Vec<_>>().join(" "),
                gone = leaving.map(|m| &*m.name).collect::<Vec<_>>().join(" "),
                "adding voters or removing members"
            );
            let of = |votes: bool| -> BTreeSet<NodeId> {
                let gone = gone.iter().filter(|(_, v)| **v == votes);
                gone.map(|(id, _)| *id).collect()
            };
            cluster
                .change(ChangeMembers::Batch(vec![
                    ChangeMembers::AddVoters(voters),
                    // Removed voters are not kept as learners.
                    ChangeMembers::RemoveVoters(of(true)),
                    ChangeMembers::RemoveNodes(of(false)),
                ]))
                .await
        }
    }
}

async fn propose(shared: &ReplicaContext, command: Command) -> Result<(), ClusterError> {
    shared.propose(vec![command]).await?;
    Ok(())
}
