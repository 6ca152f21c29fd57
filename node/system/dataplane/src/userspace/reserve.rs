//! Decides when a Child SA requests more sequence numbers.

use crate::headroom::headroom;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

/// Rates are measured over this time.
const WINDOW_MS: u64 = 100;

/// Tracks the remainder of a reservation and its rate of use.
#[derive(Debug, Default)]
pub(crate) struct ReservationMeter {
    left: AtomicI64,
    /// A quarter of the first range: the least low-water mark.
    floor: AtomicU64,
    reported: AtomicBool,
    window_start: AtomicU64,
    window_count: AtomicU64,
    peak: AtomicU64,
}

impl ReservationMeter {
    /// Records an extension by `count` numbers.
    pub(crate) fn extended(&self, count: u64) {
        if self.floor.load(Ordering::Relaxed) == 0 {
            self.floor.store(count.div_ceil(4), Ordering::Relaxed);
        }
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        let add = |left: i64| Some(left.saturating_add(count));
        let _ = self
            .left
            .try_update(Ordering::Relaxed, Ordering::Relaxed, add);
        self.reported.store(false, Ordering::Release);
    }

    /// Records that `count` numbers were skipped, which does not count towards the rate.
    pub(crate) fn discarded(&self, count: u64) {
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        self.left.fetch_sub(count, Ordering::Relaxed);
    }

    /// Records that `count` numbers were used at `now_ms`. Returns the remainder if a low
    /// reservation should be reported now.
    pub(crate) fn used(&self, count: u64, now_ms: u64) -> Option<u64> {
        let used = i64::try_from(count).unwrap_or(i64::MAX);
        let left = self
            .left
            .fetch_sub(used, Ordering::Relaxed)
            .saturating_sub(used)
            .max(0)
            .cast_unsigned();
        self.measure(count, now_ms);
        (left < self.low_water()).then_some(left)?;
        self.should_report().then_some(left)
    }

    /// Returns whether a shortage should be reported now, and marks it as reported.
    pub(crate) fn should_report(&self) -> bool {
        !self.reported.swap(true, Ordering::AcqRel)
    }

    /// Records that the report failed, so that the next packet retries it.
    pub(crate) fn report_failed(&self) {
        self.reported.store(false, Ordering::Release);
    }

    /// Packets per second, in the fastest tenth of a second so far.
    pub(crate) fn peak(&self) -> u64 {
        self.peak.load(Ordering::Relaxed)
    }

    /// The threshold below which more numbers are requested.
    pub(crate) fn low_water(&self) -> u64 {
        self.floor
            .load(Ordering::Relaxed)
            .max(headroom(self.peak()))
    }

    /// Updates the peak rate. Relaxed ordering suffices, since the count need not be exact.
    fn measure(&self, used: u64, now_ms: u64) {
        let start = self.window_start.load(Ordering::Relaxed);
        let count = self.window_count.fetch_add(used, Ordering::Relaxed) + used;
        let elapsed = now_ms.saturating_sub(start);
        if elapsed < WINDOW_MS {
            return;
        }
        self.peak
            .fetch_max(count.saturating_mul(1000) / elapsed, Ordering::Relaxed);
        self.window_start.store(now_ms, Ordering::Relaxed);
        self.window_count.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tells_once_below_a_quarter_until_extended() {
        let reserve = ReservationMeter::default();
        reserve.extended(100);
        let mut reported = Vec::new();
        for i in 0..100 {
            // One a minute: the peak alone would ask for less.
            reported.extend(reserve.used(1, i * 60_000));
        }
        assert_eq!(reported, [24]);
        reserve.extended(100);
        let reported: Vec<_> = (100..200)
            .filter_map(|i| reserve.used(1, i * 60_000))
            .collect();
        assert_eq!(reported, [24]);
    }

    #[test]
    fn a_fast_one_tells_ten_minutes_ahead() {
        let reserve = ReservationMeter::default();
        reserve.extended(1 << 24);
        let reported = (1..65_536).find_map(|i| reserve.used(2000, i * 100));
        assert!(reserve.peak() >= 19_000, "{}", reserve.peak());
        let reported = reported.expect("it must tell");
        assert!((11_990_000..12_000_000).contains(&reported), "{reported}");
    }

    #[test]
    fn many_at_a_time_are_no_different() {
        let reserve = ReservationMeter::default();
        reserve.extended(1000);
        let reported: Vec<_> = (0..20)
            .filter_map(|i| reserve.used(50, i * 50 * 60_000))
            .collect();
        assert_eq!(reported, [200]);
    }

    #[test]
    fn what_was_not_told_is_told_again() {
        let reserve = ReservationMeter::default();
        reserve.extended(4);
        for _ in 0..3 {
            assert_eq!(reserve.used(1, 0), None);
        }
        assert_eq!(reserve.used(1, 0), Some(0));
        reserve.report_failed();
        assert!(reserve.should_report());
        assert!(!reserve.should_report());
    }
}
