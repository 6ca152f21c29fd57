//! The policy and its latest versions.

use crate::{
    command::{Command, Outcome, Refusal},
    document,
    events::{Event, EventKind},
    limits::MAX_REVISIONS,
    patch::{Form, Patch},
    staging::Staging,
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
    /// The result of the parts so far of a change that is in progress.
    #[serde(skip)]
    pub(crate) staged: Option<(Staging, Arc<Policy>)>,
}

/// A version, as its difference from a later one.
#[derive(Serialize, Deserialize)]
struct PatchedRevision {
    version: u64,
    at: UnixMillis,
    author: String,
    patch: Patch,
}

impl PatchedRevision {
    fn new(revision: &Revision, later: &Revision) -> Self {
        Self {
            version: revision.version,
            at: revision.at,
            author: revision.author.clone(),
            patch: Patch::between(&later.policy, &revision.policy, Form::Canonical),
        }
    }

    fn restore(self, later: &Revision) -> Revision {
        Revision {
            version: self.version,
            at: self.at,
            author: self.author,
            policy: Arc::new(self.patch.applied_to(Policy::clone(&later.policy))),
        }
    }
}

/// All of [`Revisions`] but the current version, as snapshots have it.
#[derive(Serialize, Deserialize)]
pub(crate) struct History {
    /// Newest first, each against the one before it in this list.
    former: Vec<PatchedRevision>,
    /// The deadline, and the fallback against the current version.
    trial: Option<(UnixMillis, PatchedRevision)>,
    /// Against the current version.
    staged: Option<(Staging, Patch)>,
}

impl Revisions {
    /// Takes out all but the current version.
    pub(crate) fn take_history(&mut self) -> History {
        let all = std::mem::replace(self, self.inherited());
        let current = &all.current;
        let later = std::iter::once(current).chain(&all.former);
        let pairs = all.former.iter().zip(later);
        let trial = |t: &PolicyTrial| (t.deadline, PatchedRevision::new(&t.fallback, current));
        let staged = |(staging, policy): &(Staging, Arc<Policy>)| {
            (
                *staging,
                Patch::between(&current.policy, policy, Form::Canonical),
            )
        };
        History {
            former: Vec::from_iter(pairs.map(|(own, later)| PatchedRevision::new(own, later))),
            trial: all.trial.as_ref().map(trial),
            staged: all.staged.as_ref().map(staged),
        }
    }

    /// The reverse of [`Self::take_history`].
    pub(crate) fn restore(&mut self, history: History) {
        let current = &self.current;
        for revision in history.former.into_iter().take(MAX_REVISIONS - 1) {
            let restored = revision.restore(self.former.back().unwrap_or(current));
            self.former.push_back(restored);
        }
        self.trial = history.trial.map(|(deadline, fallback)| PolicyTrial {
            deadline,
            fallback: fallback.restore(current),
        });
        self.staged = history.staged.map(|(staging, patch)| {
            (
                staging,
                Arc::new(patch.applied_to(Policy::clone(&current.policy))),
            )
        });
    }

    /// The policy of each version that is in force or can return.
    pub(crate) fn policies_mut(&mut self) -> impl Iterator<Item = &mut Policy> {
        let fallback = self.trial.as_mut().map(|trial| &mut trial.fallback);
        let all = self
            .former
            .iter_mut()
            .chain(fallback)
            .chain([&mut self.current]);
        all.map(|revision| Arc::make_mut(&mut revision.policy))
    }

    /// Discards a staged change whose proposer has given up or died.
    pub(crate) fn expire(&mut self, now: UnixMillis) {
        self.staged.take_if(|(staging, _)| staging.deadline <= now);
    }

    /// Only the current version: a backup must not hold secrets that were removed.
    pub(crate) fn inherited(&self) -> Self {
        Self {
            current: self.current.clone(),
            ..Self::default()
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

    /// Applies [`Command::SetPolicy`], [`Command::TryPolicy`] or [`Command::ChangePolicy`].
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
            Command::ChangePolicy(part) => self.change_policy(part),
            _ => Ok(Outcome::Applied),
        }
    }

    /// Sets a policy on trial. A trial that follows another falls back to the same version.
    pub(crate) fn try_policy(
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

    /// Sets a policy. If the present version is on trial, the new one inherits that.
    pub(crate) fn set_policy_beside_trial(
        &mut self,
        expected: u64,
        policy: &Arc<Policy>,
        author: &str,
    ) -> Result<Outcome, Refusal> {
        let trial = self.body.revisions.trial.clone();
        let outcome = self.set_policy(expected, policy, author)?;
        self.body.revisions.trial = trial;
        Ok(outcome)
    }

    /// Ends the trial of this version. Of a confirmation and a rollback, only the first succeeds.
    pub(crate) fn confirm_policy(&mut self, version: u64) -> Result<Outcome, Refusal> {
        let Revisions { current, trial, .. } = &mut self.body.revisions;
        let ended = trial.take_if(|_| current.version == version);
        ended
            .map(|_| Outcome::Applied)
            .ok_or(Refusal::NoPolicyTrial(version))
    }

    /// Applies the fallback of a trial as a new version. Revocations stay (invariant 11), and so do
    /// the managed entries.
    pub(crate) fn revert_policy(&mut self, version: u64) -> Result<Outcome, Refusal> {
        let trial = self
            .policy_trial()
            .filter(|_| version == self.policy_version());
        let fallback = &trial.ok_or(Refusal::NoPolicyTrial(version))?.fallback;
        let mut policy = Policy::clone(&fallback.policy);
        policy.keep_managed(self.policy());
        policy.keep_revocations(self.policy());
        let author = format!("the rollback of unconfirmed version {version}");
        self.set_policy(version, &Arc::new(policy), &author)
    }

    /// Refuses unless this is the current version.
    pub(crate) fn expect_policy(&self, given: u64) -> Result<(), Refusal> {
        match self.policy_version() {
            current if current == given => Ok(()),
            current => Err(Refusal::StalePolicy { given, current }),
        }
    }

    pub(crate) fn set_policy(
        &mut self,
        expected: u64,
        policy: &Arc<Policy>,
        author: &str,
    ) -> Result<Outcome, Refusal> {
        self.expect_policy(expected)?;
        let version = expected.checked_add(1);
        let at = self.clock();
        let version = version.ok_or(Refusal::Limit("versions of the policy"))?;
        self.bar_users_for(policy)?;
        self.forget_sites(policy);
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
            staged,
        } = &mut self.body.revisions;
        // A rollback must not undo a later change, which may have taken access away.
        *trial = None;
        *staged = None;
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
