//! The neighbours from which the packets arrive that other members have decrypted.
//!
//! Such a packet has a peer's source address, and nothing in it tells it from a forgery. So it is
//! known by the next hop of the route to a member: the member itself, its end of an overlay, or an
//! inner router. The router of the outer link does not count, since forgeries come from there too.

use crate::{
    hop::HopResolver,
    route_lookup::{ELSEWHERE, RouteLookup},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
};

/// A neighbour that forwards decrypted packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Forwarder {
    /// The index of its link.
    pub(crate) device: u32,
    /// Its link address. An overlay such as IPIP or WireGuard has none.
    pub(crate) mac: Option<[u8; 6]>,
}

/// Finds the forwarders, in the network namespace of the thread that opened it.
pub(crate) struct Forwarders {
    routes: RouteLookup,
    neighbours: HopResolver,
    mark: u32,
    /// By the member's address. An entry outlasts a gap in the kernel's table of neighbours.
    known: BTreeMap<IpAddr, Forwarder>,
}

impl Forwarders {
    /// `mark` is that of outer packets, which the tunnels' routes leave alone.
    pub(crate) fn open(mark: u32) -> io::Result<Self> {
        Ok(Self {
            routes: RouteLookup::open()?,
            neighbours: HopResolver::open(mark)?,
            mark,
            known: BTreeMap::new(),
        })
    }

    /// The forwarders for the members with these addresses. Call it regularly: the first call only
    /// makes the kernel ask for a link address that it lacks.
    pub(crate) fn find(&mut self, members: &BTreeSet<IpAddr>) -> BTreeSet<Forwarder> {
        let former = std::mem::take(&mut self.known);
        let outer = ELSEWHERE.map(|any| self.routes.devices(None, any, self.mark));
        let outer = BTreeSet::from_iter(outer.into_iter().flatten());
        for &member in members {
            let Some(route) = self.routes.route(member, self.mark) else {
                continue;
            };
            let (device, next) = (route.device, route.router.unwrap_or(member));
            let is_inner = !outer.is_empty() && !outer.contains(&device);
            let found = match self.neighbours.resolve(device, next) {
                _ if next != member && !is_inner => None,
                mac @ Some(_) => Some(Forwarder { device, mac }),
                None if self.neighbours.has_link_addresses(device) => {
                    former.get(&member).copied().filter(|f| f.device == device)
                }
                None => is_inner.then_some(Forwarder { device, mac: None }),
            };
            self.known.extend(found.map(|found| (member, found)));
        }
        self.known.values().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_netns::{Host, privileged};

    #[test]
    fn members_and_inner_routers_count_and_the_outer_router_does_not() {
        privileged(|| {
            let host = Host::new();
            for line in [
                "link add outer up type veth peer name inner",
                "link set inner up",
                "tuntap add name overlay mode tun",
                "link set overlay up",
                "address add 192.0.2.2/24 dev outer",
                "address add 10.0.0.2/24 dev inner",
                "route add default via 192.0.2.1",
                "route add 10.1.0.0/16 via 10.0.0.1",
                "route add 10.2.0.0/16 dev overlay",
                "neighbour add 192.0.2.1 dev outer lladdr 02:00:00:00:00:01",
                "neighbour add 192.0.2.3 dev outer lladdr 02:00:00:00:00:02",
                "neighbour add 10.0.0.1 dev inner lladdr 02:00:00:00:00:03",
            ] {
                host.ip(line);
            }
            let mut forwarders = host.run(|| Forwarders::open(0xe6).unwrap());
            let mut ends = |member: &str| {
                let found = forwarders.find(&[member.parse().unwrap()].into());
                Vec::from_iter(found.iter().map(|one| one.mac.map(|mac| mac[5])))
            };
            assert_eq!(ends("198.51.100.3"), []);
            assert_eq!(ends("192.0.2.2"), [], "this host");
            assert_eq!(ends("10.0.0.9"), [], "it does not answer");
            assert_eq!(ends("10.1.0.3"), [Some(3)]);
            assert_eq!(ends("10.2.0.3"), [None]);
            assert_eq!(ends("192.0.2.3"), [Some(2)]);
            host.ip("neighbour del 192.0.2.3 dev outer");
            assert_eq!(ends("192.0.2.3"), [Some(2)]);
        });
    }
}
