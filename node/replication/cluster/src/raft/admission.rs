//! Admission of joining members: those that lost their data, and those that present a token.

use super::{
    claims,
    machine::Raft,
    member_list::{KnownMembers, MemberList},
    types::{Membership, NodeId, RaftNode, change_failure, is_arbiter},
};
use crate::context::ReplicaContext;
use evergate_catalog::log;
use evergate_interconnect::JoinToken;
use evergate_model::{MemberKey, UnixMillis};
use evergate_state::{Command, EnrolmentStage, Outcome, Refusal, TokenClaim};
use evergate_sync::Mutex;
use openraft::{ChangeMembers, Instant as _, async_runtime::WatchReceiver as _};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

/// The reason why a request to join was not granted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EnrolmentError {
    /// The caller may not join.
    #[error("{0}")]
    Denied(String),
    /// The caller presented too many wrong tokens.
    #[error("{0}")]
    TooManyAttempts(String),
    /// The cluster cannot decide now. A later attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The member still answers under another node ID. A later attempt may succeed.
    #[error("{0}")]
    StillAnswers(String),
    /// An unexpected failure.
    #[error("{0}")]
    Internal(String),
}

evergate_catalog::limits! {
    /// Invalid tokens per name and minute. 256 bits cannot be guessed, but each attempt costs the
    /// leader a round of messages.
    const WRONG_TOKENS: u32 = 10;
}
const WRONG_TOKENS_IN: Duration = Duration::from_secs(60);

evergate_catalog::limits! {
    /// Member names whose invalid join tokens are counted. Each needs a certificate from the
    /// cluster CA.
    const MAX_NAMES: usize = 64;
}

/// Time since its last acknowledgement for which a node counts as running.
pub(super) const ANSWERING: Duration = Duration::from_secs(2);

/// Commit timeout, after which the joiner retries.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Decides who may join.
#[derive(Clone)]
pub(crate) struct JoinAdmission {
    pub(crate) known: KnownMembers,
    pub(crate) shared: Arc<ReplicaContext>,
    /// This member's name.
    own: String,
    /// Wrong tokens per name: start of the window, and count.
    wrong: Arc<Mutex<BTreeMap<String, (Instant, u32)>>>,
}

/// The response to a joiner.
pub(crate) enum JoinDecision {
    /// The joiner will be added.
    Admitted(MemberList),
    /// The joiner must ask the leader, which is one of these members.
    AskLeader(MemberList),
}

impl JoinAdmission {
    pub(crate) fn new(known: KnownMembers, shared: Arc<ReplicaContext>, own: String) -> Self {
        Self {
            known,
            shared,
            own,
            wrong: Arc::default(),
        }
    }

    /// Answers a joiner whose certificate has this name and key. `hears_leader` indicates whether
    /// the leader's lease heartbeats arrive here.
    ///
    /// # Errors
    /// If the joiner is not admitted: permanently ([`EnrolmentError::Denied`]), or for now.
    pub(crate) async fn join(
        &self,
        (name, key): (&str, MemberKey),
        node: NodeId,
        token: &[u8],
        hears_leader: bool,
    ) -> Result<JoinDecision, EnrolmentError> {
        let starting =
            || EnrolmentError::Unavailable("this member is still starting or joining".into());
        let raft = self.known.raft().ok_or_else(starting)?;
        let membership = self.known.membership().ok_or_else(starting)?;
        let member_list = self.known.latest();
        if let Some(dismissed) = self.shared.read(|s| s.dismissed(node).map(str::to_owned)) {
            return Err(EnrolmentError::Denied(format!(
                "{dismissed:?} was removed from the cluster"
            )));
        }
        let former: BTreeMap<NodeId, RaftNode> = membership
            .nodes()
            .filter(|(_, n)| n.name == name)
            .map(|(id, n)| (*id, n.clone()))
            .collect();
        if let Some(own) = former.values().next() {
            let differs = |(id, former): (&NodeId, &RaftNode)| {
                is_arbiter(*id) != is_arbiter(node) || !former.admits(key)
            };
            if former.iter().any(differs) {
                let why = format!(
                    "{name:?} has another key or role: remove the member, and add it again"
                );
                return Err(self.refuse(name, &why));
            }
            // A clone of the leader never asks the leader, because it has the leader's name itself.
            let leader = raft.server_metrics().borrow_watched().current_leader;
            if hears_leader && leader.is_some_and(|id| id != node && former.contains_key(&id)) {
                return Err(self.turn_away(name));
            }
            let is_gone = |id: &NodeId| *id != node && !answers(&raft, *id);
            if former.keys().all(is_gone) && is_indispensable(&membership, &former) {
                return Err(self.advise_recovery(name));
            }
            if !raft.is_leader() {
                return Ok(JoinDecision::AskLeader(member_list));
            }
            if !former.contains_key(&node) {
                if former.keys().any(|id| answers(&raft, *id)) {
                    return Err(self.turn_away(name));
                }
                let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
                let learners = former.keys().filter(|id| !voters.contains(id));
                readmit(&raft, node, own.clone(), learners.copied().collect()).await?;
            } else if !self.known.is_committed(node) {
                let why = "the change of the members is not committed yet";
                return Err(EnrolmentError::Unavailable(why.into()));
            }
            return Ok(JoinDecision::Admitted(member_list));
        }
        let Some(token) = JoinToken::from_slice(token) else {
            let why = format!("{name:?} is not a member: it needs a token to join");
            return Err(self.refuse(name, &why));
        };
        if is_arbiter(node) && !self.suits_arbiter(name, &membership) {
            let why = "an arbiter can neither be a learner nor replace a member that serves";
            return Err(self.refuse(name, why));
        }
        if token.is_for_arbiter() && !key.is_arbiter {
            return Err(self.refuse(name, "the token is for an arbiter"));
        }
        self.admit(&raft, (name, key), node, &token, member_list)
            .await
    }

    /// Whether an arbiter can take the place to which this name is invited.
    fn suits_arbiter(&self, name: &str, membership: &Membership) -> bool {
        let serves = |old: &String| {
            membership
                .nodes()
                .any(|(id, n)| n.name == *old && !is_arbiter(*id))
        };
        self.shared.read(|state| {
            let enrolment = state.enrolment(name);
            enrolment.is_none_or(|e| !e.learner && !e.replaces.as_ref().is_some_and(serves))
        })
    }

    async fn admit(
        &self,
        raft: &Raft,
        (name, key): (&str, MemberKey),
        node: NodeId,
        token: &JoinToken,
        member_list: MemberList,
    ) -> Result<JoinDecision, EnrolmentError> {
        self.check_rate(name)?;
        let digest = token.digest();
        let admitted = EnrolmentStage::Admitted { node };
        let (known, checked) = self.shared.read(|state| {
            let known = state.enrolment(name).is_some_and(|e| e.stage == admitted);
            (known, state.check_token(name, &digest, state.clock()))
        });
        if !raft.is_leader() {
            // Reveal the member list only for a valid token. Only the leader may declare a token
            // invalid.
            if known || checked.is_ok() {
                return Ok(JoinDecision::AskLeader(member_list));
            }
            return Err(EnrolmentError::Unavailable(
                "this member is not the leader and does not know this token".into(),
            ));
        }
        raft.ensure_linearizable(openraft::ReadPolicy::ReadIndex)
            .await
            .map_err(|e| EnrolmentError::Unavailable(e.to_string()))?;
        let command = Command::Admit {
            member: name.to_owned(),
            digest,
            node,
        };
        // Check before proposing, so a wrong token costs no commit. Expiry is checked against the
        // time of the entry that consumes it.
        let before = self.shared.read(|state| {
            let known = state.enrolment(name).is_some_and(|e| e.stage == admitted);
            match known {
                true => Ok(()),
                false => state.check_token(name, &digest, UnixMillis(0)),
            }
        });
        let bound = match before {
            Ok(()) => self.bind(name, digest, key).await?,
            Err(refusal) => Outcome::Refused(refusal),
        };
        let outcome = match bound {
            Outcome::Refused(_) => bound,
            _ => self.commit(command).await?,
        };
        match outcome {
            Outcome::Refused(refusal @ Refusal::ChangeUnderWay(_)) => {
                Err(EnrolmentError::Unavailable(refusal.to_string()))
            }
            Outcome::Refused(refusal) => Err(self.refuse(name, &refusal.to_string())),
            _ => {
                log!(
                    MemberAdmitted,
                    member = name,
                    node,
                    "{name:?} joins the cluster with its token, which is used up"
                );
                Ok(JoinDecision::Admitted(member_list))
            }
        }
    }

    /// Binds a valid token to the joiner's key, unless the joiner has done so in its enrolment.
    async fn bind(
        &self,
        name: &str,
        digest: [u8; 32],
        key: MemberKey,
    ) -> Result<Outcome, EnrolmentError> {
        let claim = self.shared.read(|state| {
            let enrolment = state.enrolment(name)?;
            let is_due = match state.bound_key(name) {
                Some(bound) => bound != key,
                None => matches!(enrolment.stage, EnrolmentStage::Invited { .. }),
            };
            is_due.then(|| TokenClaim {
                member: name.to_owned(),
                address: enrolment.address.clone(),
                digest,
                key,
            })
        });
        let Some(claim) = claim else {
            return Ok(Outcome::Applied);
        };
        let claimed = claims::commit(&self.shared, &self.own, claim);
        let claimed = tokio::time::timeout(COMMIT_TIMEOUT, claimed).await;
        claimed
            .map_err(|_| EnrolmentError::Unavailable("no quorum".into()))?
            .map_err(|e| EnrolmentError::Unavailable(e.to_string()))
    }

    async fn commit(&self, command: Command) -> Result<Outcome, EnrolmentError> {
        let proposed =
            tokio::time::timeout(COMMIT_TIMEOUT, self.shared.propose(vec![command])).await;
        let outcomes = proposed
            .map_err(|_| EnrolmentError::Unavailable("no quorum".into()))?
            .map_err(|e| EnrolmentError::Unavailable(e.to_string()))?;
        let none = || EnrolmentError::Internal("a command has no outcome".into());
        outcomes.into_iter().next().ok_or_else(none)
    }

    fn check_rate(&self, name: &str) -> Result<(), EnrolmentError> {
        let wrong = self.wrong.lock();
        match wrong.get(name) {
            Some((since, count)) if *count >= WRONG_TOKENS && since.elapsed() < WRONG_TOKENS_IN => {
                Err(EnrolmentError::TooManyAttempts(format!(
                    "too many wrong tokens for {name:?}: further attempts are refused for {} s",
                    WRONG_TOKENS_IN.as_secs()
                )))
            }
            _ => Ok(()),
        }
    }

    /// Defers a process whose member still answers under another node ID. Such a process is a
    /// clone, unless the member has lost its data a moment ago.
    fn turn_away(&self, name: &str) -> EnrolmentError {
        let why = format!(
            "{name:?} has answered with its state a moment ago: is this process a copy of that member? This process is not admitted while that member runs"
        );
        self.refuse(name, &why);
        EnrolmentError::StillAnswers(why)
    }

    /// Defers a member whose readmission would need the vote that it has lost.
    fn advise_recovery(&self, name: &str) -> EnrolmentError {
        let why = format!(
            "{name:?} has started without its state, and no majority exists without that state. If the state is lost, stop all members, and run `evergate recover` on one that has its state"
        );
        self.refuse(name, &why);
        EnrolmentError::Unavailable(why)
    }

    /// Refuses the joiner and counts the attempt.
    fn refuse(&self, name: &str, why: &str) -> EnrolmentError {
        let mut wrong = self.wrong.lock();
        wrong.retain(|_, (since, _)| since.elapsed() < WRONG_TOKENS_IN);
        let count = if wrong.len() < MAX_NAMES || wrong.contains_key(name) {
            let (_, count) = wrong
                .entry(name.to_owned())
                .or_insert_with(|| (Instant::now(), 0));
            *count += 1;
            *count
        } else {
            u32::MAX
        };
        drop(wrong);
        if count <= WRONG_TOKENS {
            log!(JoinRefused, member = name, "{name:?} may not join: {why}");
        }
        EnrolmentError::Denied(why.to_owned())
    }
}

/// Whether the other voters lack a majority without these nodes.
fn is_indispensable(membership: &Membership, nodes: &BTreeMap<NodeId, RaftNode>) -> bool {
    membership.get_joint_config().iter().any(|voters| {
        let others = voters.iter().filter(|id| !nodes.contains_key(id));
        others.count() <= voters.len() / 2
    })
}

/// Whether a node is this leader, or has answered it recently.
fn answers(raft: &Raft, node: NodeId) -> bool {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let heard = metrics.heartbeat.as_ref().and_then(|all| *all.get(&node)?);
    node == metrics.id || heard.is_some_and(|at| at.elapsed() < ANSWERING)
}

/// Adds a member that lost its data as a new learner node, replacing any learner of that name. If
/// the old node was a voter, the reconciler promotes the new one.
async fn readmit(
    raft: &Raft,
    id: NodeId,
    node: RaftNode,
    learners: BTreeSet<NodeId>,
) -> Result<(), EnrolmentError> {
    log!(
        MemberRejoins,
        member = node.name,
        node = id,
        "{:?} has started without state and joins with a new node ID",
        node.name
    );
    let change = ChangeMembers::Batch(vec![
        ChangeMembers::AddNodes(BTreeMap::from([(id, node)])),
        ChangeMembers::RemoveNodes(learners),
    ]);
    let changed = raft.change_membership(change, false).await;
    changed
        .map(drop)
        .map_err(|e| EnrolmentError::Unavailable(change_failure(&e)))
}
