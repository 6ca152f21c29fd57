//! Packets that cross a gateway, and where they turn up.

use anyhow::Context;
use evergate_cluster_tests::lab::Lab;
use evergate_cluster_tests::raw::checksum;
use evergate_cluster_tests::{Result, secs, until};
use nix::net::if_::if_nametoindex;
use nix::sys::socket::{LinkAddr, recvfrom};
use socket2::{Domain, Socket, Type};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;

pub(super) const ICMP: u8 = 1;
pub(super) const TCP: u8 = 6;
pub(super) const UDP: u8 = 17;
pub(super) const GRE: u8 = 47;
const FRAGMENT: u8 = 44;
const ICMPV6: u8 = 58;

/// The ports of all packets.
pub(super) const PORTS: [u16; 3] = [7, 8, 9];
/// The gateway's own addresses in each family: the outer one and the inner one.
pub(super) const OWN: [[&str; 2]; 2] =
    [["192.0.2.2", "10.10.2.1"], ["2001:db8::2", "fd00:10:2::1"]];
/// The hosts behind the gateway in each family.
pub(super) const INNER: [[&str; 2]; 2] = [
    ["10.10.2.10", "10.10.2.70"],
    ["fd00:10:2::10", "fd00:10:2::70"],
];
/// An inner and an outer host that no policy is about, in each family.
const BYSTANDERS: [[&str; 2]; 2] = [
    ["10.10.2.200", "10.99.0.1"],
    ["fd00:10:2::200", "fd00:99::1"],
];
/// The peer's device for what it has decrypted.
pub(super) const PEERS_TUNNEL: &str = "decrypted";

/// Begins the last eight bytes of each packet. Its number follows.
const TAG: [u8; 4] = *b"fate";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Passed,
    Encrypted,
    Dropped,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Packet {
    pub(super) local: SocketAddr,
    pub(super) remote: SocketAddr,
    /// `ICMP` stands for that of the family.
    pub(super) protocol: u8,
    pub(super) is_inbound: bool,
    /// Whether it is a fragment other than the first. Its data look like the ports.
    pub(super) is_fragment: bool,
}

impl Packet {
    /// A datagram between two ends that are written as `ADDRESS:PORT`.
    pub(super) fn udp(local: &str, remote: &str, is_inbound: bool) -> Result<Self> {
        Ok(Self {
            local: local.parse()?,
            remote: remote.parse()?,
            protocol: UDP,
            is_inbound,
            is_fragment: false,
        })
    }

    /// Whether its local end is the gateway itself. Such a packet is a whole UDP datagram.
    pub(super) fn is_own(&self) -> bool {
        OWN.as_flattened()
            .contains(&&self.local.ip().to_string()[..])
    }

    fn ends(&self) -> (SocketAddr, SocketAddr) {
        match self.is_inbound {
            true => (self.remote, self.local),
            false => (self.local, self.remote),
        }
    }

    fn bytes(&self, tag: &[u8]) -> Vec<u8> {
        let (from, to) = self.ends();
        let addresses = [from, to].map(|end| octets(end.ip())).concat();
        let ports = [from.port().to_be_bytes(), to.port().to_be_bytes()].concat();
        // Nobody answers an echo reply or a reset.
        let (protocol, header, checksum_at) = match self.protocol {
            ICMP if to.is_ipv4() => (ICMP, vec![0; 8], None),
            ICMP => (ICMPV6, vec![129, 0, 0, 0, 0, 0, 0, 0], Some(2)),
            TCP => (
                TCP,
                [&ports[..], &[0; 8], &[0x50, 4, 0, 0, 0, 0, 0, 0]].concat(),
                Some(16),
            ),
            UDP => (UDP, [&ports[..], &[0, 16, 0, 0]].concat(), Some(6)),
            other => (other, vec![0; 8], None),
        };
        let mut upper = [&header[..], tag].concat();
        let length = u8::try_from(upper.len()).unwrap_or(0);
        if let Some(at) = checksum_at {
            let sum = checksum(&[&addresses[..], &[0, protocol, 0, length], &upper].concat());
            upper[at..at + 2].copy_from_slice(&sum);
        }
        let offset = u8::from(self.is_fragment) * 100;
        if to.is_ipv4() {
            // The kernel fills in the length and the checksum.
            let header = [0x45, 0, 0, 0, 0, 0, 0, offset, 64, protocol, 0, 0];
            return [&header[..], &addresses, &upper].concat();
        }
        let (next, fragment) = match self.is_fragment {
            true => (FRAGMENT, [&[protocol, 0, 3, 0x20], &tag[4..]].concat()),
            false => (protocol, Vec::new()),
        };
        let length = length + 8 * u8::from(self.is_fragment);
        let header = [0x60, 0, 0, 0, 0, length, next, 64];
        [&header[..], &addresses, &fragment, &upper].concat()
    }
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(a) => a.octets().to_vec(),
        IpAddr::V6(a) => a.octets().to_vec(),
    }
}

/// A gateway between `host` and `peer1`, which is its default router.
pub(super) struct Crossing {
    /// For `host` and `peer1`: raw sockets of both families, and one that hears all packets.
    senders: [[Socket; 2]; 2],
    listeners: [Socket; 2],
    /// The gateway's own sockets, by their addresses.
    own: BTreeMap<SocketAddr, UdpSocket>,
    /// The index of the peer's outer link.
    peers_link: u32,
    sent: Vec<(Packet, Fate)>,
    pub(super) lab: Lab,
}

impl Crossing {
    pub(super) fn new() -> Result<Self> {
        let mut lab = Lab::new(1500)?;
        lab.add_peer(1)?;
        let by = |v4: &str, v6: &str| [v4, v6].map(|via| format!("route add default via {via}"));
        for (host, routes) in [
            ("gw", by("192.0.2.1", "2001:db8::1")),
            ("peer1", by("192.0.2.2", "2001:db8::2")),
            ("host", by("10.10.2.1", "fd00:10:2::1")),
        ] {
            lab.ip_batch(host, &[&routes[0], &routes[1]])?;
        }
        let more = [INNER[0][1], INNER[1][1], BYSTANDERS[0][0], BYSTANDERS[1][0]];
        let more = more.map(|address| format!("addr add {address} dev eth0"));
        lab.ip_batch("host", &more.each_ref().map(String::as_str))?;
        let sockets = |host| {
            lab.on(host, || {
                let raw = |domain| Socket::new(domain, Type::RAW, Some(libc::IPPROTO_RAW.into()));
                let all = i32::from(u16::try_from(libc::ETH_P_ALL)?.to_be());
                let listener = Socket::new(Domain::PACKET, Type::DGRAM, Some(all.into()))?;
                listener.set_nonblocking(true)?;
                Ok(([raw(Domain::IPV4)?, raw(Domain::IPV6)?], listener))
            })
        };
        let (inner, outer) = (sockets("host")?, sockets("peer1")?);
        let mut own = BTreeMap::new();
        for (address, port) in (OWN.as_flattened().iter()).flat_map(|a| PORTS.map(|p| (a, p))) {
            let at = SocketAddr::new(address.parse()?, port);
            let socket = lab.on("gw", || Ok(UdpSocket::bind(at)?))?;
            socket.set_nonblocking(true)?;
            own.insert(at, socket);
        }
        Ok(Self {
            senders: [inner.0, outer.0],
            listeners: [inner.1, outer.1],
            own,
            peers_link: lab.on("peer1", || Ok(if_nametoindex("up0")?))?,
            sent: Vec::new(),
            lab,
        })
    }

    /// Sends packets, and returns their fates. It waits for those that are `expected` to turn up.
    pub(super) fn fates(&mut self, packets: &[Packet], expected: &[Fate]) -> Result<Vec<Fate>> {
        self.settle()?;
        let first = self.sent.len();
        for packet in packets {
            self.send(*packet)?;
            self.listen()?;
        }
        // The caller reports the packets that have not come.
        let _ = until(secs(10), "the packets turn up", || {
            self.listen()?;
            let mut pairs = self.sent[first..].iter().zip(expected);
            Ok(pairs.all(|((_, got), want)| *want == Fate::Dropped || *got != Fate::Dropped))
        });
        self.settle()?;
        let sent = &self.sent[first..first + packets.len()];
        Ok(sent.iter().map(|(_, fate)| *fate).collect())
    }

    /// Waits until packets of bystanders have crossed in each direction and family.
    fn settle(&mut self) -> Result<()> {
        for (ends, is_inbound) in BYSTANDERS.iter().flat_map(|e| [(e, true), (e, false)]) {
            let [local, remote] = [ends[0].parse()?, ends[1].parse()?];
            let packet = Packet {
                local: SocketAddr::new(local, 0),
                remote: SocketAddr::new(remote, 0),
                protocol: ICMP,
                is_inbound,
                is_fragment: false,
            };
            let first = self.sent.len();
            until(secs(20), "a bystander's packet crosses", || {
                self.send(packet)?;
                self.listen()?;
                Ok(self.sent[first..].iter().any(|sent| sent.1 == Fate::Passed))
            })?;
        }
        Ok(())
    }

    fn send(&mut self, packet: Packet) -> Result<()> {
        let tag = [TAG, u32::try_from(self.sent.len())?.to_be_bytes()].concat();
        self.sent.push((packet, Fate::Dropped));
        if packet.is_own() && !packet.is_inbound {
            let socket = self.own.get(&packet.local).context("no such socket")?;
            // An error is one way of dropping it.
            let _ = socket.send_to(&tag, packet.remote);
            return Ok(());
        }
        let to = SocketAddr::new(packet.ends().1.ip(), 0);
        let socket = &self.senders[usize::from(packet.is_inbound)][usize::from(to.is_ipv6())];
        socket.send_to(&packet.bytes(&tag), &to.into())?;
        Ok(())
    }

    /// Notes the packets that have arrived. Errors that quote one have other addresses.
    fn listen(&mut self) -> Result<()> {
        let mut buffer = [0; 2048];
        for (listener, hears_inbound) in self.listeners.iter().zip([true, false]) {
            while let Ok((len, link)) = recvfrom::<LinkAddr>(listener.as_raw_fd(), &mut buffer) {
                let (bytes, link) = (&buffer[..len], link.context("no link")?);
                let Some((packet, fate)) = number(bytes).and_then(|n| self.sent.get_mut(n)) else {
                    continue;
                };
                let (from, to) = packet.ends();
                let addresses = [from, to].map(|end| octets(end.ip())).concat();
                let is_it = bytes[if to.is_ipv4() { 12 } else { 8 }..].starts_with(&addresses);
                if is_it && packet.is_inbound == hears_inbound && *fate != Fate::Passed {
                    let is_clear = hears_inbound || link.ifindex() == self.peers_link as usize;
                    *fate = if is_clear {
                        Fate::Passed
                    } else {
                        Fate::Encrypted
                    };
                }
            }
        }
        for socket in self.own.values() {
            while let Ok(len) = socket.recv(&mut buffer) {
                if let Some(sent) = number(&buffer[..len]).and_then(|n| self.sent.get_mut(n)) {
                    sent.1 = Fate::Passed;
                }
            }
        }
        Ok(())
    }
}

/// The number of the packet whose tag these bytes end with.
fn number(bytes: &[u8]) -> Option<usize> {
    let (rest, number) = bytes.split_last_chunk::<4>()?;
    rest.ends_with(&TAG)
        .then_some(u32::from_be_bytes(*number) as usize)
}
