//! Time and randomness as the core wants them.
//!
//! Lifetimes are durations, and records carry them from member to member as points in time. So
//! members need one time, and no calendar: the first process of a cluster takes it from its
//! system's clock, and from then on it goes on as time passes, by the clock that counts from the
//! boot, and from process to process by when the state was written last. A system's clock that is
//! set, or that is wrong on one member, changes nothing. Only certificates are judged by the
//! calendar.

use evergate_host::boot_time;
use evergate_ike::env::Entropy;
use evergate_model::UnixMillis;
use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

/// So much of the time in which nobody wrote anything counts at a start, as the system's clock has
/// it. What it says beyond may as well be its own fault.
const AWAY: Duration = Duration::from_secs(60);

/// So long after its start a process has just started.
const JUST: u64 = 60_000;

/// The time of the replicated records. It never goes back.
#[derive(Debug)]
pub struct Clock {
    /// When the process started, by the clock that counts from the boot.
    started: Duration,
    /// The time of `started` in milliseconds; zero as long as it is not known.
    offset: AtomicU64,
    /// Nobody seems to have written anything for long before.
    away: AtomicBool,
    /// Reads the system's clock.
    calendar: fn() -> UnixMillis,
}

impl Clock {
    /// One that begins with what the system's clock says.
    #[cfg(test)]
    pub(crate) fn new() -> Self {
        let clock = Self::unset();
        clock.follow(calendar());
        clock
    }

    /// One that waits for what the state says, and says zero until then: nobody's time.
    pub fn unset() -> Self {
        Self {
            started: boot_time(),
            offset: AtomicU64::new(0),
            away: AtomicBool::new(false),
            calendar,
        }
    }

    /// Replaces the source of calendar time, which is [`calendar`] by default.
    #[must_use]
    pub fn with_calendar(self, calendar: fn() -> UnixMillis) -> Self {
        Self { calendar, ..self }
    }

    /// The calendar time, by which certificates are judged.
    pub(crate) fn calendar(&self) -> UnixMillis {
        (self.calendar)()
    }

    /// Goes on from when the state was written last. Who is `alone` knows nothing better of the
    /// time since then than what the system's clock says; others are told by each other.
    pub fn go_on(&self, written: UnixMillis, alone: bool) {
        let calendar = self.calendar();
        if written == UnixMillis::default() {
            return self.follow(calendar);
        }
        let away = calendar.since(written);
        let counts = if alone { AWAY } else { Duration::ZERO };
        self.follow(written + away.min(counts));
        self.away.store(away > AWAY, Ordering::Relaxed);
    }

    /// Whether this process has just started, long after anybody served something here: peers may
    /// have given up meanwhile.
    pub(crate) fn was_away(&self) -> bool {
        self.away.load(Ordering::Relaxed) && self.uptime_millis() < JUST
    }

    /// Somebody knows that it is so late: clocks do not run equally fast, and the fastest one
    /// counts.
    pub fn follow(&self, at: UnixMillis) {
        let offset = at.0.saturating_sub(self.uptime_millis());
        self.offset.fetch_max(offset, Ordering::Relaxed);
    }

    /// The present.
    pub fn now(&self) -> UnixMillis {
        match self.offset.load(Ordering::Relaxed) {
            0 => UnixMillis::default(),
            offset => UnixMillis(offset + self.uptime_millis()),
        }
    }

    /// The instant at which it will be `at`, as far as can be told now.
    pub(crate) fn instant_of(&self, at: UnixMillis) -> Instant {
        // Nobody sleeps longer than this in one go, and it never overflows.
        const LONGEST: Duration = Duration::from_secs(24 * 3600);
        Instant::now() + at.since(self.now()).min(LONGEST)
    }

    /// When something was that the system's clock has seen; `None` if that is still to come by it,
    /// because it was set back since.
    pub(crate) fn time_of(&self, seen: SystemTime) -> Option<UnixMillis> {
        let ago = SystemTime::now().duration_since(seen).ok()?;
        let ago = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
        Some(UnixMillis(self.now().0.saturating_sub(ago)))
    }

    /// The same time by the system's clock, for people. As long as both are about the same it is
    /// written as it is in the record, so that it says the same each time.
    pub fn shown(&self, at: UnixMillis) -> u64 {
        const SAME: u64 = 10_000;
        let (calendar, now) = (self.calendar().0, self.now().0);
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

/// What the system's clock says: by this certificates are judged, and nothing else that decides
/// over a tunnel.
pub fn calendar() -> UnixMillis {
    millis(SystemTime::now())
}

/// A time of the system's clock as the core writes it.
pub fn millis(time: SystemTime) -> UnixMillis {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    UnixMillis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// The random generator of the cryptographic library.
#[derive(Debug)]
pub struct SystemEntropy;

impl Entropy for SystemEntropy {
    /// # Panics
    /// If there is no randomness: nothing may go on then.
    fn fill(&mut self, buf: &mut [u8]) {
        aws_lc_rs::rand::fill(buf).expect("the system has a source of randomness");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn is(clock: &Clock, at: UnixMillis) {
        let now = clock.now();
        let close = now >= at && now.since(at) < Duration::from_secs(5);
        assert!(close, "{now:?} is not {at:?}");
    }

    #[test]
    fn a_clock_goes_on_from_the_state_whatever_the_system_says() {
        let calendar = calendar();
        let hours_ago = |hours: u64| UnixMillis(calendar.0 - hours * 3_600_000);
        for written in [hours_ago(2), hours_ago(48)] {
            let clock = Clock::unset();
            assert_eq!(clock.now(), UnixMillis(0));
            clock.go_on(written, true);
            assert!(clock.was_away(), "long ago, or the clock is wrong");
            is(&clock, written + AWAY);
            // Where there are others, a clock that is wrong moves nobody's time.
            let clock = Clock::unset();
            clock.go_on(written, false);
            assert!(clock.was_away());
            is(&clock, written);
        }
        // A member that is behind of the others, and one that was just restarted.
        let clock = Clock::unset();
        clock.go_on(calendar + 5 * HOUR, false);
        assert!(!clock.was_away());
        is(&clock, calendar + 5 * HOUR);
        let clock = Clock::unset();
        clock.go_on(UnixMillis(calendar.0 - 7_000), true);
        assert!(!clock.was_away());
        is(&clock, calendar);
        // There is no state yet.
        let clock = Clock::unset();
        clock.go_on(UnixMillis(0), false);
        assert!(!clock.was_away());
        is(&clock, calendar);
    }

    #[test]
    fn the_fastest_clock_counts_and_none_goes_back() {
        let clock = Clock::new();
        let now = clock.now();
        clock.follow(now + HOUR);
        is(&clock, now + HOUR);
        clock.follow(now);
        is(&clock, now + HOUR);
    }

    #[test]
    fn what_the_system_has_seen_is_found_in_the_time_of_records() {
        let clock = Clock::unset();
        clock.go_on(UnixMillis(calendar().0 - 7_200_000), false);
        let seen = SystemTime::now() - Duration::from_secs(10);
        let ago = clock.now().since(clock.time_of(seen).unwrap());
        assert!(ago >= Duration::from_secs(9) && ago < Duration::from_secs(15));
        assert_eq!(clock.time_of(SystemTime::now() + HOUR), None);
        let shown = clock.shown(clock.now() + HOUR);
        assert!(shown.abs_diff((calendar() + HOUR).0) < 5_000);
    }
}
