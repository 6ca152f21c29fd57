//! The outbound sequence numbers of a kernel state.
//!
//! **Invariant.** A state uses consecutive numbers from its configured start, one per counted
//! packet, and its hard limit removes it before it counts one packet too many. A state that starts
//! at `first` with a limit of `n` packets thus uses only `first..first + n`, whatever this process
//! does. Each count is one number because no multi-segment packet reaches our states: see
//! [`super::interface`].
//!
//! A new state with the same keys starts after every number that its predecessor may have used: if
//! that is uncertain, after the predecessor's limit.

use crate::headroom::headroom;
use std::{
    ops::Range,
    time::{Duration, Instant},
};

/// Packets after which the kernel first reports a state's count, which gives its rate.
const FIRST_REPORT: u64 = 1 << 15;

/// The sequence number range of the current or next state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SequenceRange {
    /// The state's first number. Lower ones are used up or belong to others.
    first: u64,
    end: u64,
    /// The low-water mark below which more numbers are requested.
    low: u64,
    /// Peak rate in packets per second.
    peak: u64,
    measured: (Instant, u64),
}

/// The start and packet limits to configure on a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PacketLimits {
    /// The sequence number before the state's first number.
    pub(super) before: u64,
    /// Packet count at which the kernel notifies us.
    pub(super) soft: u64,
    /// Maximum packet count.
    pub(super) hard: u64,
}

/// The way in which a state gets more numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExtendAction {
    /// The new range is contiguous, so the limits are raised.
    Raise,
    /// The new range is not contiguous, so the state is replaced.
    Restart,
}

/// The range is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct InvalidRange;

impl SequenceRange {
    /// Creates the initial range, which may be empty. Number 0 is never used (RFC 4303 §3.3.3).
    pub(super) fn new(range: Range<u64>, esn: bool, now: Instant) -> Result<Self, InvalidRange> {
        if range.is_empty() {
            let at = range.start.max(1);
            return Ok(Self::of(at..at, now));
        }
        possible(&range, esn)?;
        Ok(Self::of(range.start.max(1)..range.end, now))
    }

    fn of(range: Range<u64>, now: Instant) -> Self {
        let count = range.end - range.start;
        Self {
            first: range.start,
            end: range.end,
            // The SA's rate is not known yet.
            low: (count / 2).max(count.saturating_sub(FIRST_REPORT)),
            peak: 0,
            measured: (now, 0),
        }
    }

    /// `None` if no sequence numbers are reserved, in which case there is no state.
    pub(super) fn limits(&self) -> Option<PacketLimits> {
        let hard = self.end - self.first;
        (hard > 0).then(|| PacketLimits {
            before: self.first - 1,
            soft: hard.saturating_sub(self.low).max(1),
            hard,
        })
    }

    /// Returns the numbers left after `counted` packets.
    pub(super) fn left(&self, counted: u64) -> u64 {
        (self.end - self.first).saturating_sub(counted)
    }

    /// Returns the next number after `counted` packets; `None` if none is left.
    pub(super) fn next(&self, counted: u64) -> Option<u64> {
        (self.left(counted) > 0).then(|| self.first.saturating_add(counted))
    }

    /// Returns the peak rate in packets per second.
    pub(super) fn peak(&self) -> u64 {
        self.peak
    }

    /// Updates the peak rate from the state's packet count. The rate determines the low-water mark.
    pub(super) fn measure(&mut self, counted: u64, now: Instant) {
        let (since, before) = self.measured;
        let elapsed = now.saturating_duration_since(since);
        if elapsed < Duration::from_millis(1) {
            return;
        }
        let rate = u128::from(counted.saturating_sub(before)) * 1000 / elapsed.as_millis();
        self.peak = self.peak.max(u64::try_from(rate).unwrap_or(u64::MAX));
        self.measured = (now, counted);
    }

    /// Adds a range, which must lie above all previous ones.
    pub(super) fn extend(
        &mut self,
        range: Range<u64>,
        esn: bool,
    ) -> Result<ExtendAction, InvalidRange> {
        possible(&range, esn)?;
        if range.start < self.end {
            return Err(InvalidRange);
        }
        self.low = headroom(self.peak).max((range.end - range.start) / 4);
        if range.start > self.end || self.first == self.end {
            (self.first, self.end) = (range.start.max(1), range.end);
            self.measured.1 = 0;
            return Ok(ExtendAction::Restart);
        }
        self.end = range.end;
        Ok(ExtendAction::Raise)
    }

    /// Discards the numbers before this range, already added by [`Self::extend`], because their
    /// state has expired in the meantime.
    pub(super) fn restart(&mut self, range: &Range<u64>) {
        self.first = range.start.max(1).max(self.first);
        self.measured.1 = 0;
    }

    /// Records that the state is gone, with its last number if known for certain. Otherwise its
    /// whole range counts as used.
    pub(super) fn ended(&mut self, last: Option<u64>) {
        let next = last.map_or(self.end, |last| last.saturating_add(1));
        self.first = next.clamp(self.first, self.end);
        self.measured.1 = 0;
    }

    /// Gives up `count` numbers: each packet count now stands for a number that much higher.
    pub(super) fn shift(&mut self, count: u64) {
        self.first = self.first.saturating_add(count).min(self.end);
        // The extension that made room for this skip does not indicate the rate.
        self.low = self
            .low
            .min((self.end - self.first) / 2)
            .max(headroom(self.peak));
    }

    /// Shifts the numbers of a live state that has sent `counted` packets. The shift is at least
    /// `count`, and large enough that the new limit keeps the state's old numbering below the new
    /// numbering.
    pub(super) fn shift_clear(&mut self, count: u64, counted: u64) {
        self.shift(count.max(self.left(counted).div_ceil(2)));
    }

    /// Discards the remaining numbers, so that the Child SA stops sending.
    pub(super) fn revoke(&mut self) {
        self.first = self.end;
    }
}

/// Checks that a range is non-empty and within the sequence number space.
fn possible(range: &Range<u64>, esn: bool) -> Result<(), InvalidRange> {
    let fits = esn || range.end <= 1 << 32;
    (!range.is_empty() && fits && range.end > 1).ok_or(InvalidRange)
}

#[cfg(test)]
#[path = "tests/numbers.rs"]
mod tests;
