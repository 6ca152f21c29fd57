//! Next-hop lookup: the interface and neighbour that the kernel would use for a packet.

use crate::{netlink::ROUTE_PROTOCOL, route_lookup, rtnl::Rtnl};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE, NetlinkMessage, NetlinkPayload};
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage,
    address::{AddressAttribute, AddressMessage},
    link::{InfoKind, LinkAttribute, LinkInfo, LinkLayerType, LinkMessage},
    neighbour::{
        NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
    },
    route::{RouteAddress, RouteAttribute, RouteMetric, RouteType},
};
use std::{
    collections::{HashMap, HashSet},
    io,
    net::IpAddr,
};

evergate_catalog::limits! {
    /// Neighbours whose changes the fast path follows at once. Beyond that the list starts anew,
    /// and a change shows when a next hop expires.
    const MAX_NEIGHBOURS: usize = 1 << 16;
}

/// Layout of netlink messages: header length, and offsets of a route's protocol and a link's index.
const HEADER: usize = 16;
const PROTOCOL: usize = HEADER + 5;
const DEVICE: usize = HEADER + 4;

/// An Ethernet interface.
#[derive(Clone, Copy, Debug)]
pub struct EthernetDevice {
    /// The interface index.
    pub index: u32,
    /// The MTU.
    pub mtu: u32,
    /// The link address.
    pub mac: [u8; 6],
    /// Whether its own driver receives its packets, unlike a bond, a bridge or a VLAN.
    pub receives_itself: bool,
    /// Whether it has VLAN interfaces.
    pub has_vlans: bool,
}

/// What the kernel's notifications have changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HopChanges {
    /// A next hop that was looked up may be another now.
    pub hops: bool,
    /// Interfaces have changed.
    pub links: bool,
    /// This host's addresses have changed.
    pub addresses: bool,
    /// The interfaces that have left the network namespace, even if they have returned.
    pub removed: Vec<u32>,
}

impl HopChanges {
    /// Anything may have changed.
    pub fn all() -> Self {
        Self {
            hops: true,
            links: true,
            addresses: true,
            removed: Vec::new(),
        }
    }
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
    /// The neighbours that were looked up, and their link addresses then.
    neighbours: HashMap<(u32, IpAddr), Option<[u8; 6]>>,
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
            neighbours: HashMap::new(),
        })
    }

    /// Returns the next hop from a local address to a peer. `None` if there is no simple route or
    /// the neighbour is unknown; the IP stack must then resolve it as usual.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn hop(&mut self, from: IpAddr, to: IpAddr) -> io::Result<Option<Hop>> {
        self.follow(
            route_lookup::route_query(Some(from), to, self.mark),
            to,
            true,
        )
    }

    /// Like [`Self::hop`], for an unmarked packet that has arrived on `device` to be forwarded. A
    /// route with an MTU of its own is not simple.
    ///
    /// # Errors
    /// If the kernel returns an error, as it does for a packet that it would drop.
    pub fn forwarding_hop(
        &mut self,
        device: u32,
        from: IpAddr,
        to: IpAddr,
    ) -> io::Result<Option<Hop>> {
        let mut question = route_lookup::route_query(Some(from), to, 0);
        if let RouteNetlinkMessage::GetRoute(route) = &mut question {
            route.attributes.push(RouteAttribute::Iif(device));
        }
        self.follow(question, to, false)
    }

    /// Lists the Ethernet interfaces by name.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn ethernet_devices(&mut self) -> io::Result<HashMap<String, EthernetDevice>> {
        let question = RouteNetlinkMessage::GetLink(LinkMessage::default());
        let mut found = HashMap::new();
        let mut controllers = Vec::new();
        let mut trunks = Vec::new();
        for answer in self.rtnl.dump(question)? {
            let RouteNetlinkMessage::NewLink(link) = answer else {
                continue;
            };
            let mut name = None;
            let mut mtu = 0;
            let mut mac = None;
            let mut kind = None;
            let mut parent = None;
            let mut is_parent_here = true;
            for attribute in link.attributes {
                match attribute {
                    LinkAttribute::IfName(text) => name = Some(text),
                    LinkAttribute::Mtu(bytes) => mtu = bytes,
                    LinkAttribute::Address(bytes) => mac = <[u8; 6]>::try_from(bytes).ok(),
                    LinkAttribute::Controller(index) => controllers.push(index),
                    LinkAttribute::Link(index) => parent = Some(index),
                    LinkAttribute::LinkNetNsId(_) => is_parent_here = false,
                    LinkAttribute::LinkInfo(all) => {
                        kind = all.into_iter().find_map(|info| match info {
                            LinkInfo::Kind(kind) => Some(kind),
                            _ => None,
                        });
                    }
                    _ => {}
                }
            }
            trunks.extend(parent.filter(|_| is_parent_here && kind == Some(InfoKind::Vlan)));
            let is_ethernet = link.header.link_layer_type == LinkLayerType::Ether;
            if let (Some(name), Some(mac), true) = (name, mac, is_ethernet) {
                let device = EthernetDevice {
                    index: link.header.index,
                    mtu,
                    mac,
                    receives_itself: matches!(kind, None | Some(InfoKind::Veth)),
                    has_vlans: false,
                };
                found.insert(name, device);
            }
        }
        for device in found.values_mut() {
            device.receives_itself &= !controllers.contains(&device.index);
            device.has_vlans = trunks.contains(&device.index);
        }
        Ok(found)
    }

    /// Adds what a datagram of rtnetlink's notifications says to `changes`. The routes of protected
    /// prefixes do not count, nor do neighbours that were never looked up or only change their
    /// state: both change all the time where there are many peers.
    pub fn hear(&self, datagram: &[u8], changes: &mut HopChanges) {
        let mut rest = datagram;
        while let Some(&[a, b, c, d, e, f]) = rest.first_chunk::<6>() {
            let len = (u32::from_ne_bytes([a, b, c, d]) as usize).max(HEADER);
            let Some(message) = rest.get(..len) else {
                return;
            };
            match u16::from_ne_bytes([e, f]) {
                libc::RTM_NEWNEIGH | libc::RTM_DELNEIGH => changes.hops |= self.has_moved(message),
                libc::RTM_NEWADDR | libc::RTM_DELADDR => changes.addresses = true,
                libc::RTM_NEWROUTE | libc::RTM_DELROUTE => {
                    changes.hops |= message.get(PROTOCOL) != Some(&ROUTE_PROTOCOL);
                }
                kind @ (libc::RTM_NEWLINK | libc::RTM_DELLINK) => {
                    (changes.hops, changes.links) = (true, true);
                    // With a family, the interface has only left a bridge.
                    if kind == libc::RTM_DELLINK && message.get(HEADER) == Some(&0) {
                        let index = message.get(DEVICE..).and_then(<[u8]>::first_chunk::<4>);
                        changes
                            .removed
                            .extend(index.copied().map(u32::from_ne_bytes));
                    }
                }
                _ => changes.hops = true,
            }
            rest = rest.get(len.next_multiple_of(4)..).unwrap_or(&[]);
        }
    }

    /// Whether a notification contradicts the last lookup of its neighbour.
    fn has_moved(&self, message: &[u8]) -> bool {
        let parsed = NetlinkMessage::<RouteNetlinkMessage>::deserialize(message);
        let (mac, entry) = match parsed.map(|message| message.payload) {
            Ok(NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewNeighbour(entry))) => {
                (link_address(&entry), entry)
            }
            Ok(NetlinkPayload::InnerMessage(RouteNetlinkMessage::DelNeighbour(entry))) => {
                (None, entry)
            }
            _ => return false,
        };
        let address = entry.attributes.iter().find_map(|a| match a {
            NeighbourAttribute::Destination(NeighbourAddress::Inet(a)) => Some(IpAddr::V4(*a)),
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(a)) => Some(IpAddr::V6(*a)),
            _ => None,
        });
        let known = address.and_then(|a| self.neighbours.get(&(entry.header.ifindex, a)));
        known.is_some_and(|known| *known != mac)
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

    /// Asks for the route to `to`, and then for its neighbour.
    fn follow(
        &mut self,
        question: RouteNetlinkMessage,
        to: IpAddr,
        allows_mtu: bool,
    ) -> io::Result<Option<Hop>> {
        let Some(RouteNetlinkMessage::NewRoute(route)) = self.rtnl.get(question)? else {
            return Ok(None);
        };
        if route.header.kind != RouteType::Unicast {
            return Ok(None);
        }
        let mut device = None;
        let mut neighbour = to;
        for attribute in &route.attributes {
            match attribute {
                RouteAttribute::Oif(index) => device = Some(*index),
                RouteAttribute::Gateway(RouteAddress::Inet(a)) => neighbour = (*a).into(),
                RouteAttribute::Gateway(RouteAddress::Inet6(a)) => neighbour = (*a).into(),
                // The route encapsulates the packet, or its next hop is of another family.
                RouteAttribute::Encap(_) | RouteAttribute::Via(_) => return Ok(None),
                RouteAttribute::Metrics(all) if !allows_mtu && all.iter().any(is_mtu) => {
                    return Ok(None);
                }
                _ => {}
            }
        }
        let Some(device) = device else {
            return Ok(None);
        };
        let mac = self.neighbour(device, neighbour)?;
        if self.neighbours.len() >= MAX_NEIGHBOURS {
            self.neighbours.clear();
        }
        self.neighbours.insert((device, neighbour), mac);
        Ok(mac.map(|mac| Hop { device, mac }))
    }

    /// The link address of a neighbour. If the kernel lacks it, it is made to ask.
    pub(crate) fn resolve(&mut self, device: u32, address: IpAddr) -> Option<[u8; 6]> {
        let mac = self.neighbour(device, address).ok()?;
        if mac.is_none() {
            self.probe(device, address, NLM_F_CREATE);
        }
        mac
    }

    /// Whether the frames of a link have addresses. If that is unknown, they are taken to.
    pub(crate) fn has_link_addresses(&mut self, device: u32) -> bool {
        let mut question = LinkMessage::default();
        question.header.index = device;
        let answer = self.rtnl.get(RouteNetlinkMessage::GetLink(question));
        let Ok(Some(RouteNetlinkMessage::NewLink(link))) = answer else {
            return true;
        };
        link.header.link_layer_type == LinkLayerType::Ether
    }

    fn neighbour(&mut self, device: u32, address: IpAddr) -> io::Result<Option<[u8; 6]>> {
        let question = RouteNetlinkMessage::GetNeighbour(neighbour_message(device, address));
        let answer = match self.rtnl.get(question) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other?,
        };
        let Some(RouteNetlinkMessage::NewNeighbour(found)) = answer else {
            return Ok(None);
        };
        if found.header.state == NeighbourState::Stale {
            self.probe(device, address, NLM_F_REPLACE);
        }
        Ok(link_address(&found))
    }

    /// Marks an entry as used, so that the kernel probes the neighbour. Nothing else would.
    fn probe(&mut self, device: u32, address: IpAddr, flags: u16) {
        let mut used = neighbour_message(device, address);
        used.header.flags = NeighbourFlags::Use;
        let used = RouteNetlinkMessage::NewNeighbour(used);
        if let Err(error) = self.rtnl.request(used, flags) {
            tracing::debug!(%address, %error, "cannot trigger a neighbour probe");
        }
    }
}

fn neighbour_message(device: u32, address: IpAddr) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = family(address);
    message.header.ifindex = device;
    message.attributes = vec![NeighbourAttribute::Destination(match address {
        IpAddr::V4(a) => NeighbourAddress::Inet(a),
        IpAddr::V6(a) => NeighbourAddress::Inet6(a),
    })];
    message
}

/// A neighbour's link address, if the kernel would send to it.
fn link_address(entry: &NeighbourMessage) -> Option<[u8; 6]> {
    let valid = [
        NeighbourState::Reachable,
        NeighbourState::Permanent,
        NeighbourState::Noarp,
        NeighbourState::Delay,
        NeighbourState::Probe,
        NeighbourState::Stale,
    ];
    let mac = entry.attributes.iter().find_map(|a| match a {
        NeighbourAttribute::LinkLayerAddress(mac) => <[u8; 6]>::try_from(&mac[..]).ok(),
        _ => None,
    });
    mac.filter(|_| valid.contains(&entry.header.state))
}

fn is_mtu(metric: &RouteMetric) -> bool {
    matches!(metric, RouteMetric::Mtu(_))
}

fn family(address: IpAddr) -> AddressFamily {
    match address {
        IpAddr::V4(_) => AddressFamily::Inet,
        IpAddr::V6(_) => AddressFamily::Inet6,
    }
}
