//! Checks a capture: no IV is reused, nothing is in the clear, and retransmissions are
//! byte-identical.
//!
//! The checker does not distinguish ciphers. It treats eight bytes as the IV: the whole IV in
//! counter modes, and the first half in CBC, where distinct IVs collide with a probability of 2^-64
//! per pair. With implicit IVs (RFC 8750) these bytes are ciphertext, but the IV is then the
//! sequence number, which is checked for every packet anyway.

use crate::packet::{Body, Exchange, IkeHeader, Kind, Packet, Parser};
use crate::seen::{Comparison, Seen};
use crate::streams::{Streams, TCP};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Marker in every datagram of the traffic generator. It must never appear on the wire.
pub const MARKER: &[u8] = b"evergate-drill-plaintext";

/// Identifies a key, as far as an outside observer can.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Key {
    /// An ESP key. The receiver chooses the SPI.
    Esp { to: IpAddr, spi: u32 },
    /// The IKE key of the original initiator or of the responder.
    Ike { spis: (u64, u64), initiator: bool },
}

/// The exchange that is not protected (RFC 7296 §3.1).
const IKE_SA_INIT: u8 = 34;
const IKE_SESSION_RESUME: u8 = 38;

/// ICMP and ICMPv6.
const ICMP: [u8; 2] = [1, 58];

/// First octet of inner IPv4 addresses: the drills and the demo use 10.0.0.0/8.
const INNER_V4: u8 = 10;

/// Fragment number and total count of an IKE fragment.
type FragmentPosition = Option<(u16, u16)>;

/// Identifies an IKE message or fragment: key, exchange, Response flag, Message ID and fragment
/// position.
type MessageIdentity = (Key, u8, bool, u32, FragmentPosition);

/// The checker's results. Empty lists mean that the invariants held.
#[derive(Debug, Clone, Default)]
pub struct Findings {
    /// Number of frames checked.
    pub frames_checked: u64,
    /// ESP packets by (source, destination, SPI).
    pub esp: BTreeMap<(IpAddr, IpAddr, u32), u64>,
    /// Messages and packets in TCP.
    pub in_tcp: u64,
    /// ESP packets in UDP (or TCP), and plain.
    pub esp_in_udp: u64,
    /// See `esp_in_udp`.
    pub esp_plain: u64,
    /// Protected IKE messages whose IV was compared.
    pub ike_sealed: u64,
    /// Messages by (source, exchange type, is a response), retransmissions too.
    pub exchanges: BTreeMap<(IpAddr, u8, bool), u64>,
    /// The subset of those messages that are fragments (RFC 7383).
    pub ike_fragments: BTreeMap<(IpAddr, u8, bool), u64>,
    /// Capture time of each message, in microseconds of Unix time.
    pub times: Vec<(u64, IpAddr, u8, bool)>,
    /// Initiator SPIs seen in IKE_SA_INIT requests.
    pub begun: BTreeSet<u64>,
    /// Two different packets under one key and IV.
    pub iv_reuse: Vec<String>,
    /// An ESP sequence number sent twice with different contents.
    pub sequence_reuse: Vec<String>,
    /// Messages under one Message ID with different bytes.
    pub changed_retransmissions: Vec<String>,
    /// Number of byte-identical retransmissions.
    pub retransmissions: u64,
    /// Inner addresses or contents in the clear, once for each frame.
    pub leaks: Vec<String>,
    /// Frames or IKE messages that cannot be parsed.
    pub malformed: u64,
    /// Unprotected messages that report an unknown ESP SPI.
    pub spi_hints: u64,
    /// Packets other than IKE, ESP and ICMP. Includes TCP, even if it carries IKE.
    pub others: u64,
    /// Fragments of outer packets.
    pub fragments: u64,
}

/// Checks captured frames in order.
#[derive(Default)]
pub struct Checker {
    parser: Parser,
    streams: Streams,
    ivs: Seen<(Key, [u8; 8])>,
    sequences: Seen<(Key, u32)>,
    messages: Seen<MessageIdentity>,
    /// Attacker hosts, which may send anything.
    hostile: BTreeSet<IpAddr>,
    /// Whether ESP is meant to be readable.
    integrity_only: bool,
    findings: Findings,
}

impl Checker {
    /// Creates a checker that ignores packets from `hostile` addresses.
    #[must_use]
    pub fn new(hostile: impl IntoIterator<Item = IpAddr>) -> Self {
        Self {
            hostile: hostile.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Allows ESP packets to show their payload (integrity-only ESP). Cleartext in any other packet
    /// is still a leak.
    pub fn expect_integrity_only(&mut self) {
        self.integrity_only = true;
    }

    /// Takes the next frame of the capture.
    pub fn frame(&mut self, at: u64, frame: &[u8]) {
        self.findings.frames_checked += 1;
        let packet = self.parser.frame(at, frame);
        let is_readable = self.integrity_only && packet.as_ref().is_some_and(may_show_esp);
        if let Some(what) = in_clear(frame).filter(|_| !is_readable) {
            self.findings
                .leaks
                .push(format!("{what} in the clear at {at}"));
        }
        if let Some(packet) = packet {
            self.packet(&packet);
        }
    }

    /// Returns the findings so far.
    #[must_use]
    pub fn findings(&self) -> Findings {
        let mut findings = self.findings.clone();
        findings.malformed += self.parser.malformed + self.streams.malformed;
        findings.fragments = self.parser.fragments;
        findings
    }

    fn packet(&mut self, packet: &Packet) {
        if self.hostile.contains(&packet.src) {
            return;
        }
        let is_other = matches!(packet.body, Body::Other(protocol, _) if !ICMP.contains(&protocol));
        self.findings.others += u64::from(is_other);
        match &packet.body {
            Body::Esp { encap, bytes } => self.esp(packet, *encap, bytes),
            Body::Ike(message) => self.ike(packet, message),
            Body::Other(TCP, segment) => {
                for body in self.streams.take(packet.src, packet.dst, segment) {
                    self.findings.in_tcp += 1;
                    let at = packet.at;
                    let src = packet.src;
                    let dst = packet.dst;
                    self.packet(&Packet { at, src, dst, body });
                }
            }
            Body::Keepalive | Body::Other(..) => {}
        }
    }

    fn esp(&mut self, packet: &Packet, encap: bool, bytes: &[u8]) {
        let (Some(spi), Some(sequence), Some(iv)) = (
            word(bytes, 0),
            word(bytes, 4),
            bytes.get(8..16).and_then(|iv| iv.try_into().ok()),
        ) else {
            self.findings.malformed += 1;
            return;
        };
        let key = Key::Esp {
            to: packet.dst,
            spi,
        };
        *self
            .findings
            .esp
            .entry((packet.src, packet.dst, spi))
            .or_default() += 1;
        if encap {
            self.findings.esp_in_udp += 1;
        } else {
            self.findings.esp_plain += 1;
        }
        self.iv(key, iv, bytes);
        if self.sequences.see((key, sequence), bytes) == Comparison::Other {
            let text = format!("{key:?}: sequence number {sequence} twice");
            self.findings.sequence_reuse.push(text);
        }
    }

    fn ike(&mut self, packet: &Packet, message: &[u8]) {
        let Some(header) = IkeHeader::parse(message) else {
            self.findings.malformed += 1;
            return;
        };
        // INVALID_SPI for a late ESP packet has no SPIs and is no exchange (RFC 7296 §1.5).
        if message.starts_with(&[0; 16]) {
            self.findings.spi_hints += 1;
            return;
        }
        let count = (packet.src, header.exchange, header.response);
        *self.findings.exchanges.entry(count).or_default() += 1;
        self.findings
            .times
            .push((packet.at, count.0, count.1, count.2));
        let place = header.fragment(message);
        if place.is_some() {
            *self.findings.ike_fragments.entry(count).or_default() += 1;
        }
        let is_first = matches!(header.exchange, IKE_SA_INIT | IKE_SESSION_RESUME);
        if is_first && header.initiator {
            self.findings.begun.insert(header.spis.0);
        }
        let key = Key::Ike {
            spis: header.spis,
            initiator: header.initiator,
        };
        if let Some(iv) = header.iv(message) {
            self.findings.ike_sealed += 1;
            self.iv(key, iv, message);
        } else if !header.response || header.spis.1 == 0 || !is_first {
            // An IKE_SA_INIT request may be resent with a cookie or a different group (RFC
            // 7296 §2.6, §1.2), and each gets its own response. Later unprotected messages do not
            // come from the IKE SA (§2.21.4).
            return;
        }
        let name = (key, header.exchange, header.response, header.id, place);
        match self.messages.see(name, message) {
            Comparison::Again => self.findings.retransmissions += 1,
            Comparison::Other if !header.is_empty_informational(message) => {
                let text = format!("{name:?} was retransmitted with different bytes");
                self.findings.changed_retransmissions.push(text);
            }
            Comparison::First | Comparison::Other => {}
        }
    }

    fn iv(&mut self, key: Key, iv: [u8; 8], packet: &[u8]) {
        if self.ivs.see((key, iv), packet) == Comparison::Other {
            let text = format!("{key:?}: IV {iv:02x?} in two packets");
            self.findings.iv_reuse.push(text);
        }
    }
}

impl Findings {
    /// Counts the matching messages that `from` sent, including retransmissions.
    #[must_use]
    pub fn count(&self, from: &str, exchange: Exchange, kind: Kind) -> u64 {
        let Ok(from) = from.parse::<IpAddr>() else {
            return 0;
        };
        let key = (from, exchange as u8, kind == Kind::Response);
        self.exchanges.get(&key).copied().unwrap_or(0)
    }

    /// Counts the fragments of matching messages that `from` sent, including retransmissions.
    #[must_use]
    pub fn fragments_of(&self, from: &str, exchange: Exchange, kind: Kind) -> u64 {
        let Ok(from) = from.parse::<IpAddr>() else {
            return 0;
        };
        let key = (from, exchange as u8, kind == Kind::Response);
        self.ike_fragments.get(&key).copied().unwrap_or(0)
    }

    /// Counts the IKE_SA_INIT and IKE_AUTH messages from any sender after `at`.
    #[must_use]
    pub fn authentications_after(&self, at: u64) -> usize {
        let initial = |exchange: u8| exchange == 34 || exchange == 35;
        self.times
            .iter()
            .filter(|t| t.0 > at && initial(t.2))
            .count()
    }

    /// ESP packets that `from` sent.
    #[must_use]
    pub fn esp_from(&self, from: &str) -> u64 {
        let from: Option<IpAddr> = from.parse().ok();
        let sent = self
            .esp
            .iter()
            .filter(|((src, _, _), _)| Some(*src) == from);
        sent.map(|(_, count)| count).sum()
    }
}

fn is_inner(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.octets()[0] == INNER_V4,
        IpAddr::V6(v6) => v6.octets()[0] == 0xfd,
    }
}

/// Whether a packet is ESP, or ICMP between outer addresses: the host of a killed member quotes the
/// ESP that it no longer accepts.
fn may_show_esp(packet: &Packet) -> bool {
    let is_outer = !is_inner(packet.src) && !is_inner(packet.dst);
    match packet.body {
        Body::Esp { .. } => is_outer,
        Body::Other(protocol, _) => is_outer && ICMP.contains(&protocol),
        Body::Ike(_) | Body::Keepalive => false,
    }
}

/// Describes a leak in a frame, if any: plaintext contents, or inner addresses in its own header
/// (IP or ARP) or in an embedded IPv4 header.
fn in_clear(frame: &[u8]) -> Option<String> {
    let v4 = |at: usize| frame.get(at..at + 4)?.try_into().ok().map(<[u8; 4]>::into);
    let v6 = |at: usize| {
        frame
            .get(at..at + 16)?
            .try_into()
            .ok()
            .map(<[u8; 16]>::into)
    };
    let addresses: [Option<IpAddr>; 2] = match frame.get(12..14)? {
        [0x08, 0x00] => [v4(26), v4(30)],
        [0x08, 0x06] => [v4(28), v4(38)],
        [0x86, 0xdd] => [v6(22), v6(38)],
        _ => [None, None],
    };
    if let [Some(from), Some(to)] = addresses
        && (is_inner(from) || is_inner(to))
    {
        return Some(format!("{from} to {to}"));
    }
    if frame.windows(MARKER.len()).any(|w| w == MARKER) {
        return Some("contents".to_owned());
    }
    let header = frame.windows(20).skip(14).find(|w| is_inner_header(w))?;
    Some(format!("the inner header {header:02x?}"))
}

/// Whether the bytes are an IPv4 header without options between two inner addresses. Checks
/// version, length, protocol, addresses and checksum, because an address alone would occur in
/// ciphertext by chance.
fn is_inner_header(header: &[u8]) -> bool {
    let inner = |at: usize| header[at] == INNER_V4;
    header[0] == 0x45
        && matches!(header[9], 1 | 6 | 17)
        && inner(12)
        && inner(16)
        && checksum(header) == 0xffff
}

/// The ones' complement sum of a header; 0xffff if its checksum is right (RFC 791 §3.1).
fn checksum(header: &[u8]) -> u16 {
    let words = header.as_chunks::<2>().0.iter();
    let sum: u32 = words.map(|w| u32::from(u16::from_be_bytes(*w))).sum();
    let folded = (sum & 0xffff) + (sum >> 16);
    u16::try_from((folded & 0xffff) + (folded >> 16)).unwrap_or_default()
}

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

#[cfg(test)]
mod tests;
