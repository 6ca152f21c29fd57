//! Derives the destinations that packets out of tunnels must not reach ([`evergate_host::guard`])
//! from this member's settings and from what the other members have reported. The same inputs give
//! the packets that need no tunnel.

use crate::gateways::Gateways;
use evergate_config::{Config, fast_path};
use evergate_dataplane::FastPathObstacles;
use evergate_gateway::service::ServiceParts;
use evergate_host::{
    Exemptions,
    guard::{GuardRules, GuardedPort},
};
use evergate_ike::policy::Policy;
use evergate_state::{MAX_MEMBER_PORTS, MemberPorts, State, Topic};
use evergate_tasks::Task;
use ipnet::IpNet;
use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};
use tokio::sync::watch;

/// The variable with the address of the web console. The units of both services read one file.
const CONSOLE_LISTEN: &str = "EVERGATE_CONSOLE_LISTEN";

/// This member's own settings for the rules.
pub(crate) struct GuardSettings {
    /// The ports at which this member listens.
    pub(crate) ports: MemberPorts,
    ike_ports: BTreeSet<u16>,
    management_from: Vec<IpNet>,
    link_local: Vec<IpNet>,
}

/// Where the members are.
struct MemberLocations {
    /// The addresses and ports of each member that has reported them, and of this member.
    reported: Vec<(BTreeSet<IpAddr>, MemberPorts)>,
    /// The addresses that may belong to any member: the addresses of virtual gateways, and
    /// addresses in the membership that no member has reported, such as that of a new member or of
    /// a member behind a NAT.
    floating: BTreeSet<IpAddr>,
    /// The cluster ports of the other members according to the membership.
    endpoints: Vec<SocketAddr>,
}

impl GuardSettings {
    pub(crate) fn of(config: &Config) -> Self {
        let plane = &config.dataplane;
        let networks = |all: &[IpNet]| all.iter().map(IpNet::trunc).collect();
        let cluster = config.cluster.iter().flat_map(|cluster| &cluster.listen);
        let cluster: Vec<_> = cluster.copied().map(Some).collect();
        let api = config.admin.as_ref().map(|admin| admin.listen);
        let metrics = config.telemetry.metrics;
        let member = config.member.as_ref();
        let health = member.and_then(|m| m.health_listen);
        // The connections of marked listeners bypass the tunnels, so their ports must be closed.
        let mut closed = reachable(&cluster);
        let mut management = reachable(&[health]);
        closed.extend(member.filter(|m| m.listen_tcp).map(|m| m.tcp_port));
        match plane.management_from.is_empty() {
            true => closed.extend(reachable(&[api, metrics])),
            false => management.extend(reachable(&[api, metrics])),
        }
        management.extend(plane.management_ports.iter().map(|port| port.get()));
        if closed.len() + management.len() < MAX_MEMBER_PORTS {
            let console = env::var(CONSOLE_LISTEN).ok();
            management.extend(reachable(&[console.and_then(|at| at.parse().ok())]));
        }
        Self {
            ports: MemberPorts { closed, management },
            ike_ports: member
                .into_iter()
                .flat_map(|m| [m.ike_port, m.nat_port])
                .collect(),
            management_from: networks(&plane.management_from),
            link_local: networks(&plane.allow_link_local),
        }
    }

    /// Updates the rules whenever the members, the policy in force, this host's addresses or the
    /// membership's `endpoints` may have changed.
    pub(crate) async fn keep(
        self,
        gateways: Arc<Gateways>,
        mut endpoints: watch::Receiver<Vec<SocketAddr>>,
    ) {
        let parts = &gateways.parts;
        let mut members = parts.process.follow(Topic::Cluster);
        let mut own = gateways.changes();
        let mut last = None;
        loop {
            let others = endpoints.borrow_and_update().clone();
            let wanted = (self.rules(parts, &others), self.exemptions(parts, &others));
            let plane = parts.plane.clone();
            plane.restrict_fast_path(fast_path_obstacles(&parts.policy.load()));
            if last.replace(wanted.clone()).as_ref() != Some(&wanted) {
                let set = move || {
                    plane.guard(&wanted.0);
                    plane.exempt(&wanted.1);
                };
                // This fails only while the runtime shuts down.
                let _ = Task::essential("guard").spawn_blocking(set).await;
            }
            let changed = tokio::select! {
                changed = members.changed() => changed,
                changed = own.changed() => changed,
                // These come every few seconds, and the members' link addresses are read again.
                changed = endpoints.changed() => {
                    last = last.filter(|_| others.is_empty());
                    changed
                }
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Returns the rules for the present state. `endpoints` are the other members' cluster ports.
    pub(crate) fn rules(&self, parts: &ServiceParts, endpoints: &[SocketAddr]) -> GuardRules {
        let policy = parts.policy.load();
        let mut reported: Vec<_> = parts.log.read(|state| {
            let members = state.members();
            let each = members.map(|(_, m)| (m.addresses.clone(), m.ports.clone()));
            each.collect()
        });
        let own = parts.local.addresses.load().iter().copied().collect();
        reported.push((own, self.ports.clone()));
        let mut floating = parts.protection.members();
        floating.retain(|address| reported.iter().all(|(has, _)| !has.contains(address)));
        floating.extend(policy.gateway_addresses());
        let name_servers = policy.pools.iter().flat_map(|pool| &pool.dns);
        GuardRules {
            ports: self.guarded(&MemberLocations {
                reported,
                floating,
                endpoints: endpoints.to_vec(),
            }),
            management_from: self.management_from.clone(),
            link_local: self.link_local.clone(),
            name_servers: name_servers.map(|server| IpNet::from(*server)).collect(),
        }
    }

    /// Returns the packets that need no tunnel in the present state.
    pub(crate) fn exemptions(&self, parts: &ServiceParts, endpoints: &[SocketAddr]) -> Exemptions {
        let reported =
            |state: &State| BTreeSet::from_iter(state.member_addresses().map(|(_, a)| a));
        let mut members = parts.log.read(reported);
        members.extend(endpoints.iter().map(SocketAddr::ip));
        Exemptions {
            udp_ports: self.ike_ports.clone(),
            tcp_ports: self.ports.closed.clone(),
            gateways: parts.policy.load().gateway_addresses().collect(),
            members,
        }
    }

    fn guarded(&self, members: &MemberLocations) -> Vec<GuardedPort> {
        let mut all: BTreeMap<(bool, u16), BTreeSet<IpAddr>> = BTreeMap::new();
        for (addresses, ports) in &members.reported {
            for port in kinds(ports) {
                let at = all.entry(port).or_default();
                at.extend(addresses.iter().chain(&members.floating));
            }
        }
        for endpoint in &members.endpoints {
            let at = all.entry((false, endpoint.port())).or_default();
            at.insert(endpoint.ip());
        }
        let guarded = |((is_management, port), addresses)| GuardedPort {
            port,
            is_management,
            is_own: kinds(&self.ports).any(|own| own == (is_management, port)),
            addresses,
        };
        all.into_iter().map(guarded).collect()
    }
}

/// Returns what a policy has that the fast path would bypass. A member's own file is checked for
/// this, but the cluster's policy may differ from that file.
pub(crate) fn fast_path_obstacles(policy: &Policy) -> FastPathObstacles {
    FastPathObstacles {
        outer: fast_path::outer_obstacle(policy),
        inner: fast_path::inner_obstacle(policy),
    }
}

/// The ports of those listeners that other hosts can reach.
fn reachable(listeners: &[Option<SocketAddr>]) -> BTreeSet<u16> {
    let all = listeners.iter().flatten();
    let all = all.filter(|at| !at.ip().is_loopback());
    all.map(SocketAddr::port).collect()
}

/// Each port, and whether it is for management.
fn kinds(ports: &MemberPorts) -> impl Iterator<Item = (bool, u16)> {
    let closed = ports.closed.iter().map(|port| (false, *port));
    closed.chain(ports.management.iter().map(|port| (true, *port)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn each_member_has_its_own_ports_and_a_gateway_those_of_all() {
        let text = "[member]\nname = 'm'\nhealth_listen = '127.0.0.1:80'\n[dataplane]\nmanagement_ports = [7]";
        let own = GuardSettings::of(&evergate_config::parse(text, Path::new(".")).unwrap());
        let at = |n: u8| BTreeSet::from([IpAddr::from([10, 0, 0, n])]);
        let other = MemberPorts {
            closed: [8].into(),
            ..MemberPorts::default()
        };
        let guarded = own.guarded(&MemberLocations {
            reported: vec![(at(1), own.ports.clone()), (at(2), other)],
            floating: at(9),
            endpoints: vec!["10.0.0.3:6".parse().unwrap()],
        });
        let show = |p: &GuardedPort| format!("{} {} {:?}", p.port, p.is_own, p.addresses);
        let expected = [
            "6 false {10.0.0.3}",
            "8 false {10.0.0.2, 10.0.0.9}",
            "7 true {10.0.0.1, 10.0.0.9}",
        ];
        assert_eq!(guarded.iter().map(show).collect::<Vec<_>>(), expected);
    }
}
