//! The networks that a change protects, and those that it leaves without protection.

use super::effect;
use evergate_ike::{
    policy::{Policy, Pool},
    protected_prefixes::ProtectedPrefixes,
};
use evergate_model::selector::SelectorTemplate;
use evergate_proto::admin::{PolicyEffect, PolicyEffectKind};
use ipnet::IpNet;
use std::collections::BTreeSet;

/// The networks whose packets a version of the policy keeps in tunnels.
struct Protection {
    prefixes: ProtectedPrefixes,
    /// The routes and blackholes of the interfaces.
    routed: BTreeSet<IpNet>,
}

impl Protection {
    fn of(policy: &Policy) -> Self {
        let interfaces = policy.interfaces.iter();
        let routed = interfaces.flat_map(|i| i.routes.iter().chain(&i.blackholes));
        Self {
            prefixes: ProtectedPrefixes::of(policy),
            routed: routed.copied().collect(),
        }
    }

    fn has(&self, net: IpNet) -> bool {
        let mut around = std::iter::successors(Some(net), IpNet::supernet);
        self.prefixes.has(net) || around.any(|wider| self.routed.contains(&wider))
    }
}

pub(super) fn effects(
    before: &Policy,
    after: &Policy,
) -> impl Iterator<Item = PolicyEffect> + use<> {
    let [former, coming] = [before, after].map(Protection::of);
    let connections = before.connections.difference(&after.connections);
    let children = connections.entries().flat_map(|c| &c.children);
    let selectors = children.flat_map(|child| &child.remote_ts);
    let mut candidates = BTreeSet::from_iter(selectors.flat_map(SelectorTemplate::fixed_networks));
    candidates.extend(
        before
            .pools
            .iter()
            .chain(&after.pools)
            .flat_map(Pool::networks),
    );
    candidates.extend(former.routed.symmetric_difference(&coming.routed));
    candidates.retain(|net| former.has(*net) != coming.has(*net));
    let (captured, unprotected): (BTreeSet<IpNet>, _) =
        candidates.into_iter().partition(|net| coming.has(*net));
    let unprotected = effect(PolicyEffectKind::Unprotected, &unprotected, |list| {
        format!("packets to {list} lose their protection, and can leave in the clear")
    });
    let captured = effect(PolicyEffectKind::Captured, &captured, |list| {
        format!("packets to {list} are routed into tunnels")
    });
    unprotected.into_iter().chain(captured)
}
