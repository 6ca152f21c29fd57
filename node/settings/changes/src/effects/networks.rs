//! The networks that a change protects, and those that it leaves without protection.

use super::effect;
use evergate_ike::{
    policy::{Connection, Difference, Policy, Pool},
    protected_prefixes::ProtectedPrefixes,
};
use evergate_model::{
    packet_rule::{Action, PacketRule},
    selector::{SelectorTemplate, TrafficSelector},
};
use evergate_proto::admin::{PolicyEffect, PolicyEffectKind};
use ipnet::IpNet;
use std::{
    collections::BTreeSet,
    ops::Bound::{Excluded, Unbounded},
};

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

    fn extent(&self, net: IpNet) -> Extent {
        let mut around = std::iter::successors(Some(net), IpNet::supernet);
        if self.prefixes.has(net) || around.any(|wider| self.routed.contains(&wider)) {
            Extent::All
        } else if self.prefixes.has_some(net) {
            Extent::Selected
        } else {
            Extent::Nothing
        }
    }
}

/// The packets of a network that are protected.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    Nothing,
    /// Those that the selectors of a child name.
    Selected,
    All,
}

/// The networks of which some packets lose their protection by a change of the connections' rules:
/// a rule that protected them is gone, or a new one lets them pass.
fn opened_by_rules(connections: &Difference<'_, Connection>) -> BTreeSet<IpNet> {
    let [old, new] = [&connections.old, &connections.new]
        .map(|all| BTreeSet::from_iter(all.iter().flat_map(|c| c.packet_rules())));
    let lacks = |all: &BTreeSet<PacketRule>, rule: &PacketRule| {
        !all.iter()
            .any(|wide| wide.action == rule.action && wide.contains(rule))
    };
    let gone = old.difference(&new);
    let gone = gone.filter(|rule| rule.action == Action::Protect && lacks(&new, rule));
    let passing = new.difference(&old);
    let passing = passing.filter(|rule| rule.action == Action::Pass && lacks(&old, rule));
    gone.chain(passing).map(|rule| rule.remote).collect()
}

/// The networks as text. A pool's range is named as one, since it can take a dozen prefixes.
fn named(mut networks: BTreeSet<IpNet>, policy: &Policy) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for pool in policy.pools.iter().filter(|pool| pool.dhcp.is_none()) {
        let range = TrafficSelector::addresses(pool.first, pool.last).networks();
        if range.len() > 1 && range.iter().all(|net| networks.contains(net)) {
            for net in &range {
                networks.remove(net);
            }
            all.insert(format!("{}-{}", pool.first, pool.last));
        }
    }
    all.extend(networks.iter().map(IpNet::to_string));
    all
}

/// A prefix, cut so that none of `all` lies inside a piece. If a pool's range moves, its prefixes
/// lose only some of their addresses.
fn pieces(net: IpNet, all: &BTreeSet<IpNet>) -> Vec<IpNet> {
    let next = all.range((Excluded(net), Unbounded)).next();
    match net.subnets(net.prefix_len() + 1) {
        Ok(halves) if next.is_some_and(|inner| net.contains(inner)) => {
            halves.flat_map(|half| pieces(half, all)).collect()
        }
        _ => vec![net],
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
    let of_sites = BTreeSet::from_iter(selectors.flat_map(SelectorTemplate::fixed_networks));
    // A network that is narrowed or widened changes only in the rest.
    let is_affected = |net: &&IpNet| former.extent(**net) != coming.extent(**net);
    let affected = of_sites.iter().filter(is_affected);
    let kept = BTreeSet::from_iter(of_sites.iter().filter(|net| !is_affected(net)).copied());
    let mut candidates = BTreeSet::from_iter(affected.flat_map(|net| match net.prefix_len() {
        0 => vec![*net],
        _ => pieces(*net, &kept),
    }));
    let pools = before.pools.iter().chain(&after.pools);
    let of_pools = BTreeSet::from_iter(pools.flat_map(Pool::networks));
    candidates.extend(of_pools.iter().flat_map(|net| pieces(*net, &of_pools)));
    candidates.extend(former.routed.symmetric_difference(&coming.routed));
    let [mut captured, mut selected, mut closed, mut unprotected] =
        [(); 4].map(|()| BTreeSet::new());
    let mut opened = opened_by_rules(&connections);
    for net in candidates {
        match (former.extent(net), coming.extent(net)) {
            (Extent::All, Extent::Selected) => opened.insert(net),
            (Extent::All | Extent::Selected, Extent::Nothing) => unprotected.insert(net),
            (Extent::Nothing, Extent::Selected) => selected.insert(net),
            (Extent::Nothing, Extent::All) => captured.insert(net),
            (Extent::Selected, Extent::All) => closed.insert(net),
            _ => false,
        };
    }
    let opened = named(&(&opened - &unprotected) - &closed, before);
    let (captured, unprotected) = (named(captured, after), named(unprotected, before));
    let opened = effect(PolicyEffectKind::Unprotected, &opened, |list| {
        format!(
            "some packets to and from {list} lose their protection, and can travel in the clear"
        )
    });
    let unprotected = effect(PolicyEffectKind::Unprotected, &unprotected, |list| {
        format!("packets to {list} lose their protection, and can leave in the clear")
    });
    let captured = effect(PolicyEffectKind::Captured, &captured, |list| {
        format!("packets to {list} are routed into tunnels")
    });
    let selected = effect(
        PolicyEffectKind::Captured,
        &named(selected, after),
        |list| {
            format!(
                "some packets to {list} are routed into tunnels; other traffic travels in the clear"
            )
        },
    );
    let closed = effect(PolicyEffectKind::Captured, &named(closed, after), |list| {
        format!("other traffic to and from {list}, which has travelled in the clear, is dropped")
    });
    [unprotected, opened, captured, selected, closed]
        .into_iter()
        .flatten()
}
