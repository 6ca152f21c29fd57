//! The headers of frames on the fast path, which the kernel neither builds nor checks.

use evergate_esp::{protocol, segment};
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    ops::Range,
};

/// Lengths of the headers.
pub(crate) const ETHERNET: usize = 14;
const V4: usize = 20;
const V6: usize = 40;
const UDP: usize = 8;
/// Linux's default hop limit (RFC 1700).
const TTL: u8 = 64;
/// Flags and offset of IPv4: "don't fragment".
const DF: u8 = 0x40;

/// The IP header of an ESP packet, and its UDP header if it has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OuterHeader {
    /// The ports are 0 for plain ESP. The addresses are of one family.
    pub(crate) source: SocketAddr,
    pub(crate) destination: SocketAddr,
    pub(crate) traffic_class: u8,
}

/// The fields of a valid IP header.
struct IpHeader {
    source: IpAddr,
    destination: IpAddr,
    traffic_class: u8,
    protocol: u8,
    /// The payload's place in the packet. Anything after it is link-layer padding.
    payload: Range<usize>,
}

impl OuterHeader {
    /// Parses an ESP packet that the XDP program has taken, and returns the place of ESP in it.
    ///
    /// The UDP checksum is not verified. ESP has its own integrity check, and a virtual interface
    /// may deliver a checksum that was never computed.
    pub(crate) fn parse(packet: &[u8]) -> Option<(Self, Range<usize>)> {
        let ip = parse_ip(packet)?;
        let (ports, esp) = match ip.protocol {
            protocol::ESP => ([0; 2], ip.payload),
            protocol::UDP => {
                let udp = packet[ip.payload.clone()].first_chunk::<UDP>()?;
                let len = usize::from(be16(udp, 4));
                if !(UDP..=ip.payload.len()).contains(&len) {
                    return None;
                }
                let start = ip.payload.start;
                ([be16(udp, 0), be16(udp, 2)], start + UDP..start + len)
            }
            _ => return None,
        };
        let header = Self {
            source: SocketAddr::new(ip.source, ports[0]),
            destination: SocketAddr::new(ip.destination, ports[1]),
            traffic_class: ip.traffic_class,
        };
        Some((header, esp))
    }

    pub(crate) fn is_udp(&self) -> bool {
        self.destination.port() != 0
    }

    /// The length of the packet for this many bytes of ESP.
    pub(crate) fn packet_len(&self, esp: usize) -> usize {
        let ip = if self.source.is_ipv4() { V4 } else { V6 };
        ip + usize::from(self.is_udp()) * UDP + esp
    }

    /// Writes the whole packet into a buffer of [`Self::packet_len`] bytes.
    pub(crate) fn write(&self, packet: &mut [u8], esp: &[u8]) {
        let total = packet.len();
        let class = self.traffic_class;
        let (headers, rest) = packet.split_at_mut(total - esp.len());
        rest.copy_from_slice(esp);
        headers.fill(0);
        let next = match self.is_udp() {
            true => protocol::UDP,
            false => protocol::ESP,
        };
        let length = |len: usize| u16::try_from(len).unwrap_or(0);
        let start = match (self.source.ip(), self.destination.ip()) {
            (IpAddr::V4(from), IpAddr::V4(to)) => {
                (packet[0], packet[1]) = (0x45, class);
                put16(packet, 2, length(total));
                // An identification means nothing where DF is set (RFC 6864 §4.1).
                (packet[6], packet[8], packet[9]) = (DF, TTL, next);
                packet[12..16].copy_from_slice(&from.octets());
                packet[16..20].copy_from_slice(&to.octets());
                set_header_checksum(packet);
                V4
            }
            (IpAddr::V6(from), IpAddr::V6(to)) => {
                (packet[0], packet[1]) = (0x60 | class >> 4, class << 4);
                put16(packet, 4, length(total - V6));
                (packet[6], packet[7]) = (next, TTL);
                packet[8..24].copy_from_slice(&from.octets());
                packet[24..40].copy_from_slice(&to.octets());
                V6
            }
            _ => return,
        };
        if self.is_udp() {
            put16(packet, start, self.source.port());
            put16(packet, start + 2, self.destination.port());
            put16(packet, start + 4, length(total - start));
            // Over IPv4 the checksum is zero (RFC 3948 §2.1). IPv6 requires one (RFC 8200 §8.1).
            if start == V6 {
                let pseudo = pseudo_sum(packet, next, V6..total);
                put16(packet, V6 + 6, pseudo);
                let _ = segment::complete_checksum(packet, V6, 6);
            }
        }
    }
}

/// Writes an Ethernet header, and returns the rest of the frame.
pub(super) fn write_ethernet(frame: &mut [u8], ends: [[u8; 6]; 2], ipv4: bool) -> &mut [u8] {
    frame[..12].copy_from_slice(ends.as_flattened());
    put16(frame, 12, if ipv4 { 0x0800 } else { 0x86dd });
    &mut frame[ETHERNET..]
}

/// Does a router's work on a frame that the XDP program has taken on the inner side, and returns
/// its packet. `None` if the kernel would drop the packet.
pub(crate) fn forwarded(frame: &mut [u8]) -> Option<&mut [u8]> {
    let packet = frame.get_mut(ETHERNET..)?;
    let ip = parse_ip(packet).filter(|ip| is_forwardable(ip.source))?;
    let packet = &mut packet[..ip.payload.end];
    let field = match ip.protocol {
        protocol::TCP => Some(16),
        protocol::UDP => Some(6),
        _ => None,
    };
    // A sender behind a virtual interface leaves the sum of the pseudo-header for the hardware to
    // finish. A finished checksum that happens to have that value comes out the same.
    if let Some(field) = field.filter(|field| field + 2 <= ip.payload.len()) {
        let start = ip.payload.start;
        if be16(packet, start + field) == pseudo_sum(packet, ip.protocol, ip.payload) {
            segment::complete_checksum(packet, start, field).ok()?;
        }
    }
    decrement_hop_limit(packet);
    Some(packet)
}

/// Whether a decrypted packet can be forwarded without the kernel's attention: its header is valid
/// and has no options, and it is neither a fragment nor at its last hop.
pub(super) fn is_simple(packet: &[u8]) -> bool {
    parse_ip(packet).is_some_and(|ip| {
        let hop_limit = packet[if ip.source.is_ipv4() { 8 } else { 7 }];
        // Hop-by-hop options, a routing header, a fragment header.
        let has_extension = ip.source.is_ipv6() && matches!(ip.protocol, 0 | 43 | 44);
        let addresses = [ip.source, ip.destination];
        hop_limit > 1 && !has_extension && addresses.into_iter().all(is_forwardable)
    })
}

/// Counts a hop in a packet with a valid header without options.
pub(super) fn decrement_hop_limit(packet: &mut [u8]) {
    if packet[0] >> 4 == 4 {
        packet[8] = packet[8].saturating_sub(1);
        set_header_checksum(packet);
    } else {
        packet[7] = packet[7].saturating_sub(1);
    }
}

/// Parses an IP header. `None` for IPv4 options or fragments, a truncated packet, a wrong checksum
/// (RFC 1122 §3.2.1.2) or an invalid source address (RFC 1122 §3.2.1.3, RFC 4291 §2.5.2, §2.7).
fn parse_ip(packet: &[u8]) -> Option<IpHeader> {
    let ip = match packet.first()? >> 4 {
        4 => {
            let header = packet.first_chunk::<V4>()?;
            if header[0] != 0x45 || be16(header, 6) & 0x3fff != 0 || sum(header, 0) != 0xffff {
                return None;
            }
            let address = |at: usize| Some(Ipv4Addr::from(*header[at..].first_chunk::<4>()?));
            IpHeader {
                source: address(12)?.into(),
                destination: address(16)?.into(),
                traffic_class: header[1],
                protocol: header[9],
                payload: V4..usize::from(be16(header, 2)),
            }
        }
        6 => {
            let header = packet.first_chunk::<V6>()?;
            let address = |at: usize| Some(Ipv6Addr::from(*header[at..].first_chunk::<16>()?));
            IpHeader {
                source: address(8)?.into(),
                destination: address(24)?.into(),
                traffic_class: header[0] << 4 | header[1] >> 4,
                protocol: header[6],
                payload: V6..V6 + usize::from(be16(header, 4)),
            }
        }
        _ => return None,
    };
    (packet.get(ip.payload.clone()).is_some() && is_host(ip.source)).then_some(ip)
}

/// Whether the address can belong to another host.
fn is_host(address: IpAddr) -> bool {
    let broadcast = matches!(address, IpAddr::V4(a) if a.is_broadcast());
    !(broadcast || address.is_unspecified() || address.is_multicast() || address.is_loopback())
}

/// Whether routers forward packets with this address (RFC 4291 §2.5.6).
fn is_forwardable(address: IpAddr) -> bool {
    is_host(address) && !matches!(address, IpAddr::V6(a) if a.is_unicast_link_local())
}

fn set_header_checksum(packet: &mut [u8]) {
    put16(packet, 10, 0);
    let check = !sum(&packet[..V4], 0);
    put16(packet, 10, check);
}

/// The sum of the pseudo-header (RFC 9293 §3.1, RFC 8200 §8.1).
fn pseudo_sum(packet: &[u8], protocol: u8, payload: Range<usize>) -> u16 {
    let addresses = if payload.start == V4 { 12..V4 } else { 8..V6 };
    sum(&packet[addresses], usize::from(protocol) + payload.len())
}

/// The one's complement sum of `more` and the 16-bit words of a header (RFC 1071).
fn sum(header: &[u8], more: usize) -> u16 {
    let (words, _) = header.as_chunks::<2>();
    let words = words.iter().map(|w| usize::from(u16::from_be_bytes(*w)));
    let sum = words.sum::<usize>() + more;
    let folded = (sum & 0xffff) + (sum >> 16);
    u16::try_from((folded & 0xffff) + (folded >> 16)).unwrap_or(u16::MAX)
}

fn be16(bytes: &[u8], at: usize) -> u16 {
    u16::from_be_bytes([bytes[at], bytes[at + 1]])
}

fn put16(bytes: &mut [u8], at: usize, value: u16) {
    bytes[at..at + 2].copy_from_slice(&value.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAYLOAD: &[u8] = b"payload!";

    fn header(from: &str, to: &str, port: u16) -> OuterHeader {
        OuterHeader {
            source: SocketAddr::new(from.parse().unwrap(), port / 2),
            destination: SocketAddr::new(to.parse().unwrap(), port),
            traffic_class: 0xb8,
        }
    }

    fn packet(header: OuterHeader) -> Vec<u8> {
        let mut packet = vec![0xee; header.packet_len(PAYLOAD.len())];
        header.write(&mut packet, PAYLOAD);
        packet
    }

    #[test]
    fn what_is_made_is_read() {
        for (from, to) in [("192.0.2.1", "192.0.2.7"), ("2001:db8::1", "2001:db8::2")] {
            for port in [0, 4500] {
                let header = header(from, to, port);
                let mut packet = packet(header);
                let len = packet.len();
                // Ethernet pads short frames.
                packet.extend([0; 20]);
                let (parsed, esp) = OuterHeader::parse(&packet).unwrap();
                assert_eq!((parsed, &packet[esp]), (header, PAYLOAD));
                assert!((0..len).all(|short| OuterHeader::parse(&packet[..short]).is_none()));
            }
        }
    }

    #[test]
    fn what_the_kernel_would_refuse_or_put_together_is_not_parsed() {
        let good = packet(header("192.0.2.1", "198.51.100.7", 4500));
        let with = |at: usize, value: u8| {
            let mut packet = good.clone();
            packet[at] = value;
            set_header_checksum(&mut packet);
            packet
        };
        assert!(OuterHeader::parse(&with(8, 1)).is_some());
        assert!(is_simple(&with(8, 2)) && !is_simple(&with(8, 1)));
        let lengths = [(3, 19), (3, 37), (25, 7), (25, 17)];
        for (at, value) in [[(0, 0x46), (6, 0x20), (7, 1), (9, 6)], lengths].concat() {
            assert_eq!(OuterHeader::parse(&with(at, value)), None, "{at} {value}");
        }
        let mut wrong = good.clone();
        wrong[10] ^= 1;
        assert_eq!(OuterHeader::parse(&wrong), None);
        let v4 = ["0.0.0.0", "127.0.0.1", "224.0.0.1", "255.255.255.255"].map(|a| (a, "192.0.2.1"));
        let v6 = ["::", "::1", "ff02::1", "fe80::1"].map(|a| (a, "2001:db8::1"));
        for (from, to) in [v4, v6].concat() {
            assert!(!is_simple(&packet(header(from, to, 0))), "{from}");
        }
    }

    #[test]
    fn forwarding_counts_a_hop_and_finishes_only_an_unfinished_checksum() {
        let sent = packet(header("2001:db8::1", "2001:db8::2", 4500));
        let forward = |check: u16| {
            let mut frame = [&[0; ETHERNET][..], &sent, &[0; 3]].concat();
            put16(&mut frame, ETHERNET + V6 + 6, check);
            let packet = forwarded(&mut frame).unwrap();
            assert_eq!((packet.len(), packet[7]), (sent.len(), TTL - 1));
            be16(packet, V6 + 6)
        };
        let pseudo = pseudo_sum(&sent, protocol::UDP, V6..sent.len());
        let right = be16(&sent, V6 + 6);
        assert_eq!(sum(&sent[V6..], pseudo.into()), 0xffff);
        assert_eq!([forward(pseudo), forward(right)], [right; 2]);
        assert_eq!(forward(right ^ 1), right ^ 1, "damage stays visible");
    }
}
