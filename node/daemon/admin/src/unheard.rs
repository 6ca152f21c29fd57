//! The members that may be forwarding, and have not learnt of a withdrawal (invariant 11).

use crate::forward::probe;
use evergate_api::AdminError;
use evergate_member::cluster::MemberContext;
use evergate_model::GatewayId;
use evergate_proto::forward::{ReadinessRequest, call_reply::Result as Answer, call_request::Call};
use futures::future::join_all;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, sleep};

evergate_catalog::limits! {
    /// Wait for the owners of gateways to apply a change that may take access away. It outlasts a
    /// takeover.
    const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);
}

/// The pause before the owners are asked again.
const RETRY: Duration = Duration::from_millis(25);

/// What an operator can do about such a member.
pub(crate) const ADVICE: &str = "if that member runs, `evergate ctl terminate` on its host cuts a peer off; if it is gone for good, remove it";

/// Describes each former owner of the `concerned` gateways that has not said that it has stopped.
pub(crate) fn former_owners(
    node: &MemberContext,
    concerned: impl Fn(GatewayId) -> bool,
) -> Vec<String> {
    let now = node.clock.now();
    node.replica.read(|state| {
        let all = state.former_owners(now).filter(|(tenure, _)| concerned(tenure.gateway));
        let described = all.map(|(tenure, until)| {
            format!(
                "{} has not been heard since it lost gateway {:?}, and may still forward for up to {} min",
                tenure.owner.member,
                state.gateway_name(tenure.gateway),
                until.since(now).max(Duration::from_secs(1)).as_secs().div_ceil(60)
            )
        });
        described.collect()
    })
}

/// Warns if a member that is about to be removed is a former owner, which the removal forgets.
pub(crate) fn removal_warning(node: &MemberContext, member: &str) -> Option<String> {
    let now = node.clock.now();
    let may_forward = node.replica.read(|state| {
        let mut all = state.former_owners(now);
        all.any(|(tenure, _)| tenure.owner.member == member)
    });
    may_forward.then(|| {
        format!("if {member} is only cut off, it may still forward in holdover, and no command will say so any more: make sure that its host is down")
    })
}

/// Describes each owner of the `concerned` gateways that does not confirm that it has applied the
/// log up to `index`.
async fn unconfirmed_owners(
    node: &MemberContext,
    concerned: impl Fn(GatewayId) -> bool,
    index: u64,
) -> Vec<String> {
    let mut owners: BTreeMap<String, String> = node.replica.read(|state| {
        let gateways = state.policy().gateways.iter().filter(|g| concerned(g.id));
        let owner = |id| Some(state.gateway(id)?.owner.as_ref()?.member.clone());
        gateways
            .filter_map(|g| Some((owner(g.id)?, g.name.clone())))
            .collect()
    });
    owners.remove(&node.name);
    let asked = owners.into_iter().map(|(member, gateway)| async move {
        let why = match probe(node, &member, Call::Readiness(ReadinessRequest {})).await {
            Ok(Some(Answer::Readiness(answer))) if answer.applied.is_none_or(|at| at >= index) => {
                return None;
            }
            Ok(_) => "is behind the log",
            Err(_) => "cannot be reached",
        };
        Some(format!(
            "{member} {why}, and may still forward for gateway {gateway:?}"
        ))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Waits until what this member has applied is in force wherever the `concerned` gateways may be
/// served. Describes each member that may go on forwarding as before.
pub(crate) async fn unconfirmed(
    node: &MemberContext,
    concerned: impl Fn(GatewayId) -> bool,
) -> Vec<String> {
    let index = node.replica.applied();
    let deadline = Instant::now() + CONFIRMATION_TIMEOUT;
    loop {
        let present = unconfirmed_owners(node, &concerned, index).await;
        let former = former_owners(node, &concerned);
        if present.is_empty() || !former.is_empty() || Instant::now() >= deadline {
            return [former, present].concat();
        }
        sleep(RETRY).await;
    }
}

/// Checks that a committed change is in force wherever the `concerned` gateways may be served.
///
/// # Errors
/// If a member is [`unconfirmed`]. The error names the member.
pub(crate) async fn ensure_none(
    node: &MemberContext,
    concerned: impl Fn(GatewayId) -> bool,
) -> Result<(), AdminError> {
    let all = unconfirmed(node, concerned).await;
    let Some(first) = all.first() else {
        return Ok(());
    };
    let more = match all.len() {
        1 => String::new(),
        count => format!(" (one of {count} such cases)"),
    };
    Err(AdminError::Unavailable(format!(
        "the change is committed, but {first}{more}: {ADVICE}"
    )))
}
