//! The time that an election is given before another one may begin.

use std::time::{Duration, Instant};

/// The maximum time that a member waits for an election.
const LONGEST: Duration = Duration::from_secs(20);

/// Tracks elections that have not led to a leader yet.
///
/// An election takes several round trips and disk writes, and a new term aborts it. Each failed
/// election therefore doubles the time for the next, until a message from a leader arrives.
#[derive(Debug)]
pub struct ElectionBackoff {
    term: u64,
    /// The start of this term's election, until a message from its leader arrives.
    since: Option<Instant>,
    failures: u32,
}

impl ElectionBackoff {
    /// Creates the back-off of a member whose stored vote is of this term.
    pub fn new(term: u64) -> Self {
        Self {
            term,
            since: None,
            failures: 0,
        }
    }

    /// Notes that this member is in `term`. A new term has begun with an election.
    pub fn entered(&mut self, term: u64, now: Instant) {
        if term > self.term {
            self.term = term;
            self.failures += u32::from(self.since.replace(now).is_some());
        }
    }

    /// Notes that `term` has a leader.
    pub fn led(&mut self, term: u64) {
        if term >= self.term {
            *self = Self::new(term);
        }
    }

    /// Whether an election may still succeed, if one is expected to take `usual`.
    pub fn is_running(&self, usual: Duration, now: Instant) -> bool {
        let allowed = usual.saturating_mul(1 << self.failures.min(16));
        self.since
            .is_some_and(|since| now < since + allowed.min(LONGEST))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any point in time will do")]
    fn each_failed_election_doubles_the_time_until_a_leader_is_heard() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let ends = |backoff: &ElectionBackoff, ms| {
            let runs = |ms| backoff.is_running(Duration::from_millis(60), at(ms));
            runs(ms - 1) && !runs(ms)
        };
        let mut backoff = ElectionBackoff::new(4);
        backoff.entered(4, at(0));
        assert!(!backoff.is_running(Duration::MAX, at(0)), "an old term");
        backoff.entered(5, at(0));
        backoff.entered(5, at(50));
        assert!(ends(&backoff, 60));
        backoff.entered(6, at(100));
        backoff.led(5);
        assert!(ends(&backoff, 220));
        (7..100).for_each(|term| backoff.entered(term, at(1000)));
        assert!(ends(&backoff, 21_000), "there is a bound");
        backoff.led(99);
        backoff.entered(100, at(2000));
        assert!(ends(&backoff, 2060));
    }
}
