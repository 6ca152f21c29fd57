//! Collects the fragments of inner packets. Transport mode protects whole packets (RFC 4303
//! §3.1.1), and only a packet's first fragment has the ports that selectors ask for (RFC 4301 §7).
//!
//! Fragments may come in any order. Overlapping fragments cause their packet to be dropped
//! (RFC 5722), so no fragment can rewrite the ports that were checked.

use crate::{
    checksum,
    packet::{Fragment, InnerPacket},
};
use evergate_model::Lane;
use std::{collections::VecDeque, net::IpAddr, ops::Range};

evergate_catalog::limits! {
    /// Inner packets in reassembly, each direction. One more evicts the oldest.
    const UNFINISHED: usize = 128;
    /// Fragments of one inner packet. Enough for the longest packet at an MTU of 576.
    const MAX_FRAGMENTS: usize = 128;
    /// Bytes kept for the reassembly of one inner packet. Enough for the longest packet, with the
    /// headers of all its fragments.
    const MAX_KEPT: usize = 80 << 10;
    /// Milliseconds for which an inner packet waits for its fragments. Identifications are soon
    /// used again.
    const LIFETIME_MS: u64 = 2000;
}
/// Maximum packet length.
const MAX_LEN: usize = 65_535;

const IPV6_HEADER_LEN: usize = 40;
const FRAGMENT_HEADER_LEN: usize = 8;
const FRAGMENT: u8 = 44;
/// The extension headers that may precede a fragment header (RFC 8200 §4.5).
const PER_FRAGMENT: [u8; 3] = [0, 43, 60];

/// The origin of fragments. Fragments of different origins are never reassembled together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// From this host or its networks.
    Lane(Lane),
    /// From a peer, on the SA with this SPI.
    Sa(u32),
}

/// The key shared by all fragments of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ReassemblyKey {
    origin: Origin,
    source: IpAddr,
    destination: IpAddr,
    /// The identification, and in IPv4 the protocol.
    id: u32,
}

/// A fragment as it came.
#[derive(Debug, PartialEq, Eq)]
struct Piece {
    bytes: Vec<u8>,
    /// The fragment's range in the whole payload. The data is at the end of `bytes`.
    part: Range<usize>,
    more: bool,
    /// In IPv6, the offset of the Next Header field that announces the fragment header.
    announced_at: Option<usize>,
}

impl Piece {
    fn payload_at(&self) -> usize {
        self.bytes.len() - self.part.len()
    }
}

struct Unfinished {
    key: ReassemblyKey,
    begun_ms: u64,
    /// In the order of their offsets.
    pieces: Vec<Piece>,
}

/// All fragments of a packet.
#[derive(Debug, PartialEq, Eq)]
pub struct Fragments(Vec<Piece>);

/// The outcome of adding a fragment.
#[derive(Debug, PartialEq, Eq)]
pub enum ReassemblyOutcome {
    /// More fragments are needed.
    Waits,
    /// The packet is complete.
    Whole(Fragments),
    /// The fragment contradicts others or exceeds a limit. The packet is abandoned.
    Lost,
}

/// Reassembly state for incomplete packets, oldest first.
#[derive(Default)]
pub struct Reassembler {
    unfinished: VecDeque<Unfinished>,
}

impl Reassembler {
    /// Adds a fragment at a time in milliseconds. Also returns how many other packets were given
    /// up, for their age or for room.
    pub fn add(
        &mut self,
        origin: Origin,
        packet: &[u8],
        inner: &InnerPacket,
        now_ms: u64,
    ) -> (ReassemblyOutcome, usize) {
        let Some((id, piece)) = parse_fragment(packet, inner) else {
            return (ReassemblyOutcome::Lost, 0);
        };
        let key = ReassemblyKey {
            origin,
            source: inner.selectors.source,
            destination: inner.selectors.destination,
            id,
        };
        let is_old = |u: &&Unfinished| now_ms.saturating_sub(u.begun_ms) > LIFETIME_MS;
        let mut given_up = self.unfinished.iter().take_while(is_old).count();
        self.unfinished.drain(..given_up);
        let known = self.unfinished.iter().rposition(|u| u.key == key);
        let at = known.unwrap_or_else(|| {
            if self.unfinished.len() >= UNFINISHED {
                self.unfinished.pop_front();
                given_up += 1;
            }
            self.unfinished.push_back(Unfinished {
                key,
                begun_ms: now_ms,
                pieces: Vec::new(),
            });
            self.unfinished.len() - 1
        });
        let outcome = self.unfinished[at].add(piece);
        if outcome != ReassemblyOutcome::Waits {
            self.unfinished.remove(at);
        }
        (outcome, given_up)
    }
}

impl Unfinished {
    fn add(&mut self, piece: Piece) -> ReassemblyOutcome {
        let pieces = &mut self.pieces;
        if pieces.contains(&piece) {
            return ReassemblyOutcome::Waits;
        }
        let at = pieces.partition_point(|p| p.part.start < piece.part.start);
        pieces.insert(at, piece);
        let pairs = || pieces.iter().zip(&pieces[1..]);
        let kept: usize = pieces.iter().map(|p| p.bytes.len()).sum();
        let first = &pieces[0];
        let last = &pieces[pieces.len() - 1];
        if pairs().any(|(a, b)| !a.more || a.part.end > b.part.start)
            || pieces.len() > MAX_FRAGMENTS
            || kept > MAX_KEPT
            || first.payload_at() + last.part.end > MAX_LEN
        {
            return ReassemblyOutcome::Lost;
        }
        if first.part.start > 0 || last.more || pairs().any(|(a, b)| a.part.end < b.part.start) {
            return ReassemblyOutcome::Waits;
        }
        ReassemblyOutcome::Whole(Fragments(std::mem::take(pieces)))
    }
}

impl Fragments {
    /// The first fragment, which has the ports.
    pub fn first(&self) -> &[u8] {
        &self.0[0].bytes
    }

    /// The fragments as they came, in the order of their offsets.
    pub fn into_packets(self) -> impl Iterator<Item = Vec<u8>> {
        self.0.into_iter().map(|piece| piece.bytes)
    }

    /// Returns the reassembled packet. In IPv4, the packet may be fragmented again.
    pub fn join(&self) -> Vec<u8> {
        let first = &self.0[0];
        let header_len = first.payload_at();
        let mut packet = first.bytes[..header_len].to_vec();
        if let Some(at) = first.announced_at {
            packet[at] = packet[header_len - FRAGMENT_HEADER_LEN];
            packet.truncate(header_len - FRAGMENT_HEADER_LEN);
        }
        for piece in &self.0 {
            packet.extend_from_slice(&piece.bytes[piece.payload_at()..]);
        }
        let field = |len: usize| u16::try_from(len).unwrap_or(u16::MAX).to_be_bytes();
        let len = packet.len();
        if first.announced_at.is_some() {
            packet[4..6].copy_from_slice(&field(len - IPV6_HEADER_LEN));
            return packet;
        }
        packet[2..4].copy_from_slice(&field(len));
        packet[6..8].fill(0);
        packet[10..12].fill(0);
        let sum = checksum::checksum(&packet[..header_len], 0);
        packet[10..12].copy_from_slice(&sum.to_be_bytes());
        packet
    }
}

/// Copies a fragment, and returns it with the identification of its packet.
fn parse_fragment(packet: &[u8], inner: &InnerPacket) -> Option<(u32, Piece)> {
    let packet = packet.get(..inner.total_len)?;
    let (id, offset, more, payload_at, announced_at) = if inner.selectors.source.is_ipv4() {
        let &[_, _, _, _, a, b, high, low, _, protocol] = packet.first_chunk()?;
        let flags = u16::from_be_bytes([high, low]);
        let id = u32::from_be_bytes([0, protocol, a, b]);
        let more = flags & 0x2000 != 0;
        (id, (flags & 0x1fff) * 8, more, inner.upper_offset, None)
    } else {
        let (announced_at, at) = fragment_header(packet)?;
        let &[_, _, high, low, a, b, c, d] = packet.get(at..)?.first_chunk()?;
        let field = u16::from_be_bytes([high, low]);
        let id = u32::from_be_bytes([a, b, c, d]);
        let more = field & 1 != 0;
        let payload_at = at + FRAGMENT_HEADER_LEN;
        (id, field & 0xfff8, more, payload_at, Some(announced_at))
    };
    let offset = usize::from(offset);
    let len = packet.len().checked_sub(payload_at)?;
    // A second fragment header could make the two disagree.
    let is_sound = len > 0 && (offset == 0) == (inner.fragment == Fragment::First);
    let piece = || Piece {
        bytes: packet.to_vec(),
        part: offset..offset + len,
        more,
        announced_at,
    };
    is_sound.then(|| (id, piece()))
}

/// Returns the offsets of the field that announces an IPv6 fragment header, and of that header.
fn fragment_header(packet: &[u8]) -> Option<(usize, usize)> {
    let mut announced_at = 6;
    let mut at = IPV6_HEADER_LEN;
    while PER_FRAGMENT.contains(packet.get(announced_at)?) {
        announced_at = at;
        at += (usize::from(*packet.get(at + 1)?) + 1) * 8;
    }
    (packet[announced_at] == FRAGMENT).then_some((announced_at, at))
}

#[cfg(test)]
mod tests;
