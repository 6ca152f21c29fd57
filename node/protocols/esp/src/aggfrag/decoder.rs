//! Decodes AGGFRAG payloads.
//!
//! Whole packets are passed on at once, and only fragments wait: the first method of RFC 9347 §2.5.
//! A packet is complete as soon as its own fragments are there. So neither a lost payload nor the
//! jump in sequence numbers after a takeover delays other packets, and no timer is needed.

use super::HEADER_LEN;
use std::mem;

/// Length of the header with congestion information, which is ignored (RFC 9347 §6.1.2).
const CONGESTION_HEADER_LEN: usize = 24;
evergate_catalog::limits! {
    /// Bytes of IP-TFS fragments that wait, per Child SA. Two of the longest packets.
    const MAX_KEPT: usize = 128 << 10;
}

/// An authentic payload that violates RFC 9347 §6.1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AggfragError {
    /// The payload is shorter than its header.
    #[error("the AGGFRAG header is truncated")]
    Truncated,
    /// The sub-type is neither 0 nor 1.
    #[error("AGGFRAG sub-type {0} is unknown")]
    SubType(u8),
    /// A data block has an unknown type, or is shorter than an IP header.
    #[error("a data block is neither an IP packet nor padding")]
    DataBlock,
}

/// A block decoded from a payload. A packet is as long as its IP header says, and otherwise
/// unchecked.
pub enum Block<'p, 'd> {
    /// A packet that lies in the payload.
    Whole(&'p mut [u8]),
    /// A packet that was put together from fragments.
    Joined(&'d mut [u8]),
    /// A fragment is given up: the rest of its packet is lost, late, or does not fit it.
    Lost,
}

/// The fragments of one SA that wait for others.
pub struct Decoder {
    window: u64,
    /// The highest sequence number so far.
    newest: u64,
    /// Packets whose beginning is there. Without loss or reordering there is at most one.
    begun: Vec<Begun>,
    /// Payloads that may have overtaken the one that they continue.
    early: Vec<Continuation<Vec<u8>>>,
    /// The buffer of the last joined packet, for the next.
    spare: Vec<u8>,
}

/// The beginning of a packet.
struct Begun {
    /// The sequence number of the payload that continues the packet.
    next: u64,
    bytes: Vec<u8>,
}

/// The part of a payload that continues a packet begun earlier.
struct Continuation<B> {
    seq: u64,
    /// The BlockOffset: how much of the packet was left. Zero in an all-pad payload, which may
    /// stand between fragments (RFC 9347 §2.2.3).
    left: usize,
    bytes: B,
}

/// The state of a packet after a payload has continued it.
enum Progress {
    Waits,
    Complete,
    /// The packet's length and the BlockOffset disagree.
    Inconsistent,
}

impl Decoder {
    /// A decoder that waits for a payload until more than `window` later ones have arrived.
    pub fn new(window: u8) -> Self {
        Self {
            window: window.into(),
            newest: 0,
            begun: Vec::new(),
            early: Vec::new(),
            spare: Vec::new(),
        }
    }

    /// Passes on the packets that the payload with this sequence number holds or completes.
    ///
    /// # Errors
    /// If the payload is malformed. The packets before the fault have been passed on.
    pub fn decode<'p>(
        &mut self,
        seq: u64,
        payload: &'p mut [u8],
        mut pass: impl FnMut(Block<'p, '_>),
    ) -> Result<(), AggfragError> {
        let (left, blocks) = split_header(payload)?;
        self.newest = self.newest.max(seq);
        let is_all_pad = left == 0 && blocks.first().is_none_or(|first| first >> 4 == 0);
        let (bytes, rest) = blocks.split_at_mut(left.min(blocks.len()));
        if left > 0 || is_all_pad {
            let bytes = &*bytes;
            self.continued(&Continuation { seq, left, bytes }, &mut pass);
        }
        let result = self.new_blocks(seq, rest, &mut pass);
        self.give_up(&mut pass);
        result
    }

    /// Bytes of fragments that wait.
    pub fn kept(&self) -> usize {
        let begun = self.begun.iter().map(|b| b.bytes.len());
        begun.chain(self.early.iter().map(|e| e.bytes.len())).sum()
    }

    /// Adds a continuation to its packet, or keeps it until the payload before it arrives.
    fn continued<'p>(&mut self, part: &Continuation<&[u8]>, pass: &mut impl FnMut(Block<'p, '_>)) {
        if let Some(at) = self.begun.iter().position(|b| b.next == part.seq) {
            let mut begun = self.begun.remove(at);
            let progress = begun.append(part.left, part.bytes);
            self.settle(begun, progress, pass);
        } else if self.early.iter().all(|e| e.seq != part.seq) {
            self.early.push(Continuation {
                seq: part.seq,
                left: part.left,
                bytes: part.bytes.to_vec(),
            });
        }
    }

    /// Walks the data blocks that begin in a payload.
    fn new_blocks<'p>(
        &mut self,
        seq: u64,
        mut rest: &'p mut [u8],
        pass: &mut impl FnMut(Block<'p, '_>),
    ) -> Result<(), AggfragError> {
        while rest.first().is_some_and(|first| first >> 4 != 0) {
            let Some(len) = packet_len(rest)?.filter(|len| *len <= rest.len()) else {
                let mut bytes = mem::take(&mut self.spare);
                bytes.clear();
                bytes.extend_from_slice(rest);
                let next = seq.saturating_add(1);
                self.settle(Begun { next, bytes }, Progress::Waits, pass);
                break;
            };
            let (packet, behind) = rest.split_at_mut(len);
            pass(Block::Whole(packet));
            rest = behind;
        }
        Ok(())
    }

    /// Continues a packet with the payloads that came early, and passes it on or keeps it.
    fn settle<'p>(
        &mut self,
        mut begun: Begun,
        mut progress: Progress,
        pass: &mut impl FnMut(Block<'p, '_>),
    ) {
        while matches!(progress, Progress::Waits)
            && let Some(at) = self.early.iter().position(|e| e.seq == begun.next)
        {
            let part = self.early.remove(at);
            progress = begun.append(part.left, &part.bytes);
        }
        match progress {
            // Without a replay window, a payload can come any number of times.
            Progress::Waits if self.begun.iter().all(|b| b.next != begun.next) => {
                return self.begun.push(begun);
            }
            Progress::Complete => pass(Block::Joined(&mut begun.bytes)),
            Progress::Waits | Progress::Inconsistent => pass(Block::Lost),
        }
        self.spare = begun.bytes;
    }

    /// Drops the fragments that the window has passed, and those for which there is no room.
    fn give_up<'p>(&mut self, pass: &mut impl FnMut(Block<'p, '_>)) {
        let oldest = self.newest.saturating_sub(self.window);
        let mut lost = self.begun.extract_if(.., |b| b.next < oldest).count();
        let passed = self.early.extract_if(.., |e| e.seq <= oldest);
        lost += passed.filter(|e| e.left > 0).count();
        while self.kept() > MAX_KEPT {
            match self.early.iter().position(|e| e.left > 0) {
                Some(at) => drop(self.early.remove(at)),
                None => drop(self.begun.remove(0)),
            }
            lost += 1;
        }
        (0..lost).for_each(|_| pass(Block::Lost));
    }
}

impl Begun {
    /// Appends the start of the next payload, whose BlockOffset gives `left` bytes as missing.
    fn append(&mut self, left: usize, bytes: &[u8]) -> Progress {
        self.next = self.next.saturating_add(1);
        if left == 0 {
            return Progress::Waits;
        }
        let total = self.bytes.len() + left;
        self.bytes.extend_from_slice(bytes);
        match (packet_len(&self.bytes), self.bytes.len() == total) {
            (Ok(Some(len)), true) if len == total => Progress::Complete,
            (Ok(len), false) if len.is_none_or(|len| len == total) => Progress::Waits,
            _ => Progress::Inconsistent,
        }
    }
}

/// Returns the BlockOffset and the data blocks.
fn split_header(payload: &mut [u8]) -> Result<(usize, &mut [u8]), AggfragError> {
    let &[sub_type, _, high, low] = payload.first_chunk().ok_or(AggfragError::Truncated)?;
    let header_len = match sub_type {
        0 => HEADER_LEN,
        1 => CONGESTION_HEADER_LEN,
        other => return Err(AggfragError::SubType(other)),
    };
    let blocks = payload.get_mut(header_len..);
    let offset = usize::from(u16::from_be_bytes([high, low]));
    Ok((offset, blocks.ok_or(AggfragError::Truncated)?))
}

/// The length of the packet that begins with these bytes; `None` if the bytes end before the length
/// field.
fn packet_len(start: &[u8]) -> Result<Option<usize>, AggfragError> {
    let field = |at: usize| {
        let bytes = start.get(at..)?.first_chunk()?;
        Some(usize::from(u16::from_be_bytes(*bytes)))
    };
    match start.first().map(|first| first >> 4) {
        Some(4) if field(2).is_none_or(|len| len >= 20) => Ok(field(2)),
        Some(6) => Ok(field(4).map(|len| 40 + len)),
        _ => Err(AggfragError::DataBlock),
    }
}
