//! Group commit: the rules that delay a log entry, so that more proposals share it.
//!
//! Whatever it holds, an entry costs each member a flush, several messages and two dozen wake-ups:
//! more CPU time than a whole handshake costs its owner. Under load an entry therefore waits for
//! the proposers that are expected ([`CommitPacer`]). It also waits for the previous entry's commit
//! ([`PIPELINE_DELAY`]). An idle log delays nothing.

use evergate_state::Command;
use std::time::{Duration, Instant};

/// How long an entry waits for the entries in flight before it is sent without waiting for them.
/// Pipelining pays only where commits are slower than this.
pub(crate) const PIPELINE_DELAY: Duration = Duration::from_millis(2);

/// The number of waiting proposers in one entry from which the next entry is delayed.
pub(crate) const SIBLINGS: usize = 4;

/// The number of waiting proposers from which more would save little.
const ENOUGH: usize = 128;

/// The time without a new proposer after which no more are expected.
const PAUSE: Duration = Duration::from_millis(3);

/// The time after the start of an entry at which the next entry stops waiting for proposers.
const INTERVAL: Duration = Duration::from_millis(12);

/// Whether a command may wait for other proposers. These commands come in great numbers, from the
/// exchanges of peers. Any other command may be part of a takeover, or traffic may depend on it.
pub(crate) fn may_wait(command: &Command) -> bool {
    match command {
        Command::PutSas { records, .. } => !records.is_empty(),
        Command::AdvanceHalfOpen { .. }
        | Command::RemoveSas { .. }
        | Command::Counters { .. }
        | Command::LeaseAddresses { .. }
        | Command::UpdateDhcpLease { .. }
        | Command::UpdateSessions { .. }
        | Command::AttemptLogin { .. }
        | Command::RefundLogin { .. }
        | Command::NoteStatuses(_)
        | Command::AcceptLogin(_) => true,
        _ => false,
    }
}

/// Decides when the next entry may begin. Only an entry of many proposers delays the next.
///
/// A proposer that has its outcome is usually followed by another: its peer's next exchange, or
/// the next peer. The next entry therefore waits for as many proposers as the previous entry had,
/// in addition to those that arrived during its commit. A fixed delay would limit the rate of a
/// fixed number of concurrent peers; this delay ends as soon as all of them wait.
#[derive(Debug, Default)]
pub(crate) struct CommitPacer(Option<Expectation>);

/// What the next entry waits for.
#[derive(Debug)]
struct Expectation {
    proposers: usize,
    /// The start of the present pause between proposers.
    quiet_since: Instant,
    until: Instant,
}

impl CommitPacer {
    /// Notes that an entry begins for which this many proposers wait.
    pub(crate) fn begin(&mut self, proposers: usize, now: Instant) {
        self.0 = (proposers >= SIBLINGS).then(|| Expectation {
            proposers,
            quiet_since: now,
            until: now + INTERVAL,
        });
    }

    /// Notes that there is room for the next entry, and how many proposers wait for it already.
    pub(crate) fn resume(&mut self, waiting: usize, now: Instant) {
        if let Some(expected) = &mut self.0 {
            expected.proposers = ENOUGH.min(expected.proposers + waiting);
            expected.quiet_since = now;
        }
    }

    /// Notes a new proposer.
    pub(crate) fn arrive(&mut self, now: Instant) {
        if let Some(expected) = &mut self.0 {
            expected.quiet_since = now;
        }
    }

    /// The earliest time for the next entry, if this many proposers wait and no more arrive.
    pub(crate) fn next(&self, waiting: usize, now: Instant) -> Instant {
        match &self.0 {
            Some(expected) if waiting < expected.proposers => {
                expected.until.min(expected.quiet_since + PAUSE).max(now)
            }
            _ => now,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A pacer after an entry of `proposers`, during whose commit `waiting` more have arrived.
    fn after_entry(proposers: usize, waiting: usize, now: Instant) -> CommitPacer {
        let mut pacer = CommitPacer::default();
        pacer.begin(proposers, now);
        pacer.resume(waiting, now);
        pacer
    }

    #[test]
    fn only_an_entry_of_many_proposers_delays_the_next() {
        let now = Instant::now();
        assert_eq!(CommitPacer::default().next(1, now), now);
        assert_eq!(after_entry(SIBLINGS - 1, 1, now).next(1, now), now);
        assert_eq!(after_entry(SIBLINGS, 1, now).next(1, now), now + PAUSE);
    }

    #[test]
    fn the_delay_ends_when_the_expected_proposers_wait() {
        let now = Instant::now();
        let pacer = after_entry(10, 6, now);
        assert!(pacer.next(15, now) > now);
        assert_eq!(pacer.next(16, now), now);
        assert_eq!(after_entry(ENOUGH, ENOUGH, now).next(ENOUGH, now), now);
    }

    #[test]
    fn new_proposers_extend_the_delay_up_to_the_interval() {
        let start = Instant::now();
        let mut pacer = after_entry(ENOUGH, 0, start);
        let soon = start + PAUSE / 2;
        pacer.arrive(soon);
        assert_eq!(pacer.next(1, soon), soon + PAUSE);
        let late = start + (INTERVAL - PAUSE / 2);
        pacer.arrive(late);
        assert_eq!(pacer.next(2, late), start + INTERVAL);
        let later = start + INTERVAL * 2;
        pacer.arrive(later);
        assert_eq!(pacer.next(3, later), later);
    }
}
