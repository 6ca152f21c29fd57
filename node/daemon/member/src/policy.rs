//! Changes of the policy at a running member.

use crate::{cluster::MemberContext, running::RunningMember};
use evergate_api::changes::{self, ChangeError};
use evergate_catalog::log;
use evergate_changes::{Admitted, Change};
use evergate_config::changes::describe;
use evergate_gateway::service::authenticator::Authenticator;
use evergate_ike::certificate::KnownCrls;

/// Takes a change through the door, with the CRLs that this member has, and its means to run hooks.
///
/// # Errors
/// If the door refuses it.
pub async fn admit(node: &RunningMember, mut change: Change) -> Result<Admitted, ChangeError> {
    change.hook_refusal.clone_from(&node.hooks.refusal);
    let fetched = node.credentials.fetched_crls().borrow().clone();
    let held = node.credentials.held_crls(&change.merged()).await;
    let known = KnownCrls {
        held,
        fetched,
        statuses: node.replica.read(|state| state.statuses().clone()),
    };
    changes::admit(&node.replica, change, known).await
}

/// Commits a change, updates workers, routes and timers, and returns the new version.
///
/// # Errors
/// If another change has come first, or the log fails.
pub async fn apply(node: &MemberContext, admitted: &Admitted) -> Result<u64, ChangeError> {
    let version = changes::commit(&node.replica, admitted, None).await?;
    node.gateways.adopt_policy(&node.policy()).await;
    log!(
        PolicyApplied,
        version,
        "applied a new policy: {}",
        describe(&admitted.review().changes)
    );
    Ok(version)
}
