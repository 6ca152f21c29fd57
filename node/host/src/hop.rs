//! Next-hop lookup: the interface and neighbour that the kernel would use for a peer.

use crate::{route_lookup, rtnl::Rtnl};
use netlink_packet_core::NLM_F_REPLACE;
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage,
    address::{AddressAttribute, AddressMessage},
    link::{InfoKind, LinkAttribute, LinkInfo, LinkLayerType, LinkMessage},
    neighbour::{
        NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
    },
    route::{RouteAddress, RouteAttribute, RouteType},
};
use std::{collections::HashSet, io, net::IpAddr};

/// An interface.
#[derive(Clone, Copy, Debug)]
pub struct EthernetDevice {
    /// The interface index.
    pub index: u32,
    /// The MTU at the time of the query. Longer packets are still received, at a higher cost.
    pub mtu: u32,
    /// Whether the interface is a bridge.
    pub is_bridge: bool,
}

/// The next hop of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hop {
    /// The interface.
    pub device: u32,
    /// The neighbour's link address.
    pub mac: [u8; 6],
}

/// Resolves next hops by querying the kernel.
pub struct HopResolver {
    rtnl: Rtnl,
    /// The mark of outer packets: routes may depend on it.
    mark: u32,
}

impl HopResolver {
    /// Opens a resolver in the network namespace of the calling thread.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn open(mark: u32) -> io::Result<Self> {
        Ok(Self {
            rtnl: Rtnl::open()?,
            mark,
        })
    }

    /// Returns the next hop from a local address to a peer. `None` if there is no simple route or
    /// the neighbour is unknown; the IP stack must then resolve it as usual.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn hop(&mut self, from: IpAddr, to: IpAddr) -> io::Result<Option<Hop>> {
        let Some((device, neighbour)) = self.route(from, to)? else {
            return Ok(None);
        };
        self.neighbour(device, neighbour)
    }

    /// Looks up an Ethernet interface.
    ///
    /// # Errors
    /// If the kernel returns an error or the interface is not Ethernet.
    pub fn ethernet(&mut self, index: u32) -> io::Result<EthernetDevice> {
        let mut question = LinkMessage::default();
        question.header.index = index;
        let Some(RouteNetlinkMessage::NewLink(link)) =
            self.rtnl.get(RouteNetlinkMessage::GetLink(question))?
        else {
            return Err(io::ErrorKind::NotFound.into());
        };
        if link.header.link_layer_type != LinkLayerType::Ether {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "the interface is not an Ethernet device",
            ));
        }
        let mtu = link.attributes.iter().find_map(|a| match a {
            LinkAttribute::Mtu(mtu) => Some(*mtu),
            _ => None,
        });
        let is_bridge = link.attributes.iter().any(|a| match a {
            LinkAttribute::LinkInfo(all) => all.contains(&LinkInfo::Kind(InfoKind::Bridge)),
            _ => false,
        });
        Ok(EthernetDevice {
            index,
            mtu: mtu.ok_or(io::ErrorKind::InvalidData)?,
            is_bridge,
        })
    }

    /// All addresses of this host.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn locals(&mut self) -> io::Result<HashSet<IpAddr>> {
        let all = RouteNetlinkMessage::GetAddress(AddressMessage::default());
        let mut found = HashSet::new();
        for answer in self.rtnl.dump(all)? {
            let RouteNetlinkMessage::NewAddress(message) = answer else {
                continue;
            };
            // On a point-to-point link, the non-local attribute is the remote end's address.
            let of = |own: bool| {
                message.attributes.iter().find_map(|a| match a {
                    AddressAttribute::Local(a) if own => Some(*a),
                    AddressAttribute::Address(a) if !own => Some(*a),
                    _ => None,
                })
            };
            found.extend(of(true).or_else(|| of(false)));
        }
        Ok(found)
    }

    /// Returns the route's interface and next-hop address.
    fn route(&mut self, from: IpAddr, to: IpAddr) -> io::Result<Option<(u32, IpAddr)>> {
        let question = route_lookup::route_query(Some(from), to, self.mark);
        let Some(RouteNetlinkMessage::NewRoute(route)) = self.rtnl.get(question)? else {
            return Ok(None);
        };
        if route.header.kind != RouteType::Unicast {
            return Ok(None);
        }
        let (mut device, mut neighbour) = (None, to);
        for attribute in &route.attributes {
            match attribute {
                RouteAttribute::Oif(index) => device = Some(*index),
                RouteAttribute::Gateway(RouteAddress::Inet(a)) => neighbour = (*a).into(),
                RouteAttribute::Gateway(RouteAddress::Inet6(a)) => neighbour = (*a).into(),
                // The route encapsulates the packet, or its next hop is of another family.
                RouteAttribute::Encap(_) | RouteAttribute::Via(_) => return Ok(None),
                _ => {}
            }
        }
        Ok(device.map(|device| (device, neighbour)))
    }

    fn neighbour(&mut self, device: u32, address: IpAddr) -> io::Result<Option<Hop>> {
        let question = || {
            let mut message = NeighbourMessage::default();
            message.header.family = family(address);
            message.header.ifindex = device;
            message.attributes = vec![NeighbourAttribute::Destination(match address {
                IpAddr::V4(a) => NeighbourAddress::Inet(a),
                IpAddr::V6(a) => NeighbourAddress::Inet6(a),
            })];
            message
        };
        let answer = match self.rtnl.get(RouteNetlinkMessage::GetNeighbour(question())) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other?,
        };
        let Some(RouteNetlinkMessage::NewNeighbour(found)) = answer else {
            return Ok(None);
        };
        let valid = [
            NeighbourState::Reachable,
            NeighbourState::Permanent,
            NeighbourState::Noarp,
            NeighbourState::Delay,
            NeighbourState::Probe,
            NeighbourState::Stale,
        ];
        if !valid.contains(&found.header.state) {
            return Ok(None);
        }
        if found.header.state == NeighbourState::Stale {
            // Mark the entry as used, so that the kernel probes the neighbour. Nothing else would.
            let mut used = question();
            used.header.flags = NeighbourFlags::Use;
            let used = RouteNetlinkMessage::NewNeighbour(used);
            if let Err(error) = self.rtnl.request(used, NLM_F_REPLACE) {
                tracing::debug!(%address, %error, "cannot trigger a neighbour probe");
            }
        }
        let mac = found.attributes.iter().find_map(|a| match a {
            NeighbourAttribute::LinkLayerAddress(mac) => <[u8; 6]>::try_from(&mac[..]).ok(),
            _ => None,
        });
        Ok(mac.map(|mac| Hop { device, mac }))
    }
}

fn family(address: IpAddr) -> AddressFamily {
    match address {
        IpAddr::V4(_) => AddressFamily::Inet,
        IpAddr::V6(_) => AddressFamily::Inet6,
    }
}
