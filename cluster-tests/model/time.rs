//! Discrete time. All clocks agree.

use evergate_model::UnixMillis;
use evergate_ownership::lease::{BootTime, LeaseTiming};
use std::{
    sync::LazyLock,
    time::{Duration, Instant},
};

const TICK_MS: u64 = 500;

/// One renewal in each tick, a vote hold that just outlasts a tick, and the shortest lease that is
/// valid with both. Ticks are long, so that the fixed waits of the real code take only a few.
pub(crate) const TIMING: LeaseTiming = LeaseTiming {
    grant: Duration::from_millis(2300),
    renew: Duration::from_millis(TICK_MS),
    drift_ppm: 10_000,
    election_timeout_max: Duration::from_millis(600),
    margin: Duration::from_millis(10),
};

/// No run reaches this limit.
pub(crate) const HOLDOVER_TIME: Duration = Duration::from_secs(3600);

/// A point in time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Tick(pub(crate) u8);

impl Tick {
    pub(crate) fn since(self, earlier: Self) -> u8 {
        self.0 - earlier.0
    }

    pub(crate) fn unix(self) -> UnixMillis {
        UnixMillis(u64::from(self.0) * TICK_MS)
    }

    pub(crate) fn boot(self) -> BootTime {
        BootTime(Duration::from_millis(self.unix().0))
    }

    pub(crate) fn instant(self) -> Instant {
        static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
        *ORIGIN + self.boot().0
    }
}
