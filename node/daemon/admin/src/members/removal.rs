//! The removal of a member, on the leader.

use super::{COMMIT_TIMEOUT, DEAD, MembershipEditor, check_majority, even, known_secrets};
use crate::cluster::no_member;
use evergate_api::AdminError;
use evergate_catalog::log;
use evergate_cluster::raft::{MemberStatus, is_arbiter};
use evergate_proto::admin::{RemoveMemberRequest, RemoveMemberResponse};
use evergate_state::{Command, EnrolmentStage, Outcome, Refusal};
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// Time allowed for draining a leaving member, normally and when forced.
const DRAIN: Duration = Duration::from_secs(30);
const DRAIN_BY_FORCE: Duration = Duration::from_secs(3);

impl MembershipEditor<'_> {
    pub(super) async fn remove(
        &self,
        request: &RemoveMemberRequest,
    ) -> Result<RemoveMemberResponse, AdminError> {
        let RemoveMemberRequest { name, force } = request;
        let members = self.members();
        let mut nodes: Vec<u64> = members
            .iter()
            .filter(|m| m.name == *name)
            .map(|m| m.id)
            .collect();
        let stage = self
            .node
            .replica
            .read(|s| s.enrolment(name).map(|e| e.stage.clone()));
        match stage {
            Some(EnrolmentStage::Invited { .. }) if nodes.is_empty() => {
                return self.withdraw(name).await;
            }
            Some(EnrolmentStage::Admitted { node }) if !nodes.contains(&node) => nodes.push(node),
            _ => {}
        }
        let registered = self.node.replica.read(|s| s.member(name).is_some());
        if nodes.is_empty() && !registered {
            return Err(no_member(name));
        }
        self.check_quiet(name)?;
        // A voter that has stopped a moment ago would still count as live.
        let asked = Instant::now();
        let has_answered = |m: &MemberStatus| {
            !m.voter || m.name == *name || m.acknowledged.is_some_and(|ago| ago <= asked.elapsed())
        };
        self.wait(DEAD, || self.members().iter().all(has_answered))
            .await;
        let voters = check_majority(&self.members(), name)?;
        let moved = self.drain(name, *force).await?;
        let cluster = self.node.replica.cluster();
        if nodes.contains(&cluster.id()) {
            if self.node.replica.read(|s| s.gateways_of(name)) > 0 {
                return Err(AdminError::Refused("the leader has gateways that no other member takes: leadership cannot be transferred until they have moved".into(),
                ));
            }
            cluster
                .step_down()
                .await
                .map_err(|e| AdminError::Unavailable(e.to_string()))?;
            return Err(AdminError::Superseded(
                "another member is now the leader".into(),
            ));
        }
        log!(
            MemberRemoved,
            member = name,
            force,
            "removing {name:?} at an operator's request"
        );
        let unheard = crate::unheard::removal_warning(self.node, name);
        let had_secrets = nodes.is_empty() || !nodes.iter().all(|node| is_arbiter(*node));
        let known_secrets = self.give_up_secrets(had_secrets).await?;
        if nodes.is_empty() {
            // The member has no Raft node; remove its leftover registration.
            nodes.push(0);
        }
        for node in nodes {
            let member = name.clone();
            self.commit(Command::Dismiss { member, node }).await?;
        }
        let gone = || self.members().iter().all(|m| m.name != *name);
        if !self.wait(COMMIT_TIMEOUT * 2, gone).await {
            return Err(AdminError::TimedOut(format!(
                "{name:?} is not removed yet, because too few members answer; still trying"
            )));
        }
        Ok(RemoveMemberResponse {
            moved,
            withdrawn: false,
            warnings: even(voters).into_iter().chain(unheard).collect(),
            known_secrets,
        })
    }

    /// Distrusts the cluster CA if a host that leaves has its key. Returns what the host knows.
    async fn give_up_secrets(&self, had_secrets: bool) -> Result<Vec<String>, AdminError> {
        if !had_secrets {
            return Ok(Vec::new());
        }
        let cluster = self.node.replica.cluster();
        if let Some(command) = cluster.distrust_authority() {
            self.commit(command).await?;
        }
        Ok(known_secrets(self.node))
    }

    async fn withdraw(&self, name: &str) -> Result<RemoveMemberResponse, AdminError> {
        log!(
            TokenRevoked,
            member = name,
            "the token for {name:?} was revoked"
        );
        let bound = self.node.replica.read(|state| state.bound_key(name));
        let had_secrets = bound.is_some_and(|key| !key.is_arbiter);
        let known_secrets = self.give_up_secrets(had_secrets).await?;
        let member = name.to_owned();
        let node = None;
        self.commit(Command::EndEnrolment { member, node }).await?;
        Ok(RemoveMemberResponse {
            withdrawn: true,
            known_secrets,
            ..RemoveMemberResponse::default()
        })
    }

    /// Drains a member and returns how many gateways it had.
    async fn drain(&self, name: &str, force: bool) -> Result<u32, AdminError> {
        let has = || self.node.replica.read(|s| s.gateways_of(name));
        let before = has();
        let command = Command::SetDraining {
            member: name.to_owned(),
            draining: true,
        };
        match timeout(COMMIT_TIMEOUT, self.node.log.propose(command)).await {
            // The member never ran.
            Ok(Ok(Outcome::Refused(Refusal::UnknownMember(_)))) => return Ok(0),
            Ok(Ok(_)) => {}
            Ok(Err(e)) => return Err(AdminError::Unavailable(e.to_string())),
            Err(_) => return Err(AdminError::Unavailable("no quorum".into())),
        }
        let limit = if force { DRAIN_BY_FORCE } else { DRAIN };
        if self.wait(limit, || has() == 0).await || force {
            return Ok(u32::try_from(before).unwrap_or(u32::MAX));
        }
        Err(AdminError::Refused(format!(
            "{name:?} still has {} gateways, which no other member takes: it is draining, but was not removed",
            has()
        )))
    }
}
