//! The clock that leases are measured by.

use nix::time::{ClockId, clock_gettime};
use std::time::Duration;

/// Time since the machine started, also while it was suspended (`CLOCK_BOOTTIME`). Means nothing on
/// another machine.
pub fn boot_time() -> Duration {
    // Every supported kernel has this clock. Without it, nothing would ever be sent.
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::MAX, Duration::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_time_goes_on() {
        let before = boot_time();
        std::thread::sleep(Duration::from_millis(2));
        assert!(boot_time() > before);
    }
}
