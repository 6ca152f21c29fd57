//! Translates the peer's address in an inner packet to or from its [alias](evergate_model::alias).
//!
//! Each packet is translated by itself, so fragments need no reassembly and a successor needs no
//! state. Checksums are adjusted, not recomputed: a damaged packet stays damaged (RFC 3022 §4.2).

use crate::{
    checksum::{sum, update},
    icmp,
    packet::{self, Fragment, InnerPacket},
    protocol,
};
use evergate_model::alias::Aliases;
use std::{net::IpAddr, ops::Range};

/// The field of a packet that has the peer's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerEnd {
    /// The packet comes out of the tunnel.
    Source,
    /// The packet goes into the tunnel.
    Destination,
}

/// Translates the peer's address, and that in the packet which an ICMP error quotes. A second call
/// restores the packet. Bytes that are no packet stay as they are.
pub fn translate(packet: &mut [u8], end: PeerEnd, aliases: &Aliases) {
    let Ok(inner) = packet::parse(packet) else {
        return;
    };
    let packet = &mut packet[..inner.total_len];
    translate_header(packet, &inner, end, aliases);
    if let Some((at, quoted)) = icmp::quoted(packet, &inner) {
        let opposite = match end {
            PeerEnd::Source => PeerEnd::Destination,
            PeerEnd::Destination => PeerEnd::Source,
        };
        let quote = &mut packet[at..];
        let before = sum(quote);
        translate_header(quote, &quoted, opposite, aliases);
        let after = sum(quote);
        adjust(packet, inner.upper_offset + 2, before, after);
    }
}

/// Translates one address of a packet, which may be truncated after its IP headers.
fn translate_header(packet: &mut [u8], inner: &InnerPacket, end: PeerEnd, aliases: &Aliases) {
    let old = match end {
        PeerEnd::Source => inner.selectors.source,
        PeerEnd::Destination => inner.selectors.destination,
    };
    let new = aliases.translate(old);
    if new == old {
        return;
    }
    let field = &mut packet[address_field(old, end)];
    let before = sum(field);
    match new {
        IpAddr::V4(address) => field.copy_from_slice(&address.octets()),
        IpAddr::V6(address) => field.copy_from_slice(&address.octets()),
    }
    let after = sum(field);
    if old.is_ipv4() {
        adjust(packet, 10, before, after);
    }
    let upper = inner.selectors.protocol;
    let Some(offset) = checksum_offset(upper, old).filter(|_| inner.fragment != Fragment::Later)
    else {
        return;
    };
    let at = inner.upper_offset + offset;
    // In UDP, zero means that there is no checksum, and a sum of zero is sent as 0xffff.
    let is_udp = matches!(upper, protocol::UDP | packet::UDP_LITE);
    let is_absent = |packet: &[u8]| is_udp && packet.get(at..at + 2) == Some(&[0, 0]);
    if !is_absent(packet) {
        adjust(packet, at, before, after);
        if is_absent(packet) {
            packet[at..at + 2].fill(0xff);
        }
    }
}

fn address_field(like: IpAddr, end: PeerEnd) -> Range<usize> {
    match (like, end) {
        (IpAddr::V4(_), PeerEnd::Source) => 12..16,
        (IpAddr::V4(_), PeerEnd::Destination) => 16..20,
        (IpAddr::V6(_), PeerEnd::Source) => 8..24,
        (IpAddr::V6(_), PeerEnd::Destination) => 24..40,
    }
}

/// The place of the checksum in an upper-layer header, if it covers the addresses.
fn checksum_offset(upper: u8, like: IpAddr) -> Option<usize> {
    match upper {
        protocol::TCP => Some(16),
        protocol::UDP | packet::UDP_LITE | packet::DCCP => Some(6),
        packet::ICMPV6 if like.is_ipv6() => Some(2),
        packet::MOBILITY if like.is_ipv6() => Some(4),
        _ => None,
    }
}

/// Adjusts the checksum at `at`, if the packet is that long, for words whose sum has changed.
fn adjust(packet: &mut [u8], at: usize, before: u16, after: u16) {
    if let Some(field) = packet.get_mut(at..).and_then(<[u8]>::first_chunk_mut) {
        *field = update(u16::from_be_bytes(*field), before, after).to_be_bytes();
    }
}

#[cfg(test)]
mod tests;
