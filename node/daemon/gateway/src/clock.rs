//! Time and randomness for the protocol core.
//!
//! Lifetimes are durations, but records carry them between members as timestamps. Members therefore
//! need a shared timeline, not wall-clock time. A cluster's first process initializes it from the
//! system clock. It then advances with the boot-time clock, and passes between processes through
//! the time of the last state write. A system clock that is stepped, or wrong on one member, has no
//! effect. Only certificate validation uses wall-clock time.

use evergate_host::boot_time;
use evergate_ike::env::Entropy;
use evergate_model::UnixMillis;
use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

/// Maximum downtime since the last write, measured by the system clock, that counts at startup.
/// Anything longer may be a clock error.
const MAX_DOWNTIME: Duration = Duration::from_secs(60);

/// Uptime in milliseconds below which a process counts as freshly started.
const STARTUP_MS: u64 = 60_000;

/// The monotonic clock of the replicated records.
#[derive(Debug)]
pub struct ClusterClock {
    /// Process start time, on the boot-time clock.
    started: Duration,
    /// The time of `started` in milliseconds; zero as long as it is not known.
    offset: AtomicU64,
    /// Whether, at startup, the last write to the state appeared to be long ago.
    away: AtomicBool,
    /// See [`Self::calendar_agreed`].
    calendar_agreed: AtomicU64,
    /// Reads the system's clock.
    calendar: fn() -> UnixMillis,
}

impl ClusterClock {
    /// Creates a clock initialized from the system clock.
    #[cfg(test)]
    pub(crate) fn new() -> Self {
        let clock = Self::unset();
        clock.follow(calendar());
        clock
    }

    /// Creates a clock that reads zero, meaning unknown, until it is set from the state.
    pub fn unset() -> Self {
        Self {
            started: boot_time(),
            offset: AtomicU64::new(0),
            away: AtomicBool::new(false),
            calendar_agreed: AtomicU64::new(0),
            calendar,
        }
    }

    /// Replaces the source of calendar time, which is [`calendar`] by default.
    #[must_use]
    pub fn with_calendar(self, calendar: fn() -> UnixMillis) -> Self {
        Self { calendar, ..self }
    }

    /// The calendar time, against which certificates are validated.
    pub fn calendar(&self) -> UnixMillis {
        (self.calendar)()
    }

    /// Resumes from the time of the last state write. A member that is `alone` must estimate the
    /// downtime from the system clock; clustered members learn the time from each other.
    pub fn resume(&self, written: UnixMillis, alone: bool) {
        let calendar = self.calendar();
        if written == UnixMillis::default() {
            return self.follow(calendar);
        }
        self.calendar_agreed.store(written.0, Ordering::Relaxed);
        let away = calendar.since(written);
        let counts = if alone { MAX_DOWNTIME } else { Duration::ZERO };
        self.follow(written + away.min(counts));
        self.away.store(away > MAX_DOWNTIME, Ordering::Relaxed);
    }

    /// The latest time at which the state's calendar is known to have been right. At first, this is
    /// the time of the last write before this process.
    pub fn calendar_agreed(&self) -> UnixMillis {
        UnixMillis(self.calendar_agreed.load(Ordering::Relaxed))
    }

    /// Notes that the state's calendar agrees with this host's now.
    pub fn note_calendar_agrees(&self) {
        self.calendar_agreed.store(self.now().0, Ordering::Relaxed);
    }

    /// Whether this process has just started after a long downtime, during which peers may have
    /// given up.
    pub(crate) fn was_away(&self) -> bool {
        self.away.load(Ordering::Relaxed) && self.uptime_millis() < STARTUP_MS
    }

    /// Advances the clock to at least the given time. Clocks drift, and the fastest one wins.
    pub fn follow(&self, at: UnixMillis) {
        let offset = at.0.saturating_sub(self.uptime_millis());
        self.offset.fetch_max(offset, Ordering::Relaxed);
    }

    /// Follows the timestamp of an entry that was just applied. The members' clocks tick at
    /// different moments within a millisecond, and would drive each other ahead if they adopted
    /// that difference.
    pub fn observe(&self, written: UnixMillis) {
        self.follow(UnixMillis(written.0.saturating_sub(1)));
    }

    /// Returns the current time.
    pub fn now(&self) -> UnixMillis {
        match self.offset.load(Ordering::Relaxed) {
            0 => UnixMillis::default(),
            offset => UnixMillis(offset + self.uptime_millis()),
        }
    }

    /// Estimates the instant at which the clock will read `at`.
    pub(crate) fn instant_of(&self, at: UnixMillis) -> Instant {
        // Cap a single sleep, which also prevents overflow.
        const LONGEST: Duration = Duration::from_secs(24 * 3600);
        Instant::now() + at.since(self.now()).min(LONGEST)
    }

    /// Converts a past system time to this clock. Returns `None` if it lies in the future because
    /// the system clock was set back.
    pub(crate) fn time_of(&self, seen: SystemTime) -> Option<UnixMillis> {
        let ago = SystemTime::now().duration_since(seen).ok()?;
        let ago = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
        Some(UnixMillis(self.now().0.saturating_sub(ago)))
    }

    /// Converts a time to the system clock for display. While the clocks roughly agree, the value
    /// is left unchanged so that the output is stable.
    pub fn shown(&self, at: UnixMillis) -> u64 {
        const SAME: u64 = 10_000;
        let calendar = self.calendar().0;
        let now = self.now().0;
        match calendar.abs_diff(now) {
            ..SAME => at.0,
            _ => (calendar + at.0).saturating_sub(now),
        }
    }

    /// Milliseconds since the process started.
    pub fn uptime_millis(&self) -> u64 {
        let uptime = boot_time().saturating_sub(self.started);
        u64::try_from(uptime.as_millis()).unwrap_or(u64::MAX)
    }
}

/// Returns wall-clock time. Certificate validation is its only use that affects tunnels.
pub fn calendar() -> UnixMillis {
    millis(SystemTime::now())
}

/// Converts a system time to the core's representation.
pub fn millis(time: SystemTime) -> UnixMillis {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    UnixMillis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// The random generator of the cryptographic library.
#[derive(Debug)]
pub struct SystemEntropy;

impl Entropy for SystemEntropy {
    /// # Panics
    /// If no randomness is available, since continuing would be insecure.
    fn fill(&mut self, buf: &mut [u8]) {
        aws_lc_rs::rand::fill(buf).expect("the system has a source of randomness");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn is(clock: &ClusterClock, at: UnixMillis) {
        let now = clock.now();
        let close = now >= at && now.since(at) < Duration::from_secs(5);
        assert!(close, "{now:?} is not {at:?}");
    }

    #[test]
    fn a_clock_goes_on_from_the_state_whatever_the_system_says() {
        let calendar = calendar();
        let hours_ago = |hours: u64| UnixMillis(calendar.0 - hours * 3_600_000);
        for written in [hours_ago(2), hours_ago(48)] {
            let clock = ClusterClock::unset();
            assert_eq!(clock.now(), UnixMillis(0));
            clock.resume(written, true);
            assert!(clock.was_away(), "long ago, or the clock is wrong");
            is(&clock, written + MAX_DOWNTIME);
            // In a cluster, a wrong system clock does not move the shared time.
            let clock = ClusterClock::unset();
            clock.resume(written, false);
            assert!(clock.was_away());
            is(&clock, written);
        }
        // A member whose clock is behind the others, and one that was just restarted.
        let clock = ClusterClock::unset();
        clock.resume(calendar + 5 * HOUR, false);
        assert!(!clock.was_away());
        is(&clock, calendar + 5 * HOUR);
        let clock = ClusterClock::unset();
        clock.resume(UnixMillis(calendar.0 - 7_000), true);
        assert!(!clock.was_away());
        is(&clock, calendar);
        // There is no state yet.
        let clock = ClusterClock::unset();
        clock.resume(UnixMillis(0), false);
        assert!(!clock.was_away());
        is(&clock, calendar);
    }

    #[test]
    fn the_fastest_clock_counts_and_none_goes_back() {
        let clock = ClusterClock::new();
        let now = clock.now();
        clock.follow(now + HOUR);
        is(&clock, now + HOUR);
        clock.follow(now);
        is(&clock, now + HOUR);
    }

    #[test]
    fn what_the_system_has_seen_is_found_in_the_time_of_records() {
        let clock = ClusterClock::unset();
        clock.resume(UnixMillis(calendar().0 - 7_200_000), false);
        let seen = SystemTime::now() - Duration::from_secs(10);
        let ago = clock.now().since(clock.time_of(seen).unwrap());
        assert!(ago >= Duration::from_secs(9) && ago < Duration::from_secs(15));
        assert_eq!(clock.time_of(SystemTime::now() + HOUR), None);
        let shown = clock.shown(clock.now() + HOUR);
        assert!(shown.abs_diff((calendar() + HOUR).0) < 5_000);
    }
}
