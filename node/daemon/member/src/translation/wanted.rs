//! The rules that a policy asks for.

use super::peers::Outsider;
use evergate_host::{
    AddressSide,
    masquerade::GatewaySource,
    nftables::PortRange,
    pool_rules::PoolTreatment,
    tunnel_nat::{Appearance, TunnelTranslation},
};
use evergate_ike::policy::{Connection, Policy, Pool};
use evergate_model::{GatewayId, selector::SelectorTemplate};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};

/// Finds the device that has an address of a gateway while this member serves the gateway.
pub(crate) type DeviceOf<'a> = &'a mut dyn FnMut(IpNet, AddressSide) -> Option<String>;

/// The addresses of the pools that are `so`, with the outsiders to which their settings apply.
pub(super) fn addresses_of_pools(
    policy: &Policy,
    outsiders: &BTreeSet<&Outsider>,
    so: fn(&Pool) -> bool,
) -> Vec<IpNet> {
    let such = policy.pools.iter().filter(|pool| so(pool));
    let mut all: Vec<IpNet> = such.flat_map(Pool::networks).collect();
    for (address, home) in outsiders.iter().copied() {
        if home.as_ref().and_then(|n| policy.pool(n)).is_some_and(so) {
            all.push(IpNet::from(*address));
        }
    }
    all
}

pub(super) fn treatment(policy: &Policy, outsiders: &BTreeSet<&Outsider>) -> PoolTreatment {
    let isolated = addresses_of_pools(policy, outsiders, |pool| pool.isolated);
    let dhcp = policy.pools.iter().any(|pool| pool.dhcp_inform);
    if isolated.is_empty() && !dhcp {
        return PoolTreatment::default();
    }
    // A peer with an address outside every pool counts as a client even if no pool's settings
    // apply to it.
    let mut pools: Vec<IpNet> = policy.pools.iter().flat_map(Pool::networks).collect();
    pools.extend(outsiders.iter().map(|(address, _)| IpNet::from(*address)));
    PoolTreatment {
        pools,
        isolated,
        dhcp,
    }
}

/// The addresses that masqueraded flows can get. Those of a forwarded gateway are the balancer's,
/// and the replies to a shared address could arrive at any member.
pub(super) fn gateway_sources(
    policy: &Policy,
    device_of: DeviceOf<'_>,
) -> BTreeMap<GatewayId, Vec<GatewaySource>> {
    let mut all = BTreeMap::new();
    for gateway in policy.gateways.iter().filter(|g| g.forwarded.is_none()) {
        let outer = gateway.outer.iter().filter(|_| !gateway.shared);
        let outer = outer.map(|net| (*net, AddressSide::Outer));
        let inner = gateway.inner.iter().map(|net| (*net, AddressSide::Inner));
        let sources = outer.chain(inner).filter_map(|(net, side)| {
            let address = net.addr();
            let device = device_of(net, side)?;
            Some(GatewaySource {
                address,
                side,
                device,
            })
        });
        all.insert(gateway.id, sources.collect());
    }
    all
}

/// The networks that local selectors name, as their hosts know them. A full tunnel names none.
pub(super) fn protected(policy: &Policy) -> Vec<IpNet> {
    let mut all = BTreeSet::new();
    let children = policy
        .connections
        .representatives()
        .flat_map(|c| &c.children);
    for child in children.filter(|child| !child.is_pass()) {
        all.extend(
            child
                .local_ts
                .iter()
                .flat_map(SelectorTemplate::fixed_networks),
        );
        all.extend(child.nat.real_networks());
    }
    all.into_iter().filter(|net| net.prefix_len() > 0).collect()
}

/// The translations of all children. The narrowest remote network comes first, as in the choice of
/// a Child SA; then `netmap` comes before `snat`, and a narrower real network before a wider one.
pub(super) fn translations(policy: &Policy, tun: &str, ports: PortRange) -> Vec<TunnelTranslation> {
    let mut all = Vec::new();
    let translates = |c: &Connection| c.children.iter().any(|child| !child.nat.is_empty());
    let connections = policy.connections.with_settings(translates).into_iter();
    let children = connections.flat_map(|c| &c.children);
    for child in children.filter(|child| !child.nat.is_empty()) {
        let mapped = child.nat.netmap.iter().rev();
        let mapped = mapped.map(|(real, to)| (*real, Appearance::Prefix(*to)));
        let hidden = child.nat.snat.iter().rev();
        let hidden = hidden.map(|(real, to)| (*real, Appearance::Address(*to, ports)));
        for (real, appearance) in mapped.chain(hidden) {
            let remote = child
                .remote_ts
                .iter()
                .flat_map(SelectorTemplate::fixed_networks);
            let remote = remote.filter(|net| net.addr().is_ipv4() == real.addr().is_ipv4());
            all.extend(remote.map(|remote| TunnelTranslation {
                device: child.interface.as_deref().unwrap_or(tun).to_owned(),
                remote,
                real,
                appearance,
            }));
        }
    }
    all.sort_by_key(|translation| std::cmp::Reverse(translation.remote.prefix_len()));
    all
}
