//! The prefixes a policy protects, and the networks this cuts off or exempts.

use crate::policy::{Connection, Policy, Pool};
use evergate_model::{prefix::PrefixMap, selector::SelectorTemplate};
use ipnet::IpNet;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

/// Returns the networks of the local selectors, and those that are translated into them.
fn own_networks(policy: &Policy) -> BTreeSet<IpNet> {
    let children = policy.connections.iter().flat_map(|c| &c.children);
    let children = children.filter(|c| c.interface.is_none());
    let real = children.clone().flat_map(|c| c.nat.real_networks());
    let networks = children.flat_map(|c| &c.local_ts).flat_map(|t| match t {
        SelectorTemplate::Fixed(ts) => ts.networks(),
        SelectorTemplate::Dynamic { .. } => Vec::new(),
    });
    networks.chain(real).collect()
}

/// Returns the prefixes a policy protects, and the exceptions.
fn wanted(policy: &Policy) -> PrefixMap<bool> {
    // A pool that no connection lists serves the peers that RADIUS sends there.
    let is_listed = |pool: &Pool| {
        policy
            .connections
            .iter()
            .any(|c| c.pools.contains(&pool.name))
    };
    let unlisted = policy.pools.iter().filter(|pool| !is_listed(pool));
    let mut protected: BTreeSet<IpNet> = unlisted.flat_map(Pool::networks).collect();
    for connection in &policy.connections {
        for child in connection.children.iter().filter(|c| c.interface.is_none()) {
            for template in &child.remote_ts {
                match template {
                    SelectorTemplate::Fixed(ts) => protected.extend(ts.networks()),
                    SelectorTemplate::Dynamic { .. } => {
                        protected.extend(dynamic(policy, connection))
                    }
                }
            }
        }
    }
    let mut wanted: PrefixMap<bool> = protected.into_iter().map(|net| (net, false)).collect();
    // Our own networks are an exception where the peer's side contains them, as in 0.0.0.0/0.
    let exceptions: Vec<IpNet> = own_networks(policy)
        .into_iter()
        .filter(|net| wanted.get(*net).is_none() && wanted.around(*net).next().is_some())
        .collect();
    for net in exceptions {
        wanted.insert(net, true);
    }
    wanted
}

/// The prefixes a policy protects regardless of SAs. A flag marks exceptions from a wider prefix.
#[derive(Debug, Default)]
pub struct ProtectedPrefixes(pub PrefixMap<bool>);

impl ProtectedPrefixes {
    /// The prefixes that this policy protects.
    pub fn of(policy: &Policy) -> Self {
        Self(wanted(policy))
    }

    /// Whether the whole network is protected rather than exempt.
    pub fn has(&self, net: IpNet) -> bool {
        // The narrowest prefix that contains it decides.
        let narrowest = self.0.around(net).next();
        narrowest.is_some_and(|(_, bypass)| !bypass)
    }
}

/// Placeholder for an arbitrary peer: the IPv4 dummy address (RFC 7600 §6).
pub const ANYBODY: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 0, 8));

/// An outer IPv4 address of each peer that a protected prefix contains. [`ANYBODY`] stands for the
/// peers whose address the policy does not give.
pub fn covered_peers(policy: &Policy) -> BTreeSet<IpAddr> {
    let protected = ProtectedPrefixes::of(policy);
    let peers = policy.connections.iter().flat_map(|connection| {
        let narrow = connection
            .remote_addrs
            .iter()
            .filter(|net| net.prefix_len() > 0);
        let hosts: Vec<IpAddr> = narrow.filter_map(|net| net.hosts().next()).collect();
        let is_open = hosts.is_empty() || !connection.remote_names.is_empty();
        hosts.into_iter().chain(is_open.then_some(ANYBODY))
    });
    peers
        .filter(|peer| peer.is_ipv4() && protected.has((*peer).into()))
        .collect()
}

/// Describes the on-link networks that a policy routes into tunnels. Hosts there, perhaps an
/// operator's, can no longer reach this host.
pub fn cut_off(policy: &Policy, links: &[IpNet]) -> Vec<String> {
    let protected = ProtectedPrefixes::of(policy);
    // A network that is listed explicitly is protected on purpose.
    let is_cut_off = |net: &&IpNet| protected.has(**net) && protected.0.get(**net).is_none();
    let say = |net: &IpNet| {
        format!(
            "{net} is on a link of this host, but is reached through tunnels only, because a remote_ts contains it: a child with mode = \"pass\" makes an exception"
        )
    };
    links.iter().filter(is_cut_off).map(say).collect()
}

/// Describes the members inside protected networks, which are still reached directly.
pub fn excepted(policy: &Policy, members: &BTreeSet<IpAddr>) -> Vec<String> {
    let protected = ProtectedPrefixes::of(policy);
    let mut within: BTreeMap<IpNet, Vec<String>> = BTreeMap::new();
    for member in members {
        let narrowest = protected.0.around(IpNet::from(*member)).next();
        if let Some((net, false)) = narrowest {
            within.entry(net).or_default().push(member.to_string());
        }
    }
    let say = |(net, members): (IpNet, Vec<String>)| {
        format!(
            "{net} in a remote_ts contains members ({}): they are reached directly, and all others there through tunnels only",
            members.join(", ")
        )
    };
    within.into_iter().map(say).collect()
}

/// Expands a remote `dynamic` selector: the connection's pools, or else the peer's outer address if
/// known.
fn dynamic(policy: &Policy, connection: &Connection) -> Vec<IpNet> {
    let pools = policy
        .pools
        .iter()
        .filter(|p| connection.pools.contains(&p.name));
    let leased: Vec<IpNet> = pools.flat_map(Pool::networks).collect();
    if connection.pools.is_empty() {
        let hosts = connection.remote_addrs.iter();
        return hosts
            .filter(|n| n.prefix_len() == n.max_prefix_len())
            .copied()
            .collect();
    }
    leased
}
