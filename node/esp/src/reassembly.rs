//! Reassembles packets that the local kernel fragmented, since transport mode protects whole
//! packets (RFC 4303 §3.1.1).
//!
//! The kernel delivers a packet's fragments in order, so only that order is supported.

use crate::{
    checksum,
    packet::{Fragment, InnerPacket},
};
use std::{collections::VecDeque, net::IpAddr};

/// Maximum number of incomplete packets; one more evicts the oldest. The kernel finishes one packet
/// before starting the next, unless it drops a fragment or uses several CPUs.
const UNFINISHED: usize = 32;
/// Maximum packet length.
const MAX_LEN: usize = 65_535;

const IPV4_HEADER_LEN: usize = 20;
const IPV6_HEADER_LEN: usize = 40;
const FRAGMENT_HEADER_LEN: usize = 8;
const FRAGMENT: u8 = 44;

/// The key shared by all fragments of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ReassemblyKey {
    source: IpAddr,
    destination: IpAddr,
    id: u32,
    protocol: u8,
}

/// A parsed fragment.
struct IpFragment<'a> {
    key: ReassemblyKey,
    /// Offset of its bytes in the whole payload.
    offset: usize,
    more: bool,
    bytes: &'a [u8],
}

/// A partly reassembled packet.
struct Unfinished {
    key: ReassemblyKey,
    /// Header and payload so far.
    packet: Vec<u8>,
    header_len: usize,
}

/// The outcome of adding a fragment.
#[derive(Debug, PartialEq, Eq)]
pub enum ReassemblyOutcome {
    /// More fragments are needed.
    Waits,
    /// The packet is complete.
    Whole(Vec<u8>),
    /// The fragment is out of order, or has options or extension headers. The packet is abandoned.
    Lost,
}

/// Reassembly state for incomplete packets.
#[derive(Default)]
pub struct Reassembler {
    unfinished: VecDeque<Unfinished>,
}

impl Reassembler {
    /// Whether a fragment belongs to a packet whose first fragment was added.
    pub fn waits_for(&self, packet: &[u8], inner: &InnerPacket) -> bool {
        inner.fragment == Fragment::Later
            && parse_fragment(packet, inner).is_some_and(|part| self.position(&part.key).is_some())
    }

    /// Adds a fragment. Also returns whether another packet was evicted.
    pub fn add(&mut self, packet: &[u8], inner: &InnerPacket) -> (ReassemblyOutcome, bool) {
        let Some(part) = parse_fragment(packet, inner) else {
            return (ReassemblyOutcome::Lost, false);
        };
        let at = self.position(&part.key);
        if part.offset == 0 {
            let given_up = self.begin(packet, &part, at);
            return (ReassemblyOutcome::Waits, given_up);
        }
        let Some(mut before) = at.and_then(|at| self.unfinished.remove(at)) else {
            return (ReassemblyOutcome::Lost, false);
        };
        let so_far = before.packet.len() - before.header_len;
        if part.offset != so_far || before.packet.len() + part.bytes.len() > MAX_LEN {
            return (ReassemblyOutcome::Lost, false);
        }
        before.packet.extend_from_slice(part.bytes);
        if part.more {
            self.unfinished.push_back(before);
            return (ReassemblyOutcome::Waits, false);
        }
        finish(&mut before.packet, before.header_len);
        (ReassemblyOutcome::Whole(before.packet), false)
    }

    /// Starts a packet from its first fragment.
    fn begin(&mut self, packet: &[u8], part: &IpFragment<'_>, before: Option<usize>) -> bool {
        let stale = before.and_then(|at| self.unfinished.remove(at)).is_some();
        let full = self.unfinished.len() >= UNFINISHED && self.unfinished.pop_front().is_some();
        let (header_len, protocol_at) = match part.key.source {
            IpAddr::V4(_) => (IPV4_HEADER_LEN, 9),
            IpAddr::V6(_) => (IPV6_HEADER_LEN, 6),
        };
        let mut whole = packet[..header_len].to_vec();
        whole[protocol_at] = part.key.protocol;
        whole.extend_from_slice(part.bytes);
        self.unfinished.push_back(Unfinished {
            key: part.key,
            packet: whole,
            header_len,
        });
        stale || full
    }

    fn position(&self, key: &ReassemblyKey) -> Option<usize> {
        self.unfinished.iter().position(|u| u.key == *key)
    }
}

/// Parses a fragment that has no IPv4 options and no extension header except the fragment header.
fn parse_fragment<'a>(packet: &'a [u8], inner: &InnerPacket) -> Option<IpFragment<'a>> {
    let packet = packet.get(..inner.total_len)?;
    let (source, destination) = (inner.selectors.source, inner.selectors.destination);
    let word = |at: usize| Some(u16::from_be_bytes([*packet.get(at)?, *packet.get(at + 1)?]));
    if source.is_ipv4() {
        let flags = word(6)?;
        let bytes = packet.get(IPV4_HEADER_LEN..)?;
        return (packet[0] == 0x45).then_some(IpFragment {
            key: ReassemblyKey {
                source,
                destination,
                id: word(4)?.into(),
                protocol: packet[9],
            },
            offset: usize::from(flags & 0x1fff) * 8,
            more: flags & 0x2000 != 0,
            bytes,
        });
    }
    let (header, bytes) = packet
        .get(IPV6_HEADER_LEN..)?
        .split_first_chunk::<FRAGMENT_HEADER_LEN>()?;
    let &[protocol, _, high, low, a, b, c, d] = header;
    let field = u16::from_be_bytes([high, low]);
    (packet[6] == FRAGMENT).then_some(IpFragment {
        key: ReassemblyKey {
            source,
            destination,
            id: u32::from_be_bytes([a, b, c, d]),
            protocol,
        },
        offset: usize::from(field & 0xfff8),
        more: field & 1 != 0,
        bytes,
    })
}

/// Rewrites the header for the reassembled packet.
fn finish(packet: &mut [u8], header_len: usize) {
    let len = |len: usize| u16::try_from(len).unwrap_or(u16::MAX).to_be_bytes();
    if header_len == IPV6_HEADER_LEN {
        let payload = len(packet.len() - IPV6_HEADER_LEN);
        packet[4..6].copy_from_slice(&payload);
        return;
    }
    let total = len(packet.len());
    packet[2..4].copy_from_slice(&total);
    packet[6..8].fill(0);
    packet[10..12].fill(0);
    let sum = checksum::checksum(&packet[..IPV4_HEADER_LEN], 0);
    packet[10..12].copy_from_slice(&sum.to_be_bytes());
}

#[cfg(test)]
mod tests;
