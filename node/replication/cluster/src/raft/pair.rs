//! The planned stop of one of two voters.
//!
//! The other voter alone would not be a majority. So the member that stops commits its intent, and
//! the [reconciler](super::reconciler) makes it a learner until its next process has registered.
//! Both steps are ordinary changes of the membership, to which both members agree.

use super::{Cluster, ClusterError, MemberStatus, cluster::is_pair};
use crate::Replica;
use evergate_catalog::log;
use evergate_state::{Command, Enrolment, EnrolmentStage, Outcome, Owner, Topic};
use std::time::Duration;
use tokio::time::timeout;

/// Time for giving up a vote, and for a partner's promotion, beyond their elections and commits.
const DEMOTION: Duration = Duration::from_secs(1);
const PROMOTION: Duration = Duration::from_secs(3);

impl Cluster {
    fn time_for_change(&self) -> Duration {
        self.timing().election_max * 4 + self.measured().commit().min(PROMOTION) * 12
    }
}

impl Replica {
    /// Waits for a while if this member is the only voter, and another is about to become one. A
    /// stop before that would leave the other member without a majority.
    pub async fn await_partner(&self) {
        let cluster = self.cluster();
        let mut applied = self.follow(Topic::Entries);
        let members = cluster.members();
        let is_coming = |m: &MemberStatus| {
            m.answers()
                && self.read(|state| {
                    state.enrolment(&m.name).is_some_and(|e| !e.learner)
                        && !state.has_stopped(&m.name)
                })
        };
        let is_few = members.iter().filter(|m| m.voter).count() <= 2;
        let promoted = async {
            while is_few && members.iter().any(is_coming) && applied.changed().await.is_ok() {}
        };
        let _ = timeout(PROMOTION + cluster.time_for_change(), promoted).await;
    }

    /// Makes the other voter the only voter, if there are two. The process `me` must be about to
    /// end, and must have no gateways.
    pub async fn give_up_vote(&self, me: &Owner) {
        let cluster = self.cluster();
        let members = cluster.members();
        let own = members.iter().find(|m| m.voter && m.id == cluster.id());
        let Some(own) = own.filter(|_| is_pair(&members)) else {
            return;
        };
        let failure = self.failed().borrow().as_ref().map(ToString::to_string);
        let limit = DEMOTION + cluster.time_for_change();
        let done = match failure {
            Some(why) => Ok(Err(ClusterError::Failed(why))),
            None => timeout(limit, self.become_learner(me, own)).await,
        };
        match done.unwrap_or(Err(ClusterError::Failed("no quorum".into()))) {
            Ok(()) => log!(
                VoteGivenUp,
                "the other member is the only voter until this one returns"
            ),
            Err(why) => log!(
                VoteKept,
                "the other member may have no majority until this one returns: {why}"
            ),
        }
    }

    async fn become_learner(&self, me: &Owner, own: &MemberStatus) -> Result<(), ClusterError> {
        let cluster = self.cluster();
        if cluster.is_leader() {
            cluster.step_down().await?;
        }
        let enrolment = Enrolment {
            address: own.address.clone(),
            learner: false,
            replaces: None,
            stage: EnrolmentStage::Stopped {
                incarnation: me.incarnation,
            },
        };
        let member = me.member.clone();
        let outcomes = self
            .propose(vec![Command::Enrol { member, enrolment }])
            .await?;
        if let Some(Outcome::Refused(refusal)) = outcomes.first() {
            return Err(ClusterError::Failed(refusal.to_string()));
        }
        let mut leader_view = cluster.0.leader_view.clone();
        let demoted = leader_view.wait_for(|o| o.membership.voter_ids().all(|id| id != own.id));
        demoted
            .await
            .map(drop)
            .map_err(|_| ClusterError::Failed("raft has ended".into()))
    }
}
