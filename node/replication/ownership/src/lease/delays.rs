//! Renewal delays, and the lease duration that they require.

use super::BootTime;
use std::{collections::VecDeque, time::Duration};

evergate_catalog::limits! {
    /// Hours for which delays of lease renewals are remembered. A day has the usual peaks of load.
    const HOURS: u64 = 24;
}

/// Longer delays are outages, which should end in a takeover, so no lease should outlast them.
const OUTAGE: Duration = Duration::from_secs(2);

/// The shortest lease that is recommended, and the steps above it, in milliseconds.
const SHORTEST_MS: u64 = 150;
const STEP_MS: u64 = 50;

/// The longest delay of renewals in each of the last hours.
#[derive(Debug)]
pub struct Delays {
    began: BootTime,
    outage: Duration,
    /// By hours since `began`, oldest first.
    hours: VecDeque<(u64, Duration)>,
}

impl Delays {
    /// Begins to observe renewals of a lease of this duration.
    pub fn new(lease: Duration, now: BootTime) -> Self {
        Self {
            began: now,
            outage: OUTAGE.max(lease),
            hours: VecDeque::new(),
        }
    }

    /// Records that a renewal came so much later than planned.
    pub fn note(&mut self, delay: Duration, now: BootTime) {
        if delay > self.outage {
            return;
        }
        let hour = self.hour(now);
        match self.hours.back_mut() {
            Some((last, longest)) if *last == hour => *longest = delay.max(*longest),
            _ => self.hours.push_back((hour, delay)),
        }
        self.hours.retain(|(then, _)| then + HOURS >= hour);
    }

    /// The longest delay that is remembered.
    pub fn longest(&self) -> Duration {
        let all = self.hours.iter().map(|(_, longest)| *longest);
        all.max().unwrap_or_default()
    }

    /// The time that [`Self::longest`] covers at least.
    pub fn observed(&self, now: BootTime) -> Duration {
        self.began.until(now).min(Duration::from_secs(HOURS * 3600))
    }

    fn hour(&self, now: BootTime) -> u64 {
        self.began.until(now).as_secs() / 3600
    }
}

/// The lease that outlasts twice this delay, both in milliseconds. With the timers that are derived
/// from the lease, a leader keeps its own lease through a delay of two thirds of the lease
/// duration.
pub fn recommended_ms(delay_ms: u64) -> u64 {
    let steps = delay_ms.saturating_mul(3).div_ceil(STEP_MS);
    steps.saturating_mul(STEP_MS).max(SHORTEST_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_are_remembered_for_a_day_and_outages_not_at_all() {
        let ms = Duration::from_millis;
        let hour = |n: u64| BootTime(Duration::from_secs(n * 3600));
        let mut delays = Delays::new(ms(350), hour(1));
        for (delay, at) in [(80, 1), (5, 1), (30, 2), (9_000, 3), (1, 25)] {
            delays.note(ms(delay), hour(at));
        }
        assert_eq!(delays.longest(), ms(80));
        delays.note(ms(1), hour(26));
        assert_eq!(delays.longest(), ms(30));
        assert_eq!(delays.observed(hour(3)), hour(2).0);
        assert_eq!(delays.observed(hour(99)), hour(24).0);
    }

    #[test]
    fn the_recommended_lease_is_three_times_the_delay_in_round_numbers() {
        let leases = [0, 50, 51, 116, 400].map(recommended_ms);
        assert_eq!(leases, [150, 150, 200, 350, 1200]);
    }
}
