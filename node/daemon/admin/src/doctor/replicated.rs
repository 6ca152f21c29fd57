//! Checks of the replicated state: exhausted pools, addresses that both a peer and a member have,
//! a policy that awaits its confirmation, providers that cannot be used, exposed secrets, an
//! unfinished rotation of the cluster key, and the lack of a usable backup.

use crate::{backup, compromise, pki, pools, subject::Subject};
use evergate_member::cluster::MemberContext;
use evergate_oidc::Providers;
use evergate_proto::admin::Pool;
use evergate_state::State;

/// Returns the subject and text of each finding.
pub(super) async fn failures(
    node: &MemberContext,
    providers: &Providers,
) -> Vec<(Subject, String)> {
    let mut of_pools = Vec::from_iter(pools::list(node).await.iter().filter_map(scarce));
    of_pools.extend(node.replica.read(contested));
    let of_pools = of_pools.into_iter();
    let mut of_policy = Vec::from_iter(node.replica.read(unconfirmed));
    of_policy.extend(node.replica.read(unchecked));
    of_policy.extend(providers.unusable(&node.policy().access).await);
    of_policy.extend(pki::warnings(node).await);
    let rotation = node.replica.read(State::is_rotating).then(|| {
        "a rotation of the cluster key is not finished: `ctl keys rotate` resumes it".to_owned()
    });
    let of_policy = of_policy.into_iter().map(|text| (Subject::Policy, text));
    let exposed = compromise::shared_warnings(node).await.into_iter();
    of_pools
        .map(|text| (Subject::Pool, text))
        .chain(exposed.map(|text| (Subject::Exposure, text)))
        .chain(of_policy)
        .chain(rotation.map(|text| (Subject::Keys, text)))
        .chain(backup::fault(node).map(|text| (Subject::Backup, text)))
        .collect()
}

/// The leader's alerts about providers.
fn unchecked(state: &State) -> Vec<String> {
    let alerts = state.alerts().iter();
    let failing = alerts.filter(|alert| alert.name == evergate_oidc::CHECKS_FAILING);
    failing.map(|alert| alert.text.clone()).collect()
}

/// Describes the rollback that is pending.
fn unconfirmed(state: &State) -> Option<String> {
    let version = state.policy_version();
    let fallback = state.policy_trial()?.fallback.version;
    Some(format!(
        "version {version} of the policy will be rolled back to version {fallback} unless \
         `ctl config confirm` is run; `ctl config history` shows the deadline"
    ))
}

/// Describes a pool of which less than a tenth is left.
fn scarce(pool: &Pool) -> Option<String> {
    let name = &pool.name;
    let size = pool.size;
    let left = pool.size.saturating_sub(pool.leased);
    (left < size.div_ceil(10)).then(|| {
        format!(
            "pool {name:?} has {left} of {size} addresses left: when it is exhausted, new peers get no response until an address is free"
        )
    })
}

/// Describes the addresses that a member got while a peer had them.
fn contested(state: &State) -> Vec<String> {
    let said = state.member_addresses().filter_map(|(member, address)| {
        let peer = state.lease_of(address)?.identity();
        Some(format!(
            "{address} is leased to {peer}, and is an address of {member} too: `ctl terminate` \
             that peer, which then gets another address"
        ))
    });
    said.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_that_is_nearly_used_up_is_found() {
        let said = |leased| {
            scarce(&Pool {
                size: 20,
                leased,
                ..Pool::default()
            })
        };
        assert_eq!(said(18), None);
        assert!(said(19).unwrap().contains("has 1 of 20 addresses left"));
    }
}
