//! The members that may be forwarding in holdover, and do not learn of a withdrawal (invariant 11).

use crate::{AdminError, forward::is_unreachable};
use evergate_member::running::RunningMember;
use evergate_model::GatewayId;
use std::time::Duration;

/// What an operator can do about such a member.
pub(crate) const ADVICE: &str = "if that member runs, `evergate ctl terminate` on its host cuts a peer off; if it is gone for good, remove it";

/// Describes each former owner of the `concerned` gateways that has not said that it has stopped.
pub(crate) fn former_owners(
    node: &RunningMember,
    concerned: impl Fn(GatewayId) -> bool,
) -> Vec<String> {
    let now = node.gateways.parts.local.clock.now();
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
pub(crate) fn removal_warning(node: &RunningMember, member: &str) -> Option<String> {
    let now = node.gateways.parts.local.clock.now();
    let may_forward = node.replica.read(|state| {
        let mut all = state.former_owners(now);
        all.any(|(tenure, _)| tenure.owner.member == member)
    });
    may_forward.then(|| {
        format!("if {member} is only cut off, it may still forward in holdover, and no command will say so any more: make sure that its host is down")
    })
}

/// Describes each owner that cannot be reached, and that no member has replaced.
fn unreachable_owners(node: &RunningMember, concerned: impl Fn(GatewayId) -> bool) -> Vec<String> {
    let owners: Vec<(String, String)> = node.replica.read(|state| {
        let gateways = state.policy().gateways.iter();
        let gateways =
            gateways.filter(|g| concerned(g.id) && node.coordinator.watches_for_successor(g));
        let owner = |id| Some(state.gateway(id)?.owner.as_ref()?.member.clone());
        gateways
            .filter_map(|g| Some((owner(g.id)?, g.name.clone())))
            .collect()
    });
    let unreachable = owners
        .into_iter()
        .filter(|(member, _)| is_unreachable(node, member));
    let describe = |(member, gateway)| {
        format!("{member} cannot be reached, and may still forward for gateway {gateway:?}")
    };
    unreachable.map(describe).collect()
}

/// Checks that a committed change is in force wherever the `concerned` gateways may be served.
///
/// # Errors
/// If a member may go on forwarding as before. The error names the member.
pub(crate) fn ensure_none(
    node: &RunningMember,
    concerned: impl Fn(GatewayId) -> bool,
) -> Result<(), AdminError> {
    let mut all = former_owners(node, &concerned);
    all.extend(unreachable_owners(node, concerned));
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
