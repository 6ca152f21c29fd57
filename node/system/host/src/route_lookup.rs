//! Route lookups in the kernel.

use crate::{netlink::ip, rtnl::Rtnl};
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage,
    route::{RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteType, RouteVia},
};
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// For each family, an address that only a default route leads to (RFC 7600 §4.8, RFC 6666).
pub(crate) const ELSEWHERE: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 0, 0, 8)),
    IpAddr::V6(Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 0)),
];

/// The route to another host.
#[derive(Clone, Copy, Default)]
pub(crate) struct Route {
    pub(crate) device: u32,
    pub(crate) router: Option<IpAddr>,
    /// The source of this host's own packets.
    pub(crate) source: Option<IpAddr>,
}

/// Looks up routes in the network namespace of the thread that opened it.
pub struct RouteLookup(Rtnl);

impl RouteLookup {
    /// Opens the netlink socket.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn open() -> io::Result<Self> {
        Rtnl::open().map(Self)
    }

    /// Returns the output device for unmarked packets to an address, if there is a route; loopback
    /// for a local address. `from` is an optional local source address.
    pub fn device(&mut self, from: Option<IpAddr>, to: IpAddr) -> Option<String> {
        self.marked_device(from, to, 0)
    }

    /// The same for packets with a mark.
    pub(crate) fn marked_device(
        &mut self,
        from: Option<IpAddr>,
        to: IpAddr,
        mark: u32,
    ) -> Option<String> {
        let answer = self.0.get(route_query(from, to, mark)).ok()??;
        let RouteNetlinkMessage::NewRoute(route) = answer else {
            return None;
        };
        if !matches!(route.header.kind, RouteType::Unicast | RouteType::Local) {
            return None;
        }
        let device = route.attributes.iter().find_map(|a| match a {
            RouteAttribute::Oif(index) => Some(*index),
            _ => None,
        });
        let name = nix::net::if_::if_indextoname(device?).ok()?;
        name.into_string().ok()
    }

    /// Whether unmarked packets to an address may use this device. With multipath routes, the
    /// kernel picks one path per flow.
    pub fn may_take(&mut self, device: &str, from: Option<IpAddr>, to: IpAddr) -> bool {
        let wanted = nix::net::if_::if_nametoindex(device);
        wanted.is_ok_and(|wanted| self.devices(from, to, 0).contains(&wanted))
    }

    /// The indices of all devices that packets with a mark may take to an address.
    pub(crate) fn devices(&mut self, from: Option<IpAddr>, to: IpAddr, mark: u32) -> Vec<u32> {
        let mut question = route_query(from, to, mark);
        if let RouteNetlinkMessage::GetRoute(route) = &mut question {
            // Request the whole route, not only the chosen next hop.
            route.header.flags |= RouteFlags::FibMatch;
        }
        let Ok(Some(RouteNetlinkMessage::NewRoute(route))) = self.0.get(question) else {
            return Vec::new();
        };
        let devices = route.attributes.iter().flat_map(|a| match a {
            RouteAttribute::Oif(index) => vec![*index],
            RouteAttribute::MultiPath(hops) => hops.iter().map(|h| h.interface_index).collect(),
            _ => Vec::new(),
        });
        devices.collect()
    }

    /// The route of packets with a mark to an address, unless that is this host's.
    pub(crate) fn route(&mut self, to: IpAddr, mark: u32) -> Option<Route> {
        let answer = self.0.get(route_query(None, to, mark)).ok()??;
        let RouteNetlinkMessage::NewRoute(answer) = answer else {
            return None;
        };
        let mut route = Route::default();
        for attribute in &answer.attributes {
            match attribute {
                RouteAttribute::Oif(index) => route.device = *index,
                RouteAttribute::Gateway(address) => route.router = ip(address),
                RouteAttribute::Via(RouteVia::Inet6(address)) => {
                    route.router = Some((*address).into())
                }
                RouteAttribute::PrefSource(address) => route.source = ip(address),
                _ => {}
            }
        }
        (answer.header.kind == RouteType::Unicast).then_some(route)
    }
}

/// Builds the route query for a packet with this mark.
pub(crate) fn route_query(from: Option<IpAddr>, to: IpAddr, mark: u32) -> RouteNetlinkMessage {
    let mut question = RouteMessage::default();
    let (family, bits) = match to {
        IpAddr::V4(_) => (AddressFamily::Inet, 32),
        IpAddr::V6(_) => (AddressFamily::Inet6, 128),
    };
    question.header.address_family = family;
    question.header.destination_prefix_length = bits;
    question.attributes = vec![
        RouteAttribute::Destination(address(to)),
        RouteAttribute::Mark(mark),
    ];
    if let Some(from) = from {
        question.header.source_prefix_length = bits;
        question
            .attributes
            .push(RouteAttribute::Source(address(from)));
    }
    RouteNetlinkMessage::GetRoute(question)
}

fn address(address: IpAddr) -> RouteAddress {
    match address {
        IpAddr::V4(a) => RouteAddress::Inet(a),
        IpAddr::V6(a) => RouteAddress::Inet6(a),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_netns::in_namespace;
    use std::process::Command;

    #[test]
    fn the_kernel_says_which_way_packets_take() {
        in_namespace(|| {
            let ip = |arguments: &str| {
                let done = Command::new("ip").args(arguments.split(' ')).status();
                assert!(done.unwrap().success(), "{arguments}");
            };
            for arguments in [
                "link set lo up",
                "link add way0 type veth peer name way1",
                "link set way0 up",
                "link set way1 up",
                "addr add 192.0.2.1/24 dev way0",
                "route add blackhole 198.51.100.0/24",
                "route add 198.51.100.8 dev way0 table 77",
                "rule add from 192.0.2.1 lookup 77 priority 9",
            ] {
                ip(arguments);
            }
            let mut ways = RouteLookup::open().unwrap();
            let own: IpAddr = "192.0.2.1".parse().unwrap();
            let mut way = |from, to: &str| ways.device(from, to.parse().unwrap());
            assert_eq!(way(None, "192.0.2.9").as_deref(), Some("way0"));
            assert_eq!(way(None, "192.0.2.1").as_deref(), Some("lo"));
            assert_eq!(way(None, "198.51.100.8"), None, "it is closed");
            assert_eq!(way(Some(own), "198.51.100.8").as_deref(), Some("way0"));
            assert_eq!(way(None, "203.0.113.1"), None, "there is no route");
            assert_eq!(way(None, "2001:db8::1"), None);
            let mut may_take = |device, to: &str| ways.may_take(device, None, to.parse().unwrap());
            assert!(may_take("way0", "192.0.2.9") && !may_take("way1", "192.0.2.9"));
            let several = "route add 203.0.113.0/24 nexthop dev way0 nexthop dev way1";
            // Not every kernel supports multipath.
            let made = Command::new("ip").args(several.split(' ')).status();
            if made.unwrap().success() {
                assert!(may_take("way0", "203.0.113.1") && may_take("way1", "203.0.113.1"));
            }
        });
    }
}
