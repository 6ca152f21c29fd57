//! The anti-replay window (RFC 4303 §3.4.3, Appendix A).

use evergate_crypto::prefetch;
use std::sync::{
    OnceLock,
    atomic::{AtomicU64, Ordering},
};

evergate_catalog::limits! {
    /// Largest replay window, in packets. The window takes memory in each Child SA.
    const MAX_WINDOW: usize = 4096;
}

/// The reason why a sequence number is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Replayed {
    /// The number was received before.
    #[error("the sequence number was received before")]
    Duplicate,
    /// The number is left of the window, so it may have been received.
    #[error("the sequence number is older than the window")]
    TooOld,
    /// Zero is never sent.
    #[error("the sequence number is zero")]
    Zero,
}

/// Tracks received sequence numbers. The last `size` numbers up to the right edge are tracked
/// individually; older ones are rejected.
///
/// The window is thread-safe, and lock-free once the first authentic packet has allocated its ring.
/// Each word of the ring holds the index of a *block* of 32 numbers and a bitmap of those received,
/// and is updated atomically. The right edge advances before a word is reused for a later block. A
/// thread that finds a different block in a word, and then an edge that still has its number in the
/// window, therefore knows that the other block is older. A bit is set only in the same word value
/// in which it was found clear, so no interleaving accepts a number twice.
///
/// ```
/// use evergate_esp::{ReplayWindow, Replayed};
///
/// let window = ReplayWindow::new(64);
/// window.update(100)?;
/// window.update(99)?;
/// assert_eq!(window.check(99), Err(Replayed::Duplicate));
/// assert_eq!(window.check(1), Err(Replayed::TooOld));
/// # Ok::<(), Replayed>(())
/// ```
#[derive(Debug)]
pub struct ReplayWindow {
    right_edge: AtomicU64,
    /// All numbers up to this one are rejected.
    floor: AtomicU64,
    /// The length of the ring: one more than the size in blocks, because the window may start
    /// mid-block. Zero if anti-replay protection is disabled.
    words: usize,
    /// Allocated on first use, because a standby's SAs and idle ones receive nothing.
    ring: OnceLock<Box<[AtomicU64]>>,
}

/// Sequence numbers per word.
const BLOCK: u64 = 32;
/// Words in the ring of a default-size window.
const USUAL_WORDS: usize = ReplayWindow::DEFAULT_SIZE / 32 + 1;

/// Returns the word for the block of `seq`, which later blocks reuse.
fn word_of(ring: &[AtomicU64], seq: u64) -> &AtomicU64 {
    let place = match ring.len() {
        // The constant length avoids a division.
        USUAL_WORDS => seq / BLOCK % USUAL_WORDS as u64,
        words => seq / BLOCK % words as u64,
    };
    &ring[usize::try_from(place).expect("below the length")]
}

/// Marks `seq` in a word of the same or an older block. The word stores its block modulo 2^32, so a
/// block exactly that much older looks the same. That can wrongly reject up to 32 numbers, but
/// never accept a replay.
fn mark(word: u64, seq: u64) -> Result<u64, Replayed> {
    let [tag, marks] = halves(word);
    let block = halves(seq / BLOCK)[1];
    let mark = 1 << (seq % BLOCK);
    let marks = if tag == block { marks } else { 0 };
    if marks & mark != 0 {
        return Err(Replayed::Duplicate);
    }
    Ok(u64::from(block) << 32 | u64::from(marks | mark))
}

impl ReplayWindow {
    /// The default size.
    pub const DEFAULT_SIZE: usize = 1024;
    /// The smallest size.
    pub const MIN_SIZE: usize = 64;
    /// The largest size.
    pub const MAX_SIZE: usize = MAX_WINDOW;

    /// An empty window. `size` is brought into `MIN_SIZE..=MAX_SIZE` and rounded up to a multiple
    /// of 64.
    pub fn new(size: usize) -> Self {
        let size = size.clamp(Self::MIN_SIZE, Self::MAX_SIZE);
        Self {
            words: size.next_multiple_of(64) / 32 + 1,
            ..Self::off()
        }
    }

    /// A window that accepts every number, including replays (RFC 4303 §3.4.3). It keeps only the
    /// right edge, from which the high half of a number is inferred.
    pub fn off() -> Self {
        Self {
            right_edge: AtomicU64::new(0),
            floor: AtomicU64::new(0),
            words: 0,
            ring: OnceLock::new(),
        }
    }

    pub(crate) fn is_off(&self) -> bool {
        self.words == 0
    }

    /// Returns the window size in sequence numbers.
    pub fn size(&self) -> usize {
        self.words.saturating_sub(1) * 32
    }

    /// The highest number received (or resumed from); 0 before the first.
    pub fn right_edge(&self) -> u64 {
        self.right_edge.load(Ordering::Acquire)
    }

    /// Prefetches the word in which the next number will most likely be marked.
    pub(crate) fn warm(&self) {
        if let Some(ring) = self.ring.get() {
            prefetch(word_of(ring, self.right_edge()));
        }
    }

    /// After a takeover: rejects all sequence numbers at or below `edge`, seen or not. Never moves
    /// backwards.
    pub fn resume_from(&self, edge: u64) {
        self.floor.fetch_max(edge, Ordering::AcqRel);
        self.right_edge.fetch_max(edge, Ordering::AcqRel);
    }

    /// Whether `seq` could be accepted. Changes nothing: the packet is not authenticated yet.
    ///
    /// # Errors
    /// See [`Replayed`].
    pub fn check(&self, seq: u64) -> Result<(), Replayed> {
        if self.is_off() {
            return Ok(());
        }
        let ring = self.ring.get();
        let word = ring.map_or(0, |ring| word_of(ring, seq).load(Ordering::Acquire));
        self.check_edges(seq)?;
        mark(word, seq).map(|_| ())
    }

    fn check_edges(&self, seq: u64) -> Result<(), Replayed> {
        if seq == 0 {
            return Err(Replayed::Zero);
        }
        let edge = self.right_edge();
        if edge.saturating_sub(seq) >= self.size() as u64 {
            return Err(Replayed::TooOld);
        }
        if seq <= self.floor.load(Ordering::Acquire) {
            return Err(Replayed::Duplicate);
        }
        Ok(())
    }

    /// Marks `seq`, of an authentic packet, as received, after checking it again.
    ///
    /// # Errors
    /// See [`Replayed`]; another thread may have accepted a duplicate first.
    pub fn update(&self, seq: u64) -> Result<(), Replayed> {
        if seq > self.right_edge() {
            self.right_edge.fetch_max(seq, Ordering::AcqRel);
        }
        if self.is_off() {
            return Ok(());
        }
        let empty = || (0..self.words).map(|_| AtomicU64::new(0)).collect();
        let word = word_of(self.ring.get_or_init(empty), seq);
        let mut before = word.load(Ordering::Acquire);
        loop {
            // Must follow the read of the word; see the type's documentation.
            self.check_edges(seq)?;
            let marked = mark(before, seq)?;
            match word.compare_exchange_weak(before, marked, Ordering::AcqRel, Ordering::Acquire) {
                Ok(_) => return Ok(()),
                Err(now) => before = now,
            }
        }
    }

    /// The 64-bit number that the low half `low` stands for with ESN (RFC 4303 Appendix A2.2).
    ///
    /// # Errors
    /// If the number would be below zero.
    pub fn infer(&self, low: u32) -> Result<u64, Replayed> {
        let [high, edge_low] = halves(self.right_edge());
        let span = match self.size().checked_sub(1) {
            Some(span) => u32::try_from(span).expect("the size is bounded"),
            // Without a window, the nearest number is meant.
            None if high == 0 => edge_low.min(1 << 31),
            None => 1 << 31,
        };
        let bottom = edge_low.wrapping_sub(span);
        let high = match (edge_low >= span, low >= bottom) {
            // The window lies in one subspace, so a number below the window must belong to the next
            // subspace.
            (true, true) => Some(high),
            (true, false) => high.checked_add(1),
            // The window spans two subspaces, and its older part lies in the previous subspace.
            (false, true) => high.checked_sub(1),
            (false, false) => Some(high),
        };
        let high = high.ok_or(Replayed::TooOld)?;
        Ok(u64::from(high) << 32 | u64::from(low))
    }
}

#[expect(clippy::cast_possible_truncation, reason = "taking halves apart")]
fn halves(seq: u64) -> [u32; 2] {
    [(seq >> 32) as u32, seq as u32]
}

#[cfg(test)]
mod tests;
