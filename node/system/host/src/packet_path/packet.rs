//! The headers of a sampled packet, and test packets.

use crate::{checksum, nftables::octets};
use std::{
    fmt,
    hash::{BuildHasher, RandomState},
    net::{IpAddr, SocketAddr},
};

const ICMP: u8 = 1;
const TCP: u8 = 6;
const UDP: u8 = 17;
const ESP: u8 = 50;
const ICMPV6: u8 = 58;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;

/// The place of the bytes by which a test packet is recognised after any translation, from the
/// transport header on. In TCP they are the values of a timestamp option.
pub(super) const COOKIE_OFFSET: u32 = 24;
/// The length of a test packet without its IP header.
const TEST_LEN: u8 = 32;

/// The fields of a packet by which routes, firewalls and selectors decide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packet {
    /// The source. The identifier of an ICMP echo is the port of the host that asks; other
    /// protocols than TCP and UDP have the port zero.
    pub source: SocketAddr,
    /// The destination, of the same family.
    pub destination: SocketAddr,
    /// The IP protocol number.
    pub protocol: u8,
    /// The flags of TCP, or the type of ICMP.
    pub flags: u8,
    /// The TTL or the hop limit.
    pub hop_limit: u8,
    /// The SPI of ESP, or the bytes in its place behind a UDP header.
    pub spi: u32,
}

impl Packet {
    /// The first packet of a flow: a SYN, an echo request, or a datagram.
    pub fn first(source: SocketAddr, destination: SocketAddr, protocol: u8) -> Self {
        let flags = match protocol {
            TCP => SYN,
            ICMP => 8,
            ICMPV6 => 128,
            _ => 0,
        };
        Self {
            source,
            destination,
            protocol,
            flags,
            hop_limit: 64,
            spi: 0,
        }
    }

    /// The answer to the first packet of a flow.
    pub fn answer(&self) -> Self {
        let flags = match self.protocol {
            TCP => SYN | ACK,
            ICMPV6 => 129,
            _ => 0,
        };
        Self {
            flags,
            ..Self::first(self.destination, self.source, self.protocol)
        }
    }

    /// Whether the packet is one of ICMP or ICMPv6.
    pub fn is_icmp(&self) -> bool {
        matches!(self.protocol, ICMP | ICMPV6)
    }

    /// Whether the packet is an ICMP echo request or reply.
    pub fn is_echo(&self) -> bool {
        matches!(
            (self.protocol, self.flags),
            (ICMP, 0 | 8) | (ICMPV6, 128 | 129)
        )
    }

    /// Whether the packet asks for a TCP connection.
    pub fn is_syn(&self) -> bool {
        self.protocol == TCP && self.flags & (SYN | ACK) == SYN
    }

    /// Whether the packet grants a TCP connection.
    pub fn is_syn_ack(&self) -> bool {
        self.protocol == TCP && self.flags & (SYN | ACK) == SYN | ACK
    }

    /// Reads the starts of the network header and of the transport header.
    pub(super) fn parse([network, transport]: [&[u8]; 2]) -> Option<Self> {
        fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
            bytes.get(at..)?.first_chunk().copied()
        }
        let (source, destination, protocol, hop_limit): (IpAddr, IpAddr, _, _) =
            match network.first()? >> 4 {
                4 => (
                    field::<4>(network, 12)?.into(),
                    field::<4>(network, 16)?.into(),
                    network[9],
                    network[8],
                ),
                _ => (
                    field::<16>(network, 8)?.into(),
                    field::<16>(network, 24)?.into(),
                    network[6],
                    network[7],
                ),
            };
        let short = |at| field(transport, at).map_or(0, u16::from_be_bytes);
        let long = |at| field(transport, at).map_or(0, u32::from_be_bytes);
        let byte = |at: usize| transport.get(at).copied().unwrap_or(0);
        let (ports, flags, spi) = match (protocol, byte(0)) {
            (TCP, _) => ((short(0), short(2)), byte(13), 0),
            (UDP, _) => ((short(0), short(2)), 0, long(8)),
            (ESP, _) => ((0, 0), 0, long(0)),
            (ICMP, 8) | (ICMPV6, 128) => ((short(4), 0), byte(0), 0),
            (ICMP | ICMPV6, kind) => ((0, short(4)), kind, 0),
            _ => ((0, 0), 0, 0),
        };
        Some(Self {
            source: (source, ports.0).into(),
            destination: (destination, ports.1).into(),
            protocol,
            flags,
            hop_limit,
            spi,
        })
    }

    /// A transport header with these fields, and room for a cookie. It has no checksum.
    pub fn transport_header(&self) -> [u8; TEST_LEN as usize] {
        let mut header = [0; TEST_LEN as usize];
        let [from, to] = [self.source.port(), self.destination.port()];
        let mut put = |at: usize, bytes: &[u8]| header[at..at + bytes.len()].copy_from_slice(bytes);
        if self.is_icmp() {
            put(0, &[self.flags]);
            put(4, &from.max(to).to_be_bytes());
            return header;
        }
        put(0, &from.to_be_bytes());
        put(2, &to.to_be_bytes());
        if self.protocol == TCP {
            // The acknowledgement, the header's length, the flags, the window and the options.
            put(
                11,
                &[u8::from(self.is_syn_ack()), TEST_LEN << 2, self.flags, 0xff],
            );
            put(20, &[1, 1, 8, 10]);
        } else {
            put(5, &[TEST_LEN]);
        }
        header
    }

    /// A valid packet of TCP, UDP or ICMP with these fields.
    pub(super) fn bytes(&self, cookie: &[u8; 8]) -> Vec<u8> {
        let addresses = [self.source, self.destination]
            .map(|end| octets(end.ip()))
            .concat();
        let mut transport = self.transport_header();
        transport[COOKIE_OFFSET as usize..].copy_from_slice(cookie);
        let with_addresses = checksum::of(
            &[&addresses, &transport],
            u32::from(self.protocol) + u32::from(TEST_LEN),
        );
        let (at, sum) = match self.protocol {
            ICMP => (2, checksum::of(&[&transport], 0)),
            ICMPV6 => (2, with_addresses),
            TCP => (16, with_addresses),
            _ => (6, with_addresses),
        };
        transport[at..at + 2].copy_from_slice(&sum.to_be_bytes());
        if self.source.is_ipv6() {
            let start = [0x60, 0, 0, 0, 0, TEST_LEN, self.protocol, self.hop_limit];
            return [&start[..], &addresses, &transport].concat();
        }
        let start = [
            0x45,
            0,
            0,
            20 + TEST_LEN,
            0,
            0,
            0x40,
            0,
            self.hop_limit,
            self.protocol,
        ];
        let sum = checksum::of(&[&start, &addresses], 0).to_be_bytes();
        [&start[..], &sum, &addresses, &transport].concat()
    }
}

impl fmt::Display for Packet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let from = self.source.ip();
        let to = self.destination;
        match self.protocol {
            TCP => write!(f, "TCP from {from} to {to}"),
            UDP => write!(f, "UDP from {from} to {to}"),
            ESP => write!(f, "ESP from {from} to {}", to.ip()),
            ICMP | ICMPV6 => write!(f, "ICMP from {from} to {}", to.ip()),
            other => write!(f, "protocol {other} from {from} to {}", to.ip()),
        }
    }
}

/// Returns bytes that no other packet has.
pub(super) fn cookie() -> [u8; 8] {
    RandomState::new().hash_one(0).to_ne_bytes()
}
