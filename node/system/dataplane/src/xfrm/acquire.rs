//! Acquires: the kernel's reports of packets that have no Child SA.
//!
//! The kernel reports each flow once, then waits for an SA until the acquire expires
//! (`net.core.xfrm_acq_expires`, 30 s). That is too long if a tunnel was closed or failed to come
//! up. The trap's `reqid` therefore changes periodically, which makes it a new trap to the kernel.

use std::time::Duration;

evergate_catalog::limits! {
    /// Interval between reports of a flow without a Child SA. The kernel itself would wait for half
    /// a minute.
    const AGAIN: Duration = Duration::from_secs(5);
}
/// The `reqid` range for traps, large enough to outlast the kernel's acquires.
const FIRST: u32 = 0xE5FF_F000;
const COUNT: u64 = 0x1000;

/// Returns the trap's `reqid` at a time on the boot-time clock, so that a later process uses
/// different ones.
pub(super) fn number(now: Duration) -> u32 {
    let turn = now.as_secs() / AGAIN.as_secs() % COUNT;
    FIRST + u32::try_from(turn).unwrap_or(0)
}

/// Whether this is a trap of ours.
pub(super) fn is_trap(reqid: u32) -> bool {
    u64::from(reqid.wrapping_sub(FIRST)) < COUNT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_time_has_a_trap_of_its_own() {
        let at = |s| number(Duration::from_secs(s));
        assert_eq!(at(0), at(4));
        assert_ne!(at(4), at(5));
        for s in [0, 5, 1 << 40] {
            assert!(is_trap(at(s)));
        }
        assert!(!is_trap(0) && !is_trap(1) && !is_trap(0xE600_0001));
    }
}
