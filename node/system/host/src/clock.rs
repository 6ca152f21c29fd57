//! The clock that leases are measured by, and that periodic checks share.

use nix::time::{ClockId, clock_gettime};
use std::time::Duration;

/// Time since the machine started, also while it was suspended (`CLOCK_BOOTTIME`). Means nothing on
/// another machine.
pub fn boot_time() -> Duration {
    // Every supported kernel has this clock. Without it, nothing would ever be sent.
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::MAX, Duration::from)
}

/// Time until [`boot_time`] is the next multiple of `period`. Periodic checks that sleep for this
/// time share their wake-ups, whenever each of them began.
pub fn until_tick(period: Duration) -> Duration {
    until_multiple(boot_time(), period)
}

fn until_multiple(now: Duration, period: Duration) -> Duration {
    let past = now.as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
    period.saturating_sub(Duration::from_nanos(u64::try_from(past).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_meet_at_multiples_of_their_periods() {
        let ms = Duration::from_millis;
        assert_eq!(until_multiple(ms(5300), ms(2000)), ms(700));
        assert_eq!(until_multiple(ms(5300), ms(3000)), ms(700));
        assert_eq!(until_multiple(ms(6000), ms(2000)), ms(2000));
    }

    #[test]
    fn boot_time_goes_on() {
        let before = boot_time();
        std::thread::sleep(Duration::from_millis(2));
        assert!(boot_time() > before);
    }
}
