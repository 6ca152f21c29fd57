//! Parses inner packets for policy matching (RFC 4301 §4.4.1.1).

use crate::{checksum, protocol};
use evergate_model::rights::{ROUTING_HEADER as ROUTING, SOURCE_ROUTE_OPTIONS};
use std::net::IpAddr;

/// The fields of a packet that policy matches on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PacketSelectors {
    /// Source address.
    pub source: IpAddr,
    /// Destination address.
    pub destination: IpAddr,
    /// The upper-layer protocol; for a non-first IPv6 fragment, the one in its fragment header.
    pub protocol: u8,
    /// Source and destination port; `None` if the protocol has none, or they are not in this
    /// fragment. For ICMP both are type and code as one number; for the Mobility Header, the type
    /// in the upper byte.
    pub ports: Option<(u16, u16)>,
}

/// Whether a packet is a fragment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fragment {
    /// Not a fragment.
    No,
    /// The first fragment.
    First,
    /// Any later fragment.
    Later,
}

/// An inner packet, parsed as far as we need it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InnerPacket {
    /// The fields that policy matches on.
    pub selectors: PacketSelectors,
    /// Length in bytes according to the IP header. Trailing bytes in the buffer are not part of the
    /// packet.
    pub total_len: usize,
    /// Offset of the upper-layer header (after options and extension headers), in bytes.
    pub upper_offset: usize,
    /// The traffic class: DSCP and ECN.
    pub traffic_class: u8,
    /// Time to live or hop limit.
    pub hop_limit: u8,
    /// Whether routers must not fragment the packet: DF, and always in IPv6.
    pub dont_fragment: bool,
    /// Whether the packet is a fragment.
    pub fragment: Fragment,
}

/// A failure to parse an IP packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PacketError {
    /// The packet is shorter than its header or its stated length.
    #[error("the packet is truncated")]
    Truncated,
    /// The version is neither 4 nor 6.
    #[error("IP version {0} is unknown")]
    Version(u8),
    /// A length or offset contradicts the rest.
    #[error("the header is invalid")]
    Invalid,
    /// There are more extension headers than we walk.
    #[error("there are too many extension headers")]
    TooManyHeaders,
}

evergate_catalog::limits! {
    /// IPv6 extension headers that are parsed in a packet. A packet with more is considered
    /// hostile.
    const MAX_EXTENSION_HEADERS: usize = 8;
}
/// No reassembled packet is longer than this.
const MAX_LEN: usize = 65535;

pub(crate) const ICMP: u8 = 1;
const TCP: u8 = 6;
const UDP: u8 = 17;
pub(crate) const DCCP: u8 = 33;
pub(crate) const ICMPV6: u8 = 58;
const SCTP: u8 = 132;
pub(crate) const MOBILITY: u8 = 135;
pub(crate) const UDP_LITE: u8 = 136;

const HOP_BY_HOP: u8 = 0;
const FRAGMENT: u8 = 44;
const AUTHENTICATION: u8 = 51;
const DESTINATION_OPTIONS: u8 = 60;

/// Parses an inner packet. The IPv4 header checksum is not verified: the kernel does that where
/// packets come in.
///
/// # Errors
/// See [`PacketError`].
pub fn parse(packet: &[u8]) -> Result<InnerPacket, PacketError> {
    match packet.first().ok_or(PacketError::Truncated)? >> 4 {
        4 => parse_v4(packet),
        6 => parse_v6(packet),
        version => Err(PacketError::Version(version)),
    }
}

/// Whether a [parsed](parse) packet names further hosts on its way: by a source route of IPv4, or
/// by a routing header of IPv6. Options that cannot be read count as one.
#[inline]
pub fn is_source_routed(packet: &[u8], inner: &InnerPacket) -> bool {
    match inner.selectors.source {
        IpAddr::V4(_) => {
            inner.upper_offset > 20 && has_source_route(&packet[20..inner.upper_offset])
        }
        IpAddr::V6(_) => {
            inner.upper_offset > 40
                && walk_extension_headers(&packet[..inner.total_len], packet[6])
                    .is_ok_and(|walked| walked.has_routing_header)
        }
    }
}

fn has_source_route(mut options: &[u8]) -> bool {
    const END: u8 = 0;
    const PADDING: u8 = 1;
    loop {
        let len = match *options {
            [] | [END, ..] => return false,
            [PADDING, ..] => 1,
            [kind, len @ 2..=u8::MAX, ..] if !SOURCE_ROUTE_OPTIONS.contains(&kind) => len,
            _ => return true,
        };
        let Some(rest) = options.get(usize::from(len)..) else {
            return true;
        };
        options = rest;
    }
}

/// The ESP Next Header for an inner packet ([`protocol::IPV4`] or [`protocol::IPV6`]), if it is one
/// at all.
pub fn next_header(packet: &[u8]) -> Option<u8> {
    match packet.first()? >> 4 {
        4 => Some(protocol::IPV4),
        6 => Some(protocol::IPV6),
        _ => None,
    }
}

/// Sets the traffic class of an IPv4 or IPv6 header and updates the IPv4 checksum. Does nothing if
/// the bytes are not an IP header.
pub fn set_traffic_class(packet: &mut [u8], traffic_class: u8) {
    match packet.first().map(|first| first >> 4) {
        Some(4) if packet.len() >= 20 => {
            let word = u16::from_be_bytes([packet[0], traffic_class]);
            checksum::replace_word(packet, 0, 0, word, 10);
        }
        Some(6) if packet.len() >= 40 => {
            packet[0] = 0x60 | traffic_class >> 4;
            packet[1] = traffic_class << 4 | packet[1] & 0x0f;
        }
        _ => {}
    }
}

fn parse_v4(packet: &[u8]) -> Result<InnerPacket, PacketError> {
    let header: &[u8; 20] = packet.first_chunk().ok_or(PacketError::Truncated)?;
    let header_len = usize::from(header[0] & 0x0f) * 4;
    let total_len = usize::from(u16_at(header, 2));
    if header_len < 20 || total_len < header_len {
        return Err(PacketError::Invalid);
    }
    let upper = packet
        .get(header_len..total_len)
        .ok_or(PacketError::Truncated)?;
    let flags = u16_at(header, 6);
    let fragment = classify_fragment(
        usize::from(flags & 0x1fff) * 8,
        flags & 0x2000 != 0,
        upper.len(),
    )?;
    let protocol = header[9];
    let selectors = PacketSelectors {
        source: IpAddr::from(
            *packet[12..]
                .first_chunk::<4>()
                .ok_or(PacketError::Truncated)?,
        ),
        destination: IpAddr::from(
            *packet[16..]
                .first_chunk::<4>()
                .ok_or(PacketError::Truncated)?,
        ),
        protocol,
        ports: ports(protocol, fragment, upper),
    };
    Ok(InnerPacket {
        selectors,
        total_len,
        upper_offset: header_len,
        traffic_class: header[1],
        hop_limit: header[8],
        dont_fragment: flags & 0x4000 != 0,
        fragment,
    })
}

fn parse_v6(packet: &[u8]) -> Result<InnerPacket, PacketError> {
    let header: &[u8; 40] = packet.first_chunk().ok_or(PacketError::Truncated)?;
    let total_len = header.len() + usize::from(u16_at(header, 4));
    let packet = packet.get(..total_len).ok_or(PacketError::Truncated)?;
    let walked = walk_extension_headers(packet, header[6])?;
    let selectors = PacketSelectors {
        source: IpAddr::from(
            *header[8..]
                .first_chunk::<16>()
                .ok_or(PacketError::Truncated)?,
        ),
        destination: IpAddr::from(
            *header[24..]
                .first_chunk::<16>()
                .ok_or(PacketError::Truncated)?,
        ),
        protocol: walked.protocol,
        ports: ports(walked.protocol, walked.fragment, &packet[walked.offset..]),
    };
    Ok(InnerPacket {
        selectors,
        total_len,
        upper_offset: walked.offset,
        traffic_class: header[0] << 4 | header[1] >> 4,
        hop_limit: header[7],
        dont_fragment: true,
        fragment: walked.fragment,
    })
}

/// The result of walking an IPv6 packet's extension headers.
struct Walked {
    protocol: u8,
    /// At most the length of the packet.
    offset: usize,
    fragment: Fragment,
    has_routing_header: bool,
}

/// Walks to the upper-layer header, or to the end of the fragment header of a non-first fragment.
fn walk_extension_headers(packet: &[u8], first: u8) -> Result<Walked, PacketError> {
    let mut walked = Walked {
        protocol: first,
        offset: 40,
        fragment: Fragment::No,
        has_routing_header: false,
    };
    for _ in 0..=MAX_EXTENSION_HEADERS {
        let len_of = match walked.protocol {
            HOP_BY_HOP | ROUTING | DESTINATION_OPTIONS => |field: u8| (usize::from(field) + 1) * 8,
            AUTHENTICATION => |field: u8| (usize::from(field) + 2) * 4,
            FRAGMENT => |_| 8,
            _ => return Ok(walked),
        };
        let rest = &packet[walked.offset..];
        let &[next, field] = rest.first_chunk().ok_or(PacketError::Truncated)?;
        let header = rest.get(..len_of(field)).ok_or(PacketError::Truncated)?;
        walked.offset += header.len();
        walked.has_routing_header |= walked.protocol == ROUTING;
        if walked.protocol == FRAGMENT {
            let field = u16_at(header, 2);
            let len = packet.len() - walked.offset;
            walked.fragment = classify_fragment(usize::from(field & 0xfff8), field & 1 != 0, len)?;
        }
        walked.protocol = next;
        if walked.fragment == Fragment::Later {
            return Ok(walked);
        }
    }
    Err(PacketError::TooManyHeaders)
}

fn classify_fragment(offset: usize, more: bool, len: usize) -> Result<Fragment, PacketError> {
    match (offset, more) {
        (0, false) => Ok(Fragment::No),
        (0, true) => Ok(Fragment::First),
        _ if offset + len > MAX_LEN => Err(PacketError::Invalid),
        _ => Ok(Fragment::Later),
    }
}

/// Returns the ports, or the message type, if `upper` contains them.
fn ports(protocol: u8, fragment: Fragment, upper: &[u8]) -> Option<(u16, u16)> {
    if fragment == Fragment::Later {
        return None;
    }
    match protocol {
        TCP | UDP | UDP_LITE | SCTP | DCCP => {
            let upper: &[u8; 4] = upper.first_chunk()?;
            Some((u16_at(upper, 0), u16_at(upper, 2)))
        }
        ICMP | ICMPV6 => {
            let type_and_code = u16::from_be_bytes(*upper.first_chunk()?);
            Some((type_and_code, type_and_code))
        }
        MOBILITY => {
            // RFC 6275 §6.1.1.
            let kind = u16::from(*upper.get(2)?) << 8;
            Some((kind, kind))
        }
        _ => None,
    }
}

/// The 16-bit number at `at`; callers ensure that the offset is within the packet.
fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_be_bytes([bytes[at], bytes[at + 1]])
}

#[cfg(test)]
mod tests;
