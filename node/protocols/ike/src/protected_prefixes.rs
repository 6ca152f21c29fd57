//! The prefixes a policy protects, and the networks this cuts off or exempts. Together with the
//! [rules](Connection::packet_rules) of selective children, they are the policy for packets.

use crate::{
    policy::{ChildConfig, Connection, Policy, Pool, Resources},
    record::ChildRecord,
};
use evergate_model::{
    packet_rule::{Local, LocalSide},
    selector::SelectorTemplate,
};
use ipnet::IpNet;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

/// The children without an interface, one of each kind. Their remote selectors mean nothing.
fn policy_based(connections: &Resources<Connection>) -> impl Iterator<Item = &ChildConfig> {
    let children = connections.representatives().flat_map(|c| &c.children);
    children.filter(|child| child.interface.is_none())
}

/// The networks of a child's local selectors, and those that are translated into them.
fn local_networks(child: &ChildConfig) -> impl Iterator<Item = IpNet> {
    let selectors = child.local_ts.iter();
    let networks = selectors.flat_map(SelectorTemplate::fixed_networks);
    networks.chain(child.nat.real_networks())
}

/// Returns our side's networks, and those that pass children exempt as a whole.
fn own_networks(policy: &Policy) -> BTreeSet<IpNet> {
    let is_whole = |child: &&ChildConfig| !(child.is_pass() && child.is_selective());
    let children = policy_based(&policy.connections).filter(is_whole);
    children.flat_map(local_networks).collect()
}

/// Returns the networks of the pools that are protected.
fn pool_networks(policy: &Policy) -> BTreeSet<IpNet> {
    let is_dynamic = |ts: &SelectorTemplate| matches!(ts, SelectorTemplate::Dynamic { .. });
    let routes_pools = |c: &Connection| c.remote_selectors(false).any(is_dynamic);
    let representatives = policy.connections.representatives();
    let is_protected = |pool: &&Pool| {
        let mut users = representatives
            .clone()
            .filter(|c| c.pools.contains(&pool.name));
        // A pool that no connection lists serves the peers that RADIUS sends there.
        users.clone().next().is_none() || users.any(routes_pools)
    };
    let pools = policy.pools.iter().filter(is_protected);
    pools.flat_map(Pool::networks).collect()
}

impl Connection {
    /// The remote selectors of the children that have no interface, and are selective or are not.
    fn remote_selectors(&self, selective: bool) -> impl Iterator<Item = &SelectorTemplate> {
        let is_meant =
            move |c: &&ChildConfig| c.interface.is_none() && c.is_selective() == selective;
        let children = self.children.iter().filter(is_meant);
        children.flat_map(|child| &child.remote_ts)
    }

    /// The networks that this connection protects as a whole, apart from its pools.
    pub(crate) fn site_networks(&self) -> Vec<IpNet> {
        self.networks_of(false)
    }

    /// The networks of which this connection protects some packets.
    pub(crate) fn selective_networks(&self) -> Vec<IpNet> {
        self.networks_of(true)
    }

    /// Without pools, `dynamic` is the peer's outer address, if that is known.
    fn networks_of(&self, selective: bool) -> Vec<IpNet> {
        let networks = self
            .remote_selectors(selective)
            .flat_map(|template| match template {
                SelectorTemplate::Fixed(ts) => ts.networks(),
                SelectorTemplate::Dynamic { .. } if self.pools.is_empty() => {
                    self.remote_hosts().map(IpNet::from).collect()
                }
                SelectorTemplate::Dynamic { .. } => Vec::new(),
            });
        networks.collect()
    }
}

/// The prefixes a policy protects regardless of SAs, and the exceptions from them. The networks of
/// sites are not copied, but looked up in the index of the connections.
#[derive(Clone, Debug, Default)]
pub struct ProtectedPrefixes {
    connections: Resources<Connection>,
    pools: BTreeSet<IpNet>,
    /// Our own networks. They are exceptions where the peer's side contains them, as in 0.0.0.0/0.
    own: BTreeSet<IpNet>,
    /// The prefix lengths of all these networks, each with whether the network is IPv4.
    lengths: BTreeSet<(bool, u8)>,
}

impl ProtectedPrefixes {
    /// The prefixes that this policy protects.
    pub fn of(policy: &Policy) -> Self {
        let pools = pool_networks(policy);
        let own = own_networks(policy);
        let length = |net: &IpNet| (net.addr().is_ipv4(), net.prefix_len());
        let mut lengths = BTreeSet::from_iter(pools.iter().chain(&own).map(length));
        for is_ipv4 in [true, false] {
            let of_sites = policy.connections.remote_lengths(is_ipv4);
            lengths.extend(of_sites.map(|length| (is_ipv4, length)));
        }
        Self {
            connections: policy.connections.clone(),
            pools,
            own,
            lengths,
        }
    }

    fn is_listed(&self, net: IpNet) -> bool {
        self.pools.contains(&net) || self.connections.protects(net)
    }

    /// The networks that contain this one and may have an entry, the narrowest first.
    fn around(&self, net: IpNet) -> impl Iterator<Item = IpNet> {
        let is_ipv4 = net.addr().is_ipv4();
        let lengths = self
            .lengths
            .range((is_ipv4, 0)..=(is_ipv4, net.prefix_len()));
        let wider = move |(_, length): &(bool, u8)| IpNet::new(net.addr(), *length).ok();
        lengths.rev().filter_map(wider).map(|wider| wider.trunc())
    }

    /// Whether the entry of this very prefix is an exception; `None` if it has no entry.
    pub fn get(&self, net: IpNet) -> Option<bool> {
        if self.is_listed(net) {
            return Some(false);
        }
        let is_selective = |net: IpNet| self.connections.protects_a_part_of(net);
        let is_remote = |wider: IpNet| self.is_listed(wider) || is_selective(wider);
        (self.own.contains(&net) && !is_selective(net) && self.around(net).any(is_remote))
            .then_some(true)
    }

    /// Whether some packets of the whole network are protected, if not all.
    pub fn has_some(&self, net: IpNet) -> bool {
        let is_protected = |at: IpNet| match self.get(at) {
            Some(bypass) => Some(!bypass),
            None => self.connections.protects_a_part_of(at).then_some(true),
        };
        self.around(net).find_map(is_protected) == Some(true)
    }

    /// Whether a Child SA of this connection belongs to a child that lets other traffic pass.
    pub fn is_selective(&self, connection: &str, sa: &ChildRecord) -> bool {
        let child = self
            .connections
            .get(connection)
            .and_then(|c| c.child(&sa.name));
        child.is_some_and(|child| child.pass_other_traffic)
    }

    /// Our side of all tunnels.
    pub fn local_side(&self) -> LocalSide {
        let mut side = LocalSide::default();
        let mut passed = BTreeSet::new();
        for child in policy_based(&self.connections) {
            if child.is_pass() {
                passed.extend(local_networks(child).filter(|_| !child.is_selective()));
                continue;
            }
            let is_dynamic = |ts: &SelectorTemplate| matches!(ts, SelectorTemplate::Dynamic { .. });
            let host = child.local_ts.iter().any(is_dynamic).then_some(Local::Host);
            let networks = local_networks(child).map(Local::Network);
            side.destinations.extend(networks.chain(host));
        }
        let is_passed = |net: &IpNet| self.around(*net).any(|wider| passed.contains(&wider));
        let is_exception = |net: &IpNet| self.get(*net) == Some(true) && !is_passed(net);
        side.exceptions = self.own.iter().copied().filter(is_exception).collect();
        side
    }

    /// The narrowest entry that contains a network, and whether it is an exception.
    fn narrowest(&self, net: IpNet) -> Option<(IpNet, bool)> {
        self.around(net).find_map(|at| Some((at, self.get(at)?)))
    }

    /// Whether the whole network is protected rather than exempt.
    pub fn has(&self, net: IpNet) -> bool {
        self.narrowest(net).is_some_and(|(_, bypass)| !bypass)
    }

    /// Whether the whole network is protected, and the connection of this name or a pool contains
    /// it. Only a change of that connection or of the pools, or a new exception, ends that.
    pub fn has_for(&self, connection: &str, net: IpNet) -> bool {
        let is_of_site = |c: &Connection| c.site_networks().iter().any(|own| own.contains(&net));
        let is_own = self.around(net).any(|wider| self.pools.contains(&wider))
            || self.connections.get(connection).is_some_and(is_of_site);
        is_own && self.has(net)
    }

    /// The connections of the policy.
    pub fn connections(&self) -> &Resources<Connection> {
        &self.connections
    }

    /// All entries, each with whether it is an exception.
    pub fn entries(&self) -> BTreeMap<IpNet, bool> {
        let of_sites = self.connections.iter().flat_map(Connection::site_networks);
        let listed = of_sites.chain(self.pools.iter().copied());
        let own = self
            .own
            .iter()
            .filter_map(|net| Some((*net, self.get(*net)?)));
        listed.map(|net| (net, false)).chain(own).collect()
    }

    /// The change that leads to a later version of the policy, unless that has other pools or
    /// makes an exception of what was protected.
    pub fn change_to<'a>(&'a self, later: &'a Self) -> Option<PrefixChange<'a>> {
        let connections = self.connections.difference(&later.connections);
        let of_sites = connections.entries().flat_map(Connection::site_networks);
        let candidates = of_sites.chain(self.own.union(&later.own).copied());
        let changed = candidates.filter(|net| self.get(*net) != later.get(*net));
        let prefixes = BTreeSet::from_iter(changed);
        let is_exempt = |net: &IpNet| later.narrowest(*net).is_some_and(|(_, bypass)| bypass);
        (self.pools == later.pools && !prefixes.iter().any(is_exempt)).then(|| PrefixChange {
            connections: connections.entries().map(|c| c.name.as_str()).collect(),
            prefixes,
        })
    }
}

/// The difference between two versions of [`ProtectedPrefixes`].
#[derive(Debug)]
pub struct PrefixChange<'a> {
    /// The names of the connections that were added, changed or removed.
    pub connections: BTreeSet<&'a str>,
    /// The prefixes whose [entries](ProtectedPrefixes::get) differ.
    pub prefixes: BTreeSet<IpNet>,
}

/// Placeholder for an arbitrary peer: the IPv4 dummy address (RFC 7600 §6).
pub const ANYBODY: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 0, 8));

/// An outer IPv4 address of each peer that a protected prefix contains. [`ANYBODY`] stands for the
/// peers whose address the policy does not give.
#[derive(Debug, Default)]
pub struct CoveredPeers {
    protected: ProtectedPrefixes,
    /// The number of connections for each address, covered or not.
    all: BTreeMap<Ipv4Addr, u32>,
    covered: BTreeSet<IpAddr>,
}

impl CoveredPeers {
    /// The addresses, in order.
    pub fn addresses(&self) -> Vec<IpAddr> {
        self.covered.iter().copied().collect()
    }

    /// Follows a new version of the policy, at a cost that depends on what has changed.
    pub fn follow(&mut self, policy: &Policy) {
        let former = std::mem::replace(&mut self.protected, ProtectedPrefixes::of(policy));
        let connections = former.connections.difference(&policy.connections);
        let mut affected = Vec::from_iter(connections.entries().flat_map(peers_of));
        for peer in connections.new.into_iter().flat_map(peers_of) {
            *self.all.entry(peer).or_default() += 1;
        }
        for peer in connections.old.into_iter().flat_map(peers_of) {
            if let Some(count @ 2..) = self.all.remove(&peer) {
                self.all.insert(peer, count - 1);
            }
        }
        let change = former.change_to(&self.protected);
        // The default, 0.0.0.0/0, contains all peers.
        for net in change.map_or([IpNet::default()].into(), |change| change.prefixes) {
            if let IpNet::V4(net) = net {
                let within = self.all.range(net.network()..=net.broadcast());
                affected.extend(within.map(|(peer, _)| *peer));
            }
        }
        for peer in affected {
            let address = IpAddr::V4(peer);
            match self.all.contains_key(&peer) && self.protected.has(address.into()) {
                true => self.covered.insert(address),
                false => self.covered.remove(&address),
            };
        }
    }
}

/// An IPv4 address in each network from which a connection's peer may come.
fn peers_of(connection: &Connection) -> impl Iterator<Item = Ipv4Addr> + use<> {
    let addresses = connection.remote_addrs.iter();
    let narrow = addresses.filter(|net| net.prefix_len() > 0);
    let hosts: Vec<IpAddr> = narrow.filter_map(|net| net.hosts().next()).collect();
    let is_open = hosts.is_empty() || !connection.remote_names.is_empty();
    let all = hosts.into_iter().chain(is_open.then_some(ANYBODY));
    all.filter_map(|peer| match peer {
        IpAddr::V4(peer) => Some(peer),
        IpAddr::V6(_) => None,
    })
}

/// Describes the on-link networks that a policy confines to tunnels. Hosts there, perhaps an
/// operator's, can no longer reach this host.
pub fn cut_off(policy: &Policy, links: &[IpNet]) -> Vec<String> {
    let protected = ProtectedPrefixes::of(policy);
    // A network that is listed explicitly is protected on purpose.
    let is_cut_off = |net: &&IpNet| protected.has(**net) && protected.get(**net).is_none();
    let say = |net: &IpNet| {
        format!(
            "{net} is on a link of this host, but is reached through tunnels only, and its cleartext is dropped, because a remote_ts contains it: a child with mode = \"pass\" makes an exception"
        )
    };
    let parts = links.iter().filter_map(|link| split_off(policy, *link));
    let routed = links.iter().filter_map(|link| closed_off(policy, *link));
    let aliased = links.iter().filter_map(|link| aliased_away(policy, *link));
    let whole = links.iter().filter(is_cut_off).map(say);
    whole.chain(parts).chain(routed).chain(aliased).collect()
}

/// Describes the first alias that is a link's own network, which nobody lists on purpose.
fn aliased_away(policy: &Policy, link: IpNet) -> Option<String> {
    let has_it = |child: &ChildConfig| child.aliases.iter().any(|one| one.alias == link);
    let mut connections = policy.connections.overlapping(link);
    let name = &connections.find(|c| c.children.iter().any(has_it))?.name;
    Some(format!(
        "{link} is on a link of this host, but is an alias in connection {name:?}: hosts there on this side are cut off"
    ))
}

/// Describes the first exclusive interface that claims addresses of a link other than its own.
fn closed_off(policy: &Policy, link: IpNet) -> Option<String> {
    let mut addresses = policy.interfaces.iter().flat_map(|i| &i.addresses);
    if addresses.any(|own| link.contains(&own.addr())) {
        return None;
    }
    let mut exclusive = policy.interfaces.iter().filter(|i| i.exclusive);
    exclusive.find_map(|interface| {
        let mut networks = interface.routes.iter().chain(&interface.blackholes);
        let net = networks.find(|net| net.contains(&link) || link.contains(*net))?;
        Some(format!(
            "{link} is on a link of this host, but packets to and from {net} are dropped there, because interface {:?} is exclusive: narrow its networks, or set exclusive = false",
            interface.name
        ))
    })
}

/// Describes the first remote network that is a part of a link. A single host, or a mesh, is
/// reached through a tunnel on purpose.
fn split_off(policy: &Policy, link: IpNet) -> Option<String> {
    let networks = |side: &[SelectorTemplate]| -> Vec<IpNet> {
        let each = side.iter().flat_map(SelectorTemplate::fixed_networks);
        each.collect()
    };
    let is_part =
        |net: &IpNet| link.contains(net) && *net != link && net.prefix_len() < net.max_prefix_len();
    policy.connections.overlapping(link).find_map(|connection| {
        let routed = connection.children.iter().filter(|child| {
            let is_by_address =
                child.interface.is_none() && child.marks.is_none() && !child.is_selective();
            is_by_address && connection.pools.is_empty() && !connection.is_mesh(child)
        });
        let part = routed.flat_map(|c| networks(&c.remote_ts)).find(is_part)?;
        Some(format!(
            "{part} is a part of {link} on a link of this host, but is reached through connection {:?} only: hosts there on this side are cut off",
            connection.name
        ))
    })
}

/// Describes the members inside protected networks, which are still reached directly.
pub fn excepted(policy: &Policy, members: &BTreeSet<IpAddr>) -> Vec<String> {
    let protected = ProtectedPrefixes::of(policy);
    let mut within: BTreeMap<IpNet, Vec<String>> = BTreeMap::new();
    for member in members {
        if let Some((net, false)) = protected.narrowest(IpNet::from(*member)) {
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
