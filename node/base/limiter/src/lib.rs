//! Rate limits for what outsiders can cause. The caller passes the time.

use evergate_model::UnixMillis;
use evergate_sync::Mutex;
use std::{
    collections::HashMap,
    ops::Add,
    time::{Duration, Instant},
};

/// The size of a token bucket, and the steps in which it is refilled.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    burst: u32,
    refill: u32,
    interval: Duration,
}

impl Rate {
    /// This many events in each second.
    pub const fn per_second(events: u32) -> Self {
        Self {
            burst: events,
            refill: events,
            interval: Duration::from_secs(1),
        }
    }

    /// A burst of events, and then one in each interval.
    pub const fn with_burst(burst: u32, interval: Duration) -> Self {
        Self {
            burst,
            refill: 1,
            interval,
        }
    }
}

/// A reading of the process's clock or of the cluster's.
pub trait Timestamp: Copy + Add<Duration, Output = Self> {
    /// The time since `earlier`; zero if that is later.
    fn since(self, earlier: Self) -> Duration;
}

impl Timestamp for Instant {
    fn since(self, earlier: Self) -> Duration {
        self.saturating_duration_since(earlier)
    }
}

impl Timestamp for UnixMillis {
    fn since(self, earlier: Self) -> Duration {
        Self::since(self, earlier)
    }
}

/// A token bucket. Each event takes a token.
#[derive(Debug)]
pub struct TokenBucket<T = Instant> {
    rate: Rate,
    used: u32,
    /// The time of the last refill; `None` before the first use.
    refilled: Option<T>,
}

impl<T: Timestamp> TokenBucket<T> {
    /// A full bucket.
    pub fn new(rate: Rate) -> Self {
        Self {
            rate,
            used: 0,
            refilled: None,
        }
    }

    /// Refills the bucket, and returns the number of tokens that it still lacks.
    pub fn used(&mut self, now: T) -> u32 {
        let last = self.refilled.unwrap_or(now);
        let steps = now.since(last).as_nanos() / self.rate.interval.as_nanos().max(1);
        let steps = u32::try_from(steps).unwrap_or(u32::MAX);
        self.used = self
            .used
            .saturating_sub(steps.saturating_mul(self.rate.refill));
        self.refilled = Some(match self.used {
            0 => now,
            _ => last + self.rate.interval * steps,
        });
        self.used
    }

    /// Checks that there is a token.
    ///
    /// # Errors
    /// The time until there is one.
    pub fn check(&mut self, now: T) -> Result<(), Duration> {
        let Some(debt) = self.used(now).checked_sub(self.rate.burst) else {
            return Ok(());
        };
        let steps = debt / self.rate.refill.max(1) + 1;
        Err((self.refilled.unwrap_or(now) + self.rate.interval * steps).since(now))
    }

    /// Takes a token.
    ///
    /// # Errors
    /// The time until there is one.
    pub fn take(&mut self, now: T) -> Result<(), Duration> {
        self.check(now)?;
        self.used += 1;
        Ok(())
    }

    /// Counts an event that has happened already, even if there is no token for it.
    pub fn charge(&mut self, now: T) {
        self.used = self.used(now).saturating_add(1);
    }

    /// Returns the token of an event that has turned out not to count.
    pub fn refund(&mut self) {
        self.used = self.used.saturating_sub(1);
    }
}

/// A [`TokenBucket`] that threads share, with the number of events that it has suppressed.
#[derive(Debug)]
pub struct RateLimit(Mutex<(TokenBucket, u64)>);

impl RateLimit {
    /// A limit with its full budget.
    pub fn new(rate: Rate) -> Self {
        Self(Mutex::new((TokenBucket::new(rate), 0)))
    }

    /// A limit of this many events in each second.
    pub fn per_second(events: u32) -> Self {
        Self::new(Rate::per_second(events))
    }

    /// If the event is allowed, returns the number suppressed since the last allowed one.
    pub fn pass(&self, now: Instant) -> Option<u64> {
        let (bucket, suppressed) = &mut *self.0.lock();
        if bucket.take(now).is_err() {
            *suppressed += 1;
            return None;
        }
        Some(std::mem::take(suppressed))
    }

    /// See [`TokenBucket::used`].
    pub fn used(&self, now: Instant) -> u32 {
        self.0.lock().0.used(now)
    }
}

/// If a table of limits has `capacity` entries, forgets the half with the lowest `usage`, and their
/// equals. A flood of new keys therefore does not lift the limit of an offender. An entry whose
/// usage is `None` stays.
pub fn make_room<K, V>(
    table: &mut HashMap<K, V>,
    capacity: usize,
    usage: impl Fn(&mut V) -> Option<u32>,
) {
    if table.len() >= capacity {
        let median = median(table.values_mut().filter_map(&usage).collect());
        table.retain(|_, entry| usage(entry).is_none_or(|used| used > median));
    }
}

fn median(mut values: Vec<u32>) -> u32 {
    values.sort_unstable();
    values.get(values.len() / 2).copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_bucket_allows_a_burst_and_then_its_rate() {
        let mut bucket = TokenBucket::new(Rate::with_burst(3, SECOND));
        let mut taken = |ms| {
            (0..9)
                .filter(|_| bucket.take(UnixMillis(ms)).is_ok())
                .count()
        };
        let counts = [0, 999, 1500, 2000, 100, 60_000].map(&mut taken);
        assert_eq!(counts, [3, 0, 1, 1, 0, 3]);
        bucket.charge(UnixMillis(60_000));
        assert_eq!(bucket.check(UnixMillis(60_500)), Err(SECOND * 3 / 2));
    }

    #[test]
    fn a_rate_limit_tells_how_much_it_held_back() {
        let limit = RateLimit::per_second(2);
        let start = Instant::now();
        let passed = [0, 0, 0, 999, 1000, 1000, 1000]
            .map(|ms| limit.pass(start + Duration::from_millis(ms)));
        assert_eq!(
            passed,
            [Some(0), Some(0), None, None, Some(2), Some(0), None]
        );
    }

    #[test]
    fn a_flood_of_keys_pushes_out_neither_an_offender_nor_an_entry_in_use() {
        let mut table = HashMap::from([(0, Some(30)), (1, None)]);
        for key in 2..1000 {
            make_room(&mut table, 16, |usage| *usage);
            table.insert(key, Some(1));
            assert!(table.len() <= 16);
        }
        assert!(table.contains_key(&0) && table.contains_key(&1));
    }
}
