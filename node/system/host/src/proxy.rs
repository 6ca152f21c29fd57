//! Proxy ARP (RFC 1027) and proxy neighbour discovery (RFC 4861 §7.2.8) for peers' addresses.
//!
//! The process answers, not the kernel, so a killed member stops answering at once and no other
//! program can flush anything. For a member that is suspended just before it sends, each packet is
//! tied to an address of its virtual gateway, which the [`DeadMan`](crate::DeadMan) guards: as the
//! source of an advertisement, and as the mark of an ARP packet.

mod groups;
#[cfg(test)]
mod tests;

pub use groups::SolicitedGroups;

use crate::{
    HostError,
    addresses::announce::{
        ALL_NODES, ALL_NODES_MAC, BROADCAST, ETHERTYPE_ARP, ETHERTYPE_IPV6, Operation,
        advertisement_for, arp, gratuitous_arp,
    },
    addresses::conflict::matching,
    host_links, refused, sys,
};
use ipnet::IpNet;
use nix::{
    net::if_::{InterfaceFlags, if_nametoindex},
    sys::socket::{LinkAddr, recvfrom},
};
use socket2::{Domain, SockFilter, Socket, Type};
use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::fd::{AsFd, AsRawFd, BorrowedFd},
};

/// The start of an ARP request for IPv4 on Ethernet.
const ARP_REQUEST: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];
const ICMPV6: u8 = 58;
const SOLICITATION: u8 = 135;
/// The flag of an advertisement that answers a solicitation.
const SOLICITED: u8 = 0x40;

/// An address of this host on an Ethernet link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attachment {
    /// The address, with the length of the link's prefix.
    pub address: IpNet,
    /// The index of the interface.
    pub device: u32,
    mac: [u8; 6],
}

/// The addresses of this host on links that resolve addresses.
pub fn attachments() -> Vec<Attachment> {
    let silent = InterfaceFlags::IFF_NOARP | InterfaceFlags::IFF_LOOPBACK;
    let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let macs: BTreeMap<String, [u8; 6]> = interfaces
        .filter(|interface| !interface.flags.intersects(silent))
        .filter_map(|i| Some((i.interface_name, i.address?.as_link_addr()?.addr()?)))
        .collect();
    let mut all = Vec::new();
    for link in host_links() {
        if let (Some(&mac), Ok(device)) = (macs.get(&link.name), if_nametoindex(&*link.name)) {
            let attach = |address| Attachment {
                address,
                device,
                mac,
            };
            all.extend(link.addresses.into_iter().map(attach));
        }
    }
    all
}

/// A neighbour's query for the link-layer address of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NeighbourQuery {
    /// The address that is asked for.
    pub target: IpAddr,
    /// The index of the interface on which the query arrived.
    pub device: u32,
    asker: IpAddr,
    asker_mac: [u8; 6],
}

/// A non-blocking packet socket for the queries of one address family, on all interfaces.
#[derive(Debug)]
pub struct NeighbourProxy {
    socket: Socket,
    ethertype: u16,
}

impl NeighbourProxy {
    /// Opens the socket for IPv4, or else for IPv6.
    ///
    /// # Errors
    /// If the process lacks `CAP_NET_RAW`.
    pub fn open(v4: bool) -> Result<Self, HostError> {
        let ethertype = if v4 { ETHERTYPE_ARP } else { ETHERTYPE_IPV6 };
        let open = || {
            let socket = Socket::new(Domain::PACKET, Type::DGRAM, None)?;
            socket.set_nonblocking(true)?;
            if !v4 {
                socket.attach_filter(&only_solicitations())?;
            }
            socket.bind(&sys::link_address(ethertype, 0, [0; 6])?)?;
            Ok(Self { socket, ethertype })
        };
        open().map_err(|e| refused("open packet socket", e))
    }

    /// Reads one packet. Returns `None` if the packet is not a query that this host could answer.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] if there is no packet.
    pub fn receive(&self) -> io::Result<Option<NeighbourQuery>> {
        let mut packet = [0; 64];
        let (len, from) = recvfrom::<LinkAddr>(self.socket.as_raw_fd(), &mut packet)?;
        let parse = |from: LinkAddr| {
            let (asker, target) = match self.ethertype {
                ETHERTYPE_ARP => arp_request(packet.get(..len)?)?,
                _ => solicitation(packet.get(..len)?)?,
            };
            Some(NeighbourQuery {
                target,
                device: from.ifindex().try_into().ok()?,
                asker,
                asker_mac: from.addr()?,
            })
        };
        let for_us = from.filter(|from| from.pkttype() != libc::PACKET_OTHERHOST);
        Ok(for_us.and_then(parse))
    }

    /// Replies that the target of a query is reached through this attachment.
    ///
    /// # Errors
    /// If the interface is gone or down, or the dead-man switch blocks the packet.
    pub fn answer(&self, query: &NeighbourQuery, via: &Attachment) -> io::Result<()> {
        let packet = match (query.target, query.asker, via.address.addr()) {
            (IpAddr::V4(target), IpAddr::V4(asker), _) => arp(
                Operation::Reply,
                (via.mac, target),
                (query.asker_mac, asker),
            ),
            (IpAddr::V6(target), IpAddr::V6(asker), IpAddr::V6(own)) if !asker.is_unspecified() => {
                advertisement_for((target, via.mac), (own, asker), SOLICITED)
            }
            // A host that wants the address for itself cannot be addressed (RFC 4861 §7.2.4).
            _ => return self.announce(query.target, via),
        };
        self.send(&packet, via, query.asker_mac)
    }

    /// Announces to all neighbours that an address is reached through this attachment from now on.
    ///
    /// # Errors
    /// As [`Self::answer`].
    pub fn announce(&self, address: IpAddr, via: &Attachment) -> io::Result<()> {
        match (address, via.address.addr()) {
            (IpAddr::V4(address), _) => {
                let send =
                    |form| self.send(&gratuitous_arp(form, address, via.mac), via, BROADCAST);
                send(Operation::Request).and_then(|()| send(Operation::Reply))
            }
            (IpAddr::V6(address), IpAddr::V6(own)) => {
                let packet = advertisement_for((address, via.mac), (own, ALL_NODES), 0);
                self.send(&packet, via, ALL_NODES_MAC)
            }
            (IpAddr::V6(_), IpAddr::V4(_)) => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    fn send(&self, packet: &[u8], via: &Attachment, to: [u8; 6]) -> io::Result<()> {
        if let IpAddr::V4(own) = via.address.addr() {
            self.socket.set_mark(u32::from_ne_bytes(own.octets()))?;
        }
        let to = sys::link_address(self.ethertype, via.device, to)?;
        self.socket.send_to(packet, &to).map(drop)
    }
}

impl AsFd for NeighbourProxy {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// A socket filter that leaves all other IPv6 traffic in the kernel.
fn only_solicitations() -> Vec<SockFilter> {
    matching(&[(6, &[ICMPV6]), (40, &[SOLICITATION])])
}

/// The sender and the target of an ARP request. A gratuitous ARP does not count as a request.
fn arp_request(packet: &[u8]) -> Option<(IpAddr, IpAddr)> {
    let at = |offset: usize| Some(Ipv4Addr::from(*packet.get(offset..)?.first_chunk::<4>()?));
    let asker = at(14)?;
    let target = at(24)?;
    (packet.starts_with(&ARP_REQUEST) && asker != target).then_some((asker.into(), target.into()))
}

/// The sender and the target of a neighbour solicitation that no router has forwarded (RFC 4861
/// §7.1.1).
fn solicitation(packet: &[u8]) -> Option<(IpAddr, IpAddr)> {
    let at = |offset: usize| Some(Ipv6Addr::from(*packet.get(offset..)?.first_chunk::<16>()?));
    let asker = at(8)?;
    let target = at(48)?;
    let is_valid = packet[6..8] == [ICMPV6, 255] && packet[40..42] == [SOLICITATION, 0];
    (is_valid && !asker.is_multicast()).then_some((asker.into(), target.into()))
}
