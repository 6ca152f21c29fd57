//! Changes of the policy by patches.
//!
//! A change takes as much room in the log as its patch. A large patch is split into parts, each in
//! an entry of its own. The parts change a *staged* copy of the policy, which nothing else reads,
//! and the last part puts that copy in force. A change whose last part does not come has no effect.

use crate::{
    command::{Command, Outcome, Refusal},
    limits::{MAX_POLICY_PART, STAGING_TIMEOUT},
    patch::{Form, Patch},
    state::State,
};
use evergate_ike::policy::Policy;
use evergate_model::UnixMillis;
use evergate_permit::Permit;
use serde::{Deserialize, Serialize};
use std::{sync::Arc, time::Duration};

/// A policy that is to replace the one in force.
#[derive(Clone, Debug)]
pub struct PolicyProposal {
    /// The version that is replaced.
    pub expected: u64,
    /// The policy of that version.
    pub before: Arc<Policy>,
    /// The new policy.
    pub after: Arc<Policy>,
    /// The caller that applies the policy.
    pub author: String,
    /// The time after which the new version is rolled back, unless it is confirmed.
    pub confirm_within: Option<Duration>,
    /// Whether a trial goes on. Its rollback leaves the managed entries alone, so a change of only
    /// those need not confirm it.
    pub keeps_trial: bool,
}

/// One part of a change of the policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyPart {
    /// The version that the change replaces.
    expected: u64,
    /// The same for all parts of a change.
    change: u64,
    /// The number of earlier parts.
    number: usize,
    pub(crate) patch: Patch,
    /// Set in the last part.
    pub(crate) completion: Option<Completion>,
}

/// The terms on which a change takes effect; see [`PolicyProposal`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Completion {
    author: String,
    confirm_within: Option<Duration>,
    #[serde(default)]
    keeps_trial: bool,
}

impl PolicyPart {
    pub(crate) fn keeps_trial(&self) -> bool {
        self.completion.as_ref().is_some_and(|own| own.keeps_trial)
    }
}

/// The progress of a change that has several parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Staging {
    change: u64,
    /// The number of parts so far.
    parts: usize,
    /// The cluster's time at which the change is abandoned, unless its next part has come.
    pub(crate) deadline: UnixMillis,
}

impl PolicyProposal {
    /// The commands that make the change. Each must be proposed after the one before it has been
    /// applied, and only the last one changes the policy. `change` is a random number, which tells
    /// the parts of this change from those of others.
    pub fn commands(self, _: Permit, change: u64) -> Vec<Command> {
        let Self {
            expected,
            before,
            after: policy,
            author,
            confirm_within,
            keeps_trial,
        } = self;
        let patches = Patch::between(&before, &policy, Form::Quick).split(MAX_POLICY_PART);
        let count = patches.len();
        let part = |(number, patch)| {
            let completion = (number + 1 == count).then(|| Completion {
                author: author.clone(),
                confirm_within,
                keeps_trial,
            });
            Command::ChangePolicy(Box::new(PolicyPart {
                expected,
                change,
                number,
                patch,
                completion,
            }))
        };
        patches.into_iter().enumerate().map(part).collect()
    }
}

impl State {
    /// Applies [`Command::ChangePolicy`].
    pub(crate) fn change_policy(&mut self, part: &PolicyPart) -> Result<Outcome, Refusal> {
        self.expect_policy(part.expected)?;
        let is_next = |s: &Staging| (s.change, s.parts) == (part.change, part.number);
        let base = match (part.number, &self.body.revisions.staged) {
            // If a new change displaced the staged one, two proposers that retry could do so for
            // ever. A change of one part cannot be displaced, and so need not wait.
            (0, Some(_)) if part.completion.is_none() => return Err(Refusal::PolicyBeingStaged),
            (0, _) => self.policy(),
            (_, Some((staging, policy))) if is_next(staging) => policy,
            _ => return Err(Refusal::StagingAbandoned),
        };
        let policy = Arc::new(part.patch.applied_to(Policy::clone(base)));
        let Some(Completion {
            author,
            confirm_within,
            keeps_trial,
        }) = &part.completion
        else {
            let staging = Staging {
                change: part.change,
                parts: part.number + 1,
                deadline: self.clock() + STAGING_TIMEOUT,
            };
            self.body.revisions.staged = Some((staging, policy));
            return Ok(Outcome::Applied);
        };
        match *confirm_within {
            None if *keeps_trial => self.set_policy_beside_trial(part.expected, &policy, author),
            None => self.set_policy(part.expected, &policy, author),
            Some(within) => self.try_policy(part.expected, &policy, author, within),
        }
    }
}
