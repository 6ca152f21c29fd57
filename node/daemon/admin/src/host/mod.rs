//! Host properties that tunnels depend on: kernel settings, links, routes and other programs.
//! [`snapshot`] takes a snapshot and [`evaluate`] evaluates it.

mod evaluate;
mod snapshot;

pub(crate) use evaluate::evaluate;
pub(crate) use snapshot::{peers, snapshot};

use evergate_host::{HostLink, host_networks, protection::MAIN_TABLE};
use evergate_ike::policy::Policy;
use evergate_ike::protected_prefixes::{cut_off, excepted};
use ipnet::IpNet;
use std::{collections::BTreeSet, net::IpAddr};

/// A snapshot of the host. Unknown values are omitted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Host {
    /// All links, including the tunnel device.
    links: Vec<HostLink>,
    /// Links with strict reverse path filtering (`rp_filter` is 1).
    strict: Vec<String>,
    /// Whether packets from tunnels are forwarded, for IPv4 and IPv6.
    forwards: [Option<bool>; 2],
    /// The DNS servers in use.
    name_servers: Vec<IpAddr>,
    /// Reverse paths to a sample of peers.
    reverse_paths: Vec<ReversePath>,
    /// Output devices for a sample of protected networks.
    routes: Vec<(IpNet, String)>,
    /// Current and maximum number of conntrack entries.
    tracked: Option<(u64, u64)>,
    /// Programs that the policy names, and that cannot be run here.
    programs: Vec<String>,
    /// Whether the host's own routes take precedence over tunnel routes.
    own_routes_first: bool,
}

impl Host {
    /// Records the priority of the rule for tunnel routes. If it comes after the main table,
    /// protected packets are meant to take any existing route.
    pub(crate) fn heed_priority(&mut self, priority: u32) {
        self.own_routes_first = priority >= MAIN_TABLE;
    }

    /// Drops the routes, for a policy that may not be in force. Its networks get their routes to
    /// the tunnel device only when a member applies it.
    pub(crate) fn ignore_routes(&mut self) {
        self.routes.clear();
    }
}

/// Describes the on-link networks and members whose routing the policy changes. `tun` is the tunnel
/// device, and `priority` that of the rule that routes to it.
pub(crate) fn reached_otherwise(
    policy: &Policy,
    members: &BTreeSet<IpAddr>,
    (tun, priority): (&str, u32),
) -> Vec<String> {
    if priority >= MAIN_TABLE {
        return Vec::new();
    }
    let mut said = cut_off(policy, &host_networks(tun));
    said.extend(excepted(policy, members));
    said
}

/// The reverse path to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReversePath {
    /// The peer's address, or a representative one.
    peer: IpAddr,
    /// Our address, and whether this host has it now.
    local: IpAddr,
    is_here: bool,
    /// The output link, if there is a route.
    by: Option<String>,
}
