//! A rate limit without a lock.

use super::Way;
use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

const SECOND: u64 = 1_000_000_000;

/// A token bucket for each direction, which holds the bytes of one second and [`Self::BURST`].
#[derive(Debug)]
pub struct Policer {
    rate: u64,
    /// The time in nanoseconds at which each bucket is full again.
    full_at: [AtomicU64; 2],
}

impl Policer {
    /// Bytes beyond those of one second, so that the largest GSO packets pass at any rate.
    pub const BURST: u32 = 128 << 10;

    /// The highest rate. The kernel multiplies a rate by 10⁹ in 64 bits.
    const MAX_RATE: u64 = 10 * SECOND;

    /// A policer for this many bytes per second.
    pub fn new(rate: u64) -> Self {
        Self {
            rate: rate.clamp(1, Self::MAX_RATE),
            full_at: Default::default(),
        }
    }

    /// Bytes per second in each direction.
    pub fn rate(&self) -> u64 {
        self.rate
    }

    /// Takes `len` bytes from a bucket, if it has them. `now` is the time since any fixed origin.
    pub fn admits(&self, way: Way, len: usize, now: Duration) -> bool {
        let time_of = |bytes: u64| bytes.saturating_mul(SECOND) / self.rate;
        let now = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX);
        let empty = now.saturating_add(SECOND + time_of(Self::BURST.into()));
        let take = |full_at: u64| {
            Some(full_at.max(now).saturating_add(time_of(len as u64))).filter(|at| *at <= empty)
        };
        let bucket = &self.full_at[way as usize];
        bucket.try_update(Relaxed, Relaxed, take).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_direction_gets_its_burst_and_then_its_rate() {
        let policer = Policer::new(100_000);
        let passed = |way, ms| {
            let admitted = |_: &u32| policer.admits(way, 1000, Duration::from_millis(ms));
            (0..1000).filter(admitted).count()
        };
        assert_eq!(passed(Way::FromClient, 5000), 231);
        assert_eq!(passed(Way::FromClient, 5500), 50);
        assert_eq!(passed(Way::ToClient, 5500), 231);
        assert_eq!(passed(Way::FromClient, 99_000), 231);
    }
}
