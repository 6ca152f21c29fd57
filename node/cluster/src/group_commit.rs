//! Group commit: the rules that delay a log entry, so that more proposals share it.
//!
//! An entry costs a flush and a dozen wake-ups whatever it holds. On a fast disk, small entries in
//! quick succession would take CPU time from the handshakes that wait for them. Under load an entry
//! therefore starts a minimum time after the previous entry ([`CommitPacer`]). With Raft it also
//! waits for the previous entry's commit ([`PIPELINE_DELAY`]). An idle log delays nothing.

use std::time::{Duration, Instant};

/// How long an entry waits for the entries in flight before it is sent without waiting for them.
/// Pipelining pays only where commits are slower than this.
pub(crate) const PIPELINE_DELAY: Duration = Duration::from_millis(2);

/// The number of waiting proposers in one entry from which the next entry is delayed.
pub(crate) const SIBLINGS: usize = 4;

/// The minimum time from the start of such an entry to the start of the next entry.
const INTERVAL: Duration = Duration::from_micros(1500);

/// Decides when the next entry may begin. Only an entry of many proposers delays the next.
#[derive(Debug, Default)]
pub(crate) struct CommitPacer {
    not_before: Option<Instant>,
}

impl CommitPacer {
    /// Notes that an entry begins for which this many proposers wait.
    pub(crate) fn begin(&mut self, proposers: usize, now: Instant) {
        self.not_before = (proposers >= SIBLINGS).then(|| now + INTERVAL);
    }

    /// The earliest time for the next entry.
    pub(crate) fn next(&self, now: Instant) -> Instant {
        self.not_before.map_or(now, |at| at.max(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_entry_of_many_proposers_delays_the_next() {
        let (mut pacer, start) = (CommitPacer::default(), Instant::now());
        assert_eq!(pacer.next(start), start);
        pacer.begin(SIBLINGS, start);
        assert_eq!(pacer.next(start + INTERVAL / 2), start + INTERVAL);
        let later = start + INTERVAL * 2;
        assert_eq!(pacer.next(later), later);
        pacer.begin(SIBLINGS - 1, later);
        assert_eq!(pacer.next(later), later);
    }
}
