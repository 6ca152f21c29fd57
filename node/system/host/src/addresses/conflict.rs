//! Address conflict detection: finds another host that uses an address of this one (RFC 5227
//! §2.1.1, §2.4; RFC 4862 §5.4). A probe has no source address, so it changes no neighbour's cache.

use super::{
    AssignedAddress,
    announce::{BROADCAST, ETHERTYPE_ARP, ETHERTYPE_IPV6, Operation, arp, icmpv6},
};
use crate::sys;
use ipnet::IpNet;
use nix::sys::socket::{LinkAddr, recvfrom};
use socket2::{Domain, SockFilter, Socket, Type};
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::fd::{AsFd, AsRawFd, BorrowedFd},
    thread,
    time::Duration,
};

/// The offset and bytes of ICMPv6 that no router has forwarded (RFC 4861 §7.1.2).
pub(super) const ON_LINK: (u32, &[u8]) = (6, &[58, 255]);

/// The packets about an address that a [`ConflictSocket`] receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressUse {
    /// ARP from the address, or a neighbour advertisement for it: the sender uses the address.
    Claim,
    /// A probe: the sender asks whether any other host uses the address.
    Probe,
}

/// A non-blocking packet socket for one address on its link. Closing the socket blocks for some
/// milliseconds.
#[derive(Debug)]
pub struct ConflictSocket(LinkSocket);

impl ConflictSocket {
    /// Opens the socket. Returns `None` if the address is reached by a route and not by ARP or
    /// neighbour discovery: its prefix has no other address, or its link resolves none.
    ///
    /// # Errors
    /// If the process lacks `CAP_NET_RAW`, or the interface is gone.
    pub fn open(place: &AssignedAddress, wanted: AddressUse) -> io::Result<Option<Self>> {
        let filter = filter(place.address.addr(), wanted);
        Ok(LinkSocket::open(place, &filter)?.map(Self))
    }

    /// The address that is watched.
    pub fn address(&self) -> IpAddr {
        self.0.address
    }

    /// Asks the other hosts on the link whether one of them has the address.
    ///
    /// # Errors
    /// If the interface is gone or has no carrier, or a filter or a full queue drops the probe.
    pub fn probe(&self) -> io::Result<()> {
        let (packet, to) = match self.0.address {
            IpAddr::V4(target) => {
                let nobody = (self.0.mac, Ipv4Addr::UNSPECIFIED);
                (arp(Operation::Request, nobody, ([0; 6], target)), BROADCAST)
            }
            IpAddr::V6(target) => solicitation(None, target),
        };
        self.0.send(&packet, to)
    }

    /// Reads one packet, and returns whether another host has sent it. This host answers its own
    /// probes if it has two interfaces on the link, and a switch may answer in its name.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] if there is no packet; others if the interface went down.
    pub fn receive(&self) -> io::Result<bool> {
        let mut packet = [0; 14];
        let (_, from) = self.0.receive(&mut packet)?;
        let sender = match self.0.address {
            IpAddr::V4(_) => packet.last_chunk().copied(),
            IpAddr::V6(_) => from.and_then(|from| from.addr()),
        };
        Ok(sender.is_some_and(|mac| mac != self.0.mac && !is_of_this_host(mac)))
    }

    /// Whether another host answers within half a second. A full queue may drop some probes.
    fn is_answered(&self) -> io::Result<bool> {
        let mut sent = Err(io::ErrorKind::NotConnected.into());
        for pause_ms in [100, 100, 300] {
            sent = sent.or(self.probe());
            thread::sleep(Duration::from_millis(pause_ms));
            for _ in 0..MAX_ANSWERS {
                match self.receive() {
                    Ok(false) => {}
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    outcome => return outcome,
                }
            }
        }
        sent.map(|()| false)
    }
}

/// Packets that are read after one probe, which is more than the socket's buffer holds.
const MAX_ANSWERS: usize = 4096;

/// Whether another host on the link has an address. `None` if no probe can tell: this host is not
/// on that link, or the address is reached by a route. Blocks for up to half a second.
///
/// # Errors
/// If probes cannot be sent or received.
pub fn probe_address(address: IpNet) -> io::Result<Option<bool>> {
    let mut own = crate::reachable_addresses()?;
    own.retain(|(_, net)| net.addr() != address.addr() && net.contains(&address.addr()));
    let Some((interface, _)) = own.iter().max_by_key(|(_, net)| net.prefix_len()) else {
        return Ok(None);
    };
    let device = nix::net::if_::if_nametoindex(interface.as_str())?;
    let socket = ConflictSocket::open(&AssignedAddress { address, device }, AddressUse::Claim);
    socket
        .and_then(|socket| socket.map(|socket| socket.is_answered()).transpose())
        .map_err(|error| {
            let text = format!("cannot probe for {address} on {interface}: {error}");
            io::Error::new(error.kind(), text)
        })
}

impl AsFd for ConflictSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.socket.as_fd()
    }
}

/// A packet socket for the family and the link of an address.
#[derive(Debug)]
pub(super) struct LinkSocket {
    socket: Socket,
    pub(super) address: IpAddr,
    device: u32,
    pub(super) mac: [u8; 6],
}

impl LinkSocket {
    /// See [`ConflictSocket::open`].
    pub(super) fn open(place: &AssignedAddress, filter: &[SockFilter]) -> io::Result<Option<Self>> {
        let net = place.address;
        let device = place.device;
        let query = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
        let resolves = sys::link_flags(query.as_fd(), device)? & libc::IFF_NOARP == 0;
        let is_on_link = resolves && net.prefix_len() < net.max_prefix_len();
        let Some((_, mac)) = sys::ethernet(query.as_fd(), device)?.filter(|_| is_on_link) else {
            return Ok(None);
        };
        let address = net.addr();
        let socket = Socket::new(Domain::PACKET, Type::DGRAM, None)?;
        socket.set_nonblocking(true)?;
        socket.attach_filter(filter)?;
        socket.bind(&sys::link_address(ethertype(address), device, [0; 6])?)?;
        Ok(Some(Self {
            socket,
            address,
            device,
            mac,
        }))
    }

    pub(super) fn send(&self, packet: &[u8], to: [u8; 6]) -> io::Result<()> {
        if sys::link_flags(self.socket.as_fd(), self.device)? & libc::IFF_RUNNING == 0 {
            return Err(io::ErrorKind::NetworkDown.into());
        }
        let to = sys::link_address(ethertype(self.address), self.device, to)?;
        self.socket.send_to(packet, &to).map(drop)
    }

    pub(super) fn receive(&self, packet: &mut [u8]) -> io::Result<(usize, Option<LinkAddr>)> {
        Ok(recvfrom(self.socket.as_raw_fd(), packet)?)
    }
}

fn is_of_this_host(mac: [u8; 6]) -> bool {
    let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let mut own = interfaces.filter_map(|i| i.address?.as_link_addr()?.addr());
    own.any(|own| own == mac)
}

fn ethertype(address: IpAddr) -> u16 {
    match address {
        IpAddr::V4(_) => ETHERTYPE_ARP,
        IpAddr::V6(_) => ETHERTYPE_IPV6,
    }
}

/// A solicitation for an IPv6 address, and the Ethernet address of its solicited-node group (RFC
/// 4291 §2.7.1, RFC 2464 §7). Without a `sender` it is a probe.
pub(super) fn solicitation(
    sender: Option<(Ipv6Addr, [u8; 6])>,
    target: Ipv6Addr,
) -> (Vec<u8>, [u8; 6]) {
    let [.., a, b, c] = target.octets();
    let group = [0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, a, b, c];
    let mut message = [&[135, 0, 0, 0, 0, 0, 0, 0], &target.octets()[..]].concat();
    if let Some((_, mac)) = sender {
        // Source link-layer address, one unit of eight bytes.
        message.extend([1, 1].into_iter().chain(mac));
    }
    let source = sender.map_or(Ipv6Addr::UNSPECIFIED, |(address, _)| address);
    let packet = icmpv6((source, group.into()), message);
    (packet, [0x33, 0x33, 0xff, a, b, c])
}

/// A socket filter that leaves all other packets in the kernel.
fn filter(address: IpAddr, wanted: AddressUse) -> Vec<SockFilter> {
    match (address, wanted) {
        (IpAddr::V4(a), AddressUse::Claim) => matching(&[(14, &a.octets())]),
        (IpAddr::V4(a), AddressUse::Probe) => matching(&[(14, &[0; 4]), (24, &a.octets())]),
        (IpAddr::V6(a), AddressUse::Claim) => matching(&[ON_LINK, (40, &[136]), (48, &a.octets())]),
        (IpAddr::V6(a), AddressUse::Probe) => {
            matching(&[ON_LINK, (8, &[0; 16]), (40, &[135]), (48, &a.octets())])
        }
    }
}

/// A socket filter for the packets that have these bytes at these offsets.
pub(crate) fn matching(fields: &[(u32, &[u8])]) -> Vec<SockFilter> {
    const LOAD_BYTE: u16 = 0x30;
    const IF_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;
    let bytes = fields.iter().flat_map(|(at, bytes)| (*at..).zip(*bytes));
    let tests = bytes.flat_map(|(at, byte)| {
        [
            SockFilter::new(LOAD_BYTE, 0, 0, at),
            SockFilter::new(IF_EQUAL, 1, 0, (*byte).into()),
            SockFilter::new(RETURN, 0, 0, 0),
        ]
    });
    tests
        .chain([SockFilter::new(RETURN, 0, 0, u32::MAX)])
        .collect()
}
