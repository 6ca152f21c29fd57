//! The policy and its latest versions.

use crate::{
    command::{Command, Outcome, Refusal},
    document,
    events::{Event, EventKind},
    limits::MAX_REVISIONS,
    state::State,
};
use evergate_ike::policy::Policy;
use evergate_model::{GatewayId, UnixMillis};
use serde::{Deserialize, Serialize};
use std::{collections::VecDeque, sync::Arc, time::Duration};

/// One version of the policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    /// The number of times that the policy had been set, this time included.
    pub version: u64,
    /// The time when this version was applied.
    pub at: UnixMillis,
    /// The caller that applied this version.
    pub author: String,
    /// The document.
    #[serde(with = "document")]
    pub policy: Arc<Policy>,
}

/// The state of a policy that is rolled back unless it is confirmed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyTrial {
    /// The cluster's time from which any member may roll the policy back.
    pub deadline: UnixMillis,
    /// The last version that was confirmed, or needed no confirmation.
    pub fallback: Revision,
}

/// The current version and those before it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Revisions {
    pub(crate) current: Revision,
    /// Newest first.
    former: VecDeque<Revision>,
    /// Set while the current version awaits its confirmation.
    trial: Option<PolicyTrial>,
}

impl Revisions {
    /// Only the current version: a backup must not hold secrets that were removed.
    pub(crate) fn inherited(&self) -> Self {
        Self {
            current: self.current.clone(),
            former: VecDeque::new(),
            trial: None,
        }
    }
}

impl State {
    /// The policy document.
    pub fn policy(&self) -> &Arc<Policy> {
        &self.body.revisions.current.policy
    }

    /// The policy version: the number of times it was set.
    pub fn policy_version(&self) -> u64 {
        self.body.revisions.current.version
    }

    /// The kept versions of the policy, from the current one backwards. Version 0 is empty.
    pub fn revisions(&self) -> impl Iterator<Item = &Revision> {
        let Revisions {
            current, former, ..
        } = &self.body.revisions;
        std::iter::once(current).chain(former)
    }

    /// The name of a virtual gateway, for logs and errors. Unlike [`Policy::gateway_name`], this
    /// also knows a gateway that a recent version has removed.
    pub fn gateway_name(&self, id: GatewayId) -> &str {
        let mut policies = self.revisions().map(|revision| &revision.policy);
        let policy = policies.find(|policy| policy.gateway(id).is_some());
        policy.unwrap_or(self.policy()).gateway_name(id)
    }

    /// The trial of the current version, if the version awaits its confirmation.
    pub fn policy_trial(&self) -> Option<&PolicyTrial> {
        self.body.revisions.trial.as_ref()
    }

    /// Applies [`Command::SetPolicy`] or [`Command::TryPolicy`].
    pub(crate) fn new_policy(&mut self, command: &Command) -> Result<Outcome, Refusal> {
        match command {
            Command::SetPolicy {
                expected,
                policy,
                author,
            } => self.set_policy(*expected, policy, author),
            Command::TryPolicy {
                expected,
                policy,
                author,
                within,
            } => self.try_policy(*expected, policy, author, *within),
            _ => Ok(Outcome::Applied),
        }
    }

    /// Sets a policy on trial. A trial that follows another falls back to the same version.
    fn try_policy(
        &mut self,
        expected: u64,
        policy: &Arc<Policy>,
        author: &str,
        within: Duration,
    ) -> Result<Outcome, Refusal> {
        let Revisions { current, trial, .. } = &self.body.revisions;
        let fallback = trial
            .as_ref()
            .map_or(current, |trial| &trial.fallback)
            .clone();
        self.set_policy(expected, policy, author)?;
        let millis = u64::try_from(within.as_millis()).unwrap_or(u64::MAX);
        let deadline = UnixMillis(self.clock().0.saturating_add(millis));
        self.body.revisions.trial = Some(PolicyTrial { deadline, fallback });
        Ok(Outcome::Applied)
    }

    /// Ends the trial of this version. Of a confirmation and a rollback, only the first succeeds.
    pub(crate) fn confirm_policy(&mut self, version: u64) -> Result<Outcome, Refusal> {
        let Revisions { current, trial, .. } = &mut self.body.revisions;
        let ended = trial.take_if(|_| current.version == version);
        ended
            .map(|_| Outcome::Applied)
            .ok_or(Refusal::NoPolicyTrial(version))
    }

    /// Applies the fallback of a trial as a new version. Revocations stay (invariant 11).
    pub(crate) fn revert_policy(&mut self, version: u64) -> Result<Outcome, Refusal> {
        let trial = self
            .policy_trial()
            .filter(|_| version == self.policy_version());
        let fallback = &trial.ok_or(Refusal::NoPolicyTrial(version))?.fallback;
        let mut policy = Policy::clone(&fallback.policy);
        policy.keep_revocations(self.policy());
        let author = format!("the rollback of unconfirmed version {version}");
        self.set_policy(version, &Arc::new(policy), &author)
    }

    fn set_policy(
        &mut self,
        expected: u64,
        policy: &Arc<Policy>,
        author: &str,
    ) -> Result<Outcome, Refusal> {
        let current = self.policy_version();
        if expected != current {
            return Err(Refusal::StalePolicy {
                given: expected,
                current,
            });
        }
        let version = current.checked_add(1);
        let at = self.clock();
        let version = version.ok_or(Refusal::Limit("versions of the policy"))?;
        self.bar_users_for(policy)?;
        let new = Revision {
            version,
            at,
            author: author.to_owned(),
            policy: Arc::clone(policy),
        };
        let Revisions {
            current,
            former,
            trial,
        } = &mut self.body.revisions;
        // A rollback must not undo a later change, which may have taken access away.
        *trial = None;
        self.body.leases.change_policy(&current.policy, policy);
        former.push_front(std::mem::replace(current, new));
        former.truncate(MAX_REVISIONS - 1);
        self.find_next_expiry();
        self.prune_evacuations();
        self.adopt_sessions();
        self.adopt_acme();
        let text = format!("policy version {version} was applied by {author}");
        self.note(Event::new(at, EventKind::ConfigApplied, "", text));
        Ok(Outcome::Applied)
    }
}
