//! Receives IKE and ESP for gateway addresses that this host does not have, so that a member can
//! relay what a slow network still delivers to it.
//!
//! A table has a `local` route for each address, and rules lead only arriving ESP, WESP and UDP for
//! the IKE ports to that table. For everything else the address remains another host's: for ARP and
//! neighbour discovery, for routing daemons, and for this host's own packets.
//!
//! A second table receives ICMP for routed addresses. The network would send a forwarded error
//! straight back, and the owner would never learn of a smaller path MTU.
//!
//! Rules see no ports in fragments, so UDP is selected by skipping all other ports. Fragments for
//! those ports are received too, unless connection tracking has reassembled them.

use crate::{
    HostError, LOOPBACK, ProtectionConfig,
    netlink::{family, is_absent_family},
    refused, routing_tables,
    rtnl::Rtnl,
};
use ipnet::IpNet;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::{
    RouteNetlinkMessage as Message,
    route::{RouteAttribute, RouteMessage, RouteScope, RouteType},
    rule::{RuleAction, RuleAttribute, RuleMessage, RulePortRange},
};
use nix::net::if_::if_nametoindex;
use std::{collections::BTreeSet, io, net::IpAddr};

/// The protocol number of the routes and rules.
pub(crate) const PROTOCOL: u8 = 185;

/// The routing table. A host has at most one member of a cluster.
const TABLE: u32 = 504_500;

/// The routing table for ICMP.
const ICMP_TABLE: u32 = TABLE + 1;

/// The usual priority of the first rules. Rules of others between ours would be skipped, and those
/// that are added without a priority get the numbers just below the protection rule's.
const PRIORITY: u32 = 181;

const ICMP: u8 = 1;
const UDP: u8 = 17;
const ESP: u8 = 50;
const ICMPV6: u8 = 58;
const WESP: u8 = 141;

/// The routes and rules, in the network namespace in which this value was created. They are removed
/// on drop.
pub struct Reception {
    rtnl: Rtnl,
    /// The first of three consecutive priorities.
    priority: u32,
    /// The UDP ports, in ascending order.
    ports: [u16; 2],
    /// The routes, each with its table.
    routes: BTreeSet<(u32, IpAddr)>,
}

impl Reception {
    /// Removes the routes and rules of an earlier process. Nothing is received yet.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn open(protection: &ProtectionConfig, mut ports: [u16; 2]) -> Result<Self, HostError> {
        Self::remove_leftovers()?;
        ports.sort_unstable();
        Ok(Self {
            rtnl: Rtnl::open().map_err(|e| refused("open netlink socket", e))?,
            // A protected prefix may contain a gateway's address.
            priority: PRIORITY.min(protection.rule_priority.saturating_sub(3)),
            ports,
            routes: BTreeSet::new(),
        })
    }

    /// Removes the routes and rules of any process.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn remove_leftovers() -> Result<(), HostError> {
        let remove = || -> io::Result<()> {
            let mut rtnl = Rtnl::open()?;
            let mut left = Vec::new();
            rtnl.each_route(Some(PROTOCOL.into()), |route| {
                left.extend(
                    routing_tables::parse(route)
                        .filter(|route| [TABLE, ICMP_TABLE].contains(&route.to.0)),
                );
            })?;
            for route in left {
                remove_route(&mut rtnl, (route.to.0, route.to.1.addr()))?;
            }
            remove_rules(&mut rtnl)
        };
        remove().map_err(|e| refused("remove the routes that receive for gateways", e))
    }

    /// Receives for exactly these addresses, with their on-link prefix lengths. Does nothing if
    /// they are unchanged.
    ///
    /// # Errors
    /// If the kernel refuses. [`Self::restore`] then adds what is missing.
    pub fn set(&mut self, addresses: impl IntoIterator<Item = IpNet>) -> Result<(), HostError> {
        let mut routes = BTreeSet::new();
        for net in addresses {
            let is_routed = net.prefix_len() == net.max_prefix_len();
            routes.insert((TABLE, net.addr()));
            routes.extend(is_routed.then_some((ICMP_TABLE, net.addr())));
        }
        if routes == self.routes {
            return Ok(());
        }
        let former = std::mem::replace(&mut self.routes, routes);
        let mut removed = Ok(());
        for route in former.difference(&self.routes) {
            removed = removed.and(remove_route(&mut self.rtnl, *route));
        }
        if self.routes.is_empty() {
            removed = removed.and(remove_rules(&mut self.rtnl));
        }
        self.restore()?;
        removed.map_err(|e| refused("stop receiving for a gateway address", e))
    }

    /// Adds the missing rules and routes, and returns whether there were any.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn restore(&mut self) -> Result<bool, HostError> {
        self.add_missing()
            .map_err(|e| refused("receive for the addresses of all gateways", e))
    }

    fn add_missing(&mut self) -> io::Result<bool> {
        let mut requests = Vec::new();
        for is_ipv4 in [true, false] {
            let of_family = self.routes.iter().filter(|(_, a)| a.is_ipv4() == is_ipv4);
            let mut of_family = of_family.peekable();
            if of_family.peek().is_some() {
                requests.extend(self.rules(is_ipv4).into_iter().map(Message::NewRule));
            }
            for address in of_family {
                requests.push(Message::NewRoute(route(*address)?));
            }
        }
        let mut was_missing = false;
        for request in requests {
            match self.rtnl.request(request, NLM_F_CREATE | NLM_F_EXCL) {
                Ok(()) => was_missing = true,
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
                Err(e) => return Err(e),
            }
        }
        Ok(was_missing)
    }

    /// The rules of a family, in an order in which adding them never selects too much.
    fn rules(&self, is_ipv4: bool) -> Vec<RuleMessage> {
        use RuleAttribute as A;
        let rule = |step: u32, action: RuleAction, attributes: &[A]| {
            let mut rule = RuleMessage::default();
            rule.header.family = family(is_ipv4);
            rule.header.action = action;
            rule.attributes = vec![
                A::Priority(self.priority + step),
                A::Protocol(PROTOCOL.into()),
            ];
            rule.attributes.extend_from_slice(attributes);
            rule
        };
        let skip = || A::Goto(self.priority + 2);
        // This host's own packets come from `lo`, and so does the reverse path of packets for it.
        let own = [A::Iifname(LOOPBACK.to_owned()), skip()];
        let mut rules = vec![
            rule(2, RuleAction::Nop, &[]),
            rule(0, RuleAction::Goto, &own),
        ];
        for ports in other_ports(self.ports) {
            let ports = A::DestinationPortRange(ports);
            let other = [A::IpProtocol(UDP.into()), ports, skip()];
            rules.push(rule(0, RuleAction::Goto, &other));
        }
        let icmp = if is_ipv4 { ICMP } else { ICMPV6 };
        for (protocol, table) in [
            (UDP, TABLE),
            (ESP, TABLE),
            (WESP, TABLE),
            (icmp, ICMP_TABLE),
        ] {
            let received = [A::IpProtocol(protocol.into()), A::Table(table)];
            rules.push(rule(1, RuleAction::ToTable, &received));
        }
        rules
    }
}

impl Drop for Reception {
    fn drop(&mut self) {
        if let Err(error) = self.set([]) {
            tracing::debug!(%error, "cannot remove the routes that receive for gateways");
        }
    }
}

/// The ranges around two ascending ports. A rule can name neither port 0 nor port 65535.
fn other_ports([low, high]: [u16; 2]) -> impl Iterator<Item = RulePortRange> {
    let between = |(below, above): (u16, u16)| RulePortRange {
        start: below.saturating_add(1),
        end: above.saturating_sub(1),
    };
    let ranges = [(0, low), (low, high), (high, u16::MAX)].map(between);
    ranges.into_iter().filter(|range| range.start <= range.end)
}

fn route((table, address): (u32, IpAddr)) -> io::Result<RouteMessage> {
    let mut message = RouteMessage::default();
    message.header.address_family = family(address.is_ipv4());
    message.header.destination_prefix_length = if address.is_ipv4() { 32 } else { 128 };
    message.header.protocol = PROTOCOL.into();
    message.header.scope = RouteScope::Host;
    message.header.kind = RouteType::Local;
    message.attributes = vec![
        RouteAttribute::Table(table),
        RouteAttribute::Destination(address.into()),
        RouteAttribute::Oif(if_nametoindex(LOOPBACK)?),
    ];
    Ok(message)
}

/// Removes a route; a missing route is not an error.
fn remove_route(rtnl: &mut Rtnl, which: (u32, IpAddr)) -> io::Result<()> {
    match rtnl.request(Message::DelRoute(route(which)?), 0) {
        Err(e) if e.raw_os_error() == Some(libc::ESRCH) => Ok(()),
        removed => removed,
    }
}

fn remove_rules(rtnl: &mut Rtnl) -> io::Result<()> {
    let ours = RuleAttribute::Protocol(PROTOCOL.into());
    for is_ipv4 in [true, false] {
        let mut question = RuleMessage::default();
        question.header.family = family(is_ipv4);
        let found = match rtnl.dump(Message::GetRule(question)) {
            Err(e) if is_absent_family(&e) => continue,
            found => found?,
        };
        for answer in found {
            if let Message::NewRule(rule) = answer
                && rule.attributes.contains(&ours)
                && let Err(e) = rtnl.request(Message::DelRule(rule), 0)
                && e.kind() != io::ErrorKind::NotFound
            {
                return Err(e);
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_netns::{Host, privileged, wire};

    const GATEWAYS: [&str; 2] = ["203.0.113.1", "2001:db8:1::1"];

    /// A member, and a router that sends it the gateways' packets.
    fn hosts() -> (Host, Host) {
        let member = Host::new();
        let router = Host::new();
        wire(&member, "wan", &router, "lan");
        member.address("192.0.2.11/24", "wan");
        member.address("2001:db8::11/64", "wan");
        router.address("192.0.2.1/24", "lan");
        router.address("2001:db8::1/64", "lan");
        member.ip("route add default via 192.0.2.1");
        member.ip("route add default via 2001:db8::1");
        member.sysctl("ipv4/conf/all/rp_filter", "1");
        member.sysctl("ipv4/ip_forward", "1");
        router.ip("route add 203.0.113.1 via 192.0.2.11");
        router.ip("route add 2001:db8:1::1 via 2001:db8::11");
        (member, router)
    }

    fn receive(member: &Host) -> Reception {
        member.run(|| {
            let mut reception = Reception::open(&ProtectionConfig::default(), [4500, 500]).unwrap();
            let addresses = GATEWAYS.map(|address| address.parse::<IpAddr>().unwrap());
            reception.set(addresses.map(IpNet::from)).unwrap();
            reception
        })
    }

    #[test]
    fn only_ike_and_esp_that_arrive_are_received() {
        privileged(|| {
            let (member, router) = hosts();
            let _reception = receive(&member);
            let socket = member.udp("[::]:4500");
            let peer = router.udp("[::]:4500");
            for (gateway, from) in GATEWAYS.into_iter().zip(["192.0.2.1", "2001:db8::1"]) {
                for size in [100, 4000] {
                    peer.send_to(&vec![0; size], (gateway, 4500)).unwrap();
                    assert_eq!(socket.recv(&mut [0; 5000]).unwrap(), size);
                }
                let is_local = |packet: &str| {
                    let route = member.ip_output(&format!("route get {gateway} {packet}"));
                    route.starts_with("local")
                };
                let arriving = format!("from {from} iif wan ipproto udp dport");
                assert!(is_local(&format!("{arriving} 500")));
                assert!(!is_local(&format!("{arriving} 53")));
                assert!(!is_local("ipproto udp dport 500"));
            }
            let answer = "route get 192.0.2.11 from 203.0.113.1 iif wan ipproto udp sport 500";
            assert!(member.ip_output(answer).starts_with("local"));
        });
    }

    #[test]
    fn what_is_removed_is_restored_and_nothing_stays() {
        privileged(|| {
            let (member, _router) = hosts();
            let kernel = || {
                let routes = "route show table all proto 185";
                ["-4 rule", "-6 rule", routes].map(|what| member.ip_output(what))
            };
            let before = kernel();
            let mut reception = receive(&member);
            let installed = kernel();
            assert!(installed[1].contains("lookup 504500"));
            assert!(!reception.restore().unwrap());
            for removal in ["-6 rule del priority 183", "route flush table 504500"] {
                member.ip(removal);
                assert!(reception.restore().unwrap());
                assert_eq!(kernel(), installed);
            }
            drop(reception);
            assert_eq!(kernel(), before);

            let _killed = receive(&member);
            member.run(|| Reception::remove_leftovers().unwrap());
            assert_eq!(kernel(), before);
        });
    }
}
