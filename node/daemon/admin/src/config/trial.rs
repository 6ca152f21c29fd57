//! Policies on trial: versions that the cluster rolls back unless an operator confirms them.
//!
//! The deadline is replicated and every member watches it, so the rollback does not depend on the
//! member that applied the policy.

use super::is_followed_by_controller;
use evergate_api::{AdminError, commit};
use evergate_catalog::log;
use evergate_handle::MemberHandle;
use evergate_proto::admin::{ConfirmConfigRequest, ConfirmConfigResponse};
use evergate_state::{Command, Outcome, Refusal, Revision, State, Topic};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

evergate_catalog::limits! {
    /// Time within which a change of the policy must be confirmed. After a longer time, a rollback
    /// would surprise everybody.
    const MAX_CONFIRM_WITHIN: Duration = Duration::from_secs(24 * 3600);
}

/// The time limit that a request asks for; zero seconds mean none.
pub(super) fn time_limit(seconds: u32) -> Result<Option<Duration>, AdminError> {
    match Duration::from_secs(seconds.into()) {
        Duration::ZERO => Ok(None),
        within if within <= MAX_CONFIRM_WITHIN => Ok(Some(within)),
        _ => Err(AdminError::field(
            "confirm_within_seconds",
            "expected at most a day",
        )),
    }
}

/// The time by which the policy in force must be confirmed, by this host's system clock.
pub(crate) fn deadline_ms(node: &MemberHandle) -> Option<u64> {
    let deadline = node
        .replica
        .read(|state| Some(state.policy_trial()?.deadline));
    Some(node.clock.shown(deadline?))
}

pub(crate) async fn confirm(
    node: &MemberHandle,
    request: ConfirmConfigRequest,
) -> Result<ConfirmConfigResponse, AdminError> {
    let current = node.replica.read(State::policy_version);
    // A trial outlasts the versions that the controller makes.
    let given = request
        .version
        .filter(|own| !is_followed_by_controller(node, *own));
    let version = given.unwrap_or(current);
    match commit(node, Command::ConfirmPolicy(version)).await {
        // The author tells an operator who comes too late that the change is rolled back.
        Err(AdminError::Refused(why)) => Err(AdminError::Refused(node.replica.read(|state| {
            let current = state.revisions().max_by_key(|revision| revision.version);
            current.map_or(
                why.clone(),
                |Revision {
                     version, author, ..
                 }| {
                    format!("{why}; version {version} is in force, and was applied by {author}")
                },
            )
        }))),
        done => done.map(|()| ConfirmConfigResponse { version }),
    }
}

/// Rolls back each version whose deadline passes. Ends with the log.
pub(crate) async fn enforce_deadlines(node: Arc<MemberHandle>) {
    let mut applied = node.replica.follow(Topic::Cluster);
    let mut entries = node.replica.follow(Topic::Entries);
    // A rollback that the state has refused would be refused again.
    let mut given_up = None;
    loop {
        let trial = |state: &State| Some((state.policy_version(), state.policy_trial()?.deadline));
        let trial = node
            .replica
            .read(trial)
            .filter(|(version, _)| given_up != Some(*version));
        let left = trial.map(|(_, deadline)| deadline.since(node.clock.now()));
        if let (Some((version, _)), Some(Duration::ZERO)) = (trial, left) {
            match node.log.propose(Command::RevertPolicy(version)).await {
                // Another member rolled back first, or the version was confirmed.
                Ok(Outcome::Refused(Refusal::NoPolicyTrial(_))) => {}
                Ok(Outcome::Refused(refusal)) => {
                    log!(
                        PolicyRollbackFailed,
                        version,
                        "cannot roll back the unconfirmed version {version} of the policy: {refusal}"
                    );
                    given_up = Some(version);
                }
                Ok(_) => log!(
                    PolicyRolledBack,
                    version,
                    "version {version} of the policy was not confirmed in time, and is rolled back"
                ),
                // The log has failed.
                Err(_) => {}
            }
        }
        let changed = match left.filter(|left| !left.is_zero()) {
            // Any entry may set the clock forward.
            Some(left) => timeout(left, entries.changed()).await.unwrap_or(Ok(())),
            None => applied.changed().await,
        };
        if changed.is_err() {
            return;
        }
    }
}
