//! The host's routes as a routing daemon changes them, and our copies of routes that the daemon of
//! another host has learnt.
//!
//! Copies outlive the process, and go with their device.

use crate::{
    interfaces,
    netlink::{family, ip},
    rtnl::{self, Rtnl},
};
use ipnet::IpNet;
use netlink_packet_core::{
    NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage as Message,
    route::{RouteAddress, RouteAttribute, RouteMessage, RouteNextHop, RouteProtocol, RouteType},
};
use netlink_sys::{Socket, protocols::NETLINK_ROUTE};
use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv6Addr},
    os::fd::{AsFd, BorrowedFd},
};

/// The protocol number of copies.
const PROTOCOL: u8 = 184;

/// The usual metric of a copy: behind the routes of BIRD (32) and FRR (20), and before the
/// blackholes of interfaces. FRR takes the top byte of a foreign route's metric as its
/// administrative distance, and would not install its own route beside one of a lower distance.
pub const COPY_METRIC: u32 = 3_900_000_000;

/// Multicast groups of rtnetlink: links, IPv4 addresses, and the routes of both families. IPv4
/// routes go without notification when their link or its last address does.
const GROUPS: [u32; 4] = [1, 5, 7, 11];

/// Maximum number of notifications read per call.
const AT_ONCE: usize = 1024;

/// IPv6 accepts several next hops only with a router each. A tunnel interface ignores the router.
const ANY_ROUTER: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);

/// A routing table, and a network in it.
pub type Destination = (u32, IpNet);

/// Who made a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The kernel for an address, or a member for the `routes` and `blackholes` of an interface.
    Configured,
    /// [`RoutingTables::add_copy`].
    Copied,
    /// Another program, usually a routing daemon.
    Learnt,
}

/// A route in the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableRoute {
    /// Its table and network.
    pub to: Destination,
    /// Of the routes to one destination, the one with the lowest metric is used.
    pub metric: u32,
    /// The indices of the devices that it leads into, each with its weight less one.
    pub hops: BTreeMap<u32, u8>,
    /// Who made it.
    pub origin: Origin,
}

/// Reads all routing tables, hears of their changes, and writes copies.
pub struct RoutingTables {
    rtnl: Rtnl,
    notifications: Socket,
}

impl RoutingTables {
    /// Opens the sockets in the network namespace of the calling thread.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn open() -> io::Result<Self> {
        Ok(Self {
            rtnl: Rtnl::open()?,
            notifications: rtnl::listen(NETLINK_ROUTE, &GROUPS)?,
        })
    }

    /// The descriptor that is readable while [`Self::have_changed`] has something to read.
    pub fn notifications(&self) -> BorrowedFd<'_> {
        self.notifications.as_fd()
    }

    /// Reads notifications, and returns whether others may have changed a route that `matters`.
    pub fn have_changed(&self, matters: impl Fn(&TableRoute) -> bool) -> bool {
        let own_port = self.rtnl.port();
        let counts = |datagram: &[u8]| match NetlinkMessage::<Message>::deserialize(datagram) {
            Ok(message) if message.header.port_number == own_port => false,
            Ok(message) => match &message.payload {
                NetlinkPayload::InnerMessage(Message::NewRoute(r) | Message::DelRoute(r)) => {
                    parse(r).is_some_and(|route| matters(&route))
                }
                _ => true,
            },
            Err(_) => true,
        };
        let mut changed = false;
        for _ in 0..AT_ONCE {
            match self.notifications.recv_from_full() {
                Ok((datagram, _)) => changed = changed || counts(&datagram),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                // The socket overflowed.
                Err(_) => changed = true,
            }
        }
        changed
    }

    /// Passes every route to `each`.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn each(&mut self, mut each: impl FnMut(TableRoute)) -> io::Result<()> {
        self.rtnl.each_route(None, |message| {
            if let Some(route) = parse(message) {
                each(route);
            }
        })
    }

    /// Adds a copy. With `replace`, it takes the place of the copy with its destination and metric.
    ///
    /// # Errors
    /// If a device is down, or another route has that destination and metric.
    pub fn add_copy(
        &mut self,
        to: Destination,
        metric: u32,
        hops: &BTreeMap<u32, u8>,
        replace: bool,
    ) -> io::Result<()> {
        let next_hop = |(device, weight): (&u32, &u8)| {
            let mut hop = RouteNextHop::default();
            (hop.interface_index, hop.hops) = (*device, *weight);
            if to.1.addr().is_ipv6() {
                let router = RouteAddress::Inet6(ANY_ROUTER);
                hop.attributes.push(RouteAttribute::Gateway(router));
            }
            hop
        };
        let mut message = copy_message(to, metric);
        message.attributes.push(match hops.keys().next() {
            Some(only) if hops.len() == 1 => RouteAttribute::Oif(*only),
            _ => RouteAttribute::MultiPath(hops.iter().map(next_hop).collect()),
        });
        let flags = NLM_F_CREATE | if replace { NLM_F_REPLACE } else { NLM_F_EXCL };
        self.rtnl.request(Message::NewRoute(message), flags)
    }

    /// Removes a copy; a missing copy is not an error.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn remove_copy(&mut self, to: Destination, metric: u32) -> io::Result<()> {
        let request = Message::DelRoute(copy_message(to, metric));
        match self.rtnl.request(request, 0) {
            Err(e) if e.raw_os_error() == Some(libc::ESRCH) => Ok(()),
            removed => removed,
        }
    }
}

fn copy_message((table, prefix): Destination, metric: u32) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = family(prefix.addr().is_ipv4());
    message.header.destination_prefix_length = prefix.prefix_len();
    message.header.protocol = PROTOCOL.into();
    message.header.kind = RouteType::Unicast;
    message.attributes = vec![
        RouteAttribute::Table(table),
        RouteAttribute::Destination(prefix.network().into()),
        RouteAttribute::Priority(metric),
    ];
    message
}

/// Parses a route, unless it also depends on a packet's source or TOS.
pub(crate) fn parse(message: &RouteMessage) -> Option<TableRoute> {
    let header = &message.header;
    if header.source_prefix_length != 0 || header.tos != 0 {
        return None;
    }
    let mut address = match header.address_family {
        AddressFamily::Inet => IpAddr::from([0; 4]),
        _ => IpAddr::from([0; 16]),
    };
    let mut table = u32::from(header.table);
    let mut metric = 0;
    let mut hops = BTreeMap::new();
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Table(number) => table = *number,
            RouteAttribute::Priority(number) => metric = *number,
            RouteAttribute::Destination(a) => address = ip(a)?,
            // In IPv6 a blackhole is on the loopback device.
            _ if header.kind != RouteType::Unicast => {}
            RouteAttribute::Oif(device) => hops.extend([(*device, 0)]),
            RouteAttribute::MultiPath(all) => {
                hops.extend(all.iter().map(|hop| (hop.interface_index, hop.hops)));
            }
            _ => {}
        }
    }
    let origin = match u8::from(header.protocol) {
        PROTOCOL => Origin::Copied,
        interfaces::PROTOCOL => Origin::Configured,
        _ if header.protocol == RouteProtocol::Kernel => Origin::Configured,
        _ => Origin::Learnt,
    };
    let prefix = IpNet::new(address, header.destination_prefix_length).ok()?;
    Some(TableRoute {
        to: (table, prefix),
        metric,
        hops,
        origin,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_netns::{Host, privileged};
    use nix::net::if_::if_nametoindex;

    fn copies(tables: &mut RoutingTables) -> Vec<(Destination, BTreeMap<u32, u8>)> {
        let mut all = Vec::new();
        tables.each(|route| all.push(route)).unwrap();
        all.retain(|route| route.origin == Origin::Copied);
        all.into_iter().map(|r| (r.to, r.hops)).collect()
    }

    #[test]
    fn copies_over_one_device_and_two_are_read_as_they_were_written() {
        privileged(|| {
            let host = Host::new();
            host.ip("link add one up type veth peer name two");
            host.ip("link set two up");
            let index = |name: &'static str| host.run(move || if_nametoindex(name).unwrap());
            let single = BTreeMap::from([(index("one"), 0)]);
            let both = BTreeMap::from([(index("one"), 0), (index("two"), 2)]);
            let mut tables = host.run(|| RoutingTables::open().unwrap());
            for network in ["0.0.0.0/0", "10.7.0.0/16", "::/0", "fd07::/64"] {
                let to: Destination = (1000, network.parse().unwrap());
                for (hops, replace) in [(&single, false), (&both, true), (&single, true)] {
                    tables.add_copy(to, COPY_METRIC, hops, replace).unwrap();
                    assert_eq!(copies(&mut tables), [(to, hops.clone())]);
                }
                tables.remove_copy(to, COPY_METRIC).unwrap();
                tables.remove_copy(to, COPY_METRIC).unwrap();
                assert!(copies(&mut tables).is_empty());
            }
            host.ip("route add 10.8.0.0/16 dev one proto bird");
            assert!(tables.have_changed(|route| route.origin == Origin::Learnt));
        });
    }
}
