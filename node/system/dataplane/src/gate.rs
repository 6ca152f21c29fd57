//! The gate, which lets a virtual gateway's packets pass only while its lease is valid.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// A gate that is open until a deadline, which each lease renewal extends. All Child SAs of a
/// virtual gateway share one gate.
///
/// The gate does not provide fencing: the process may be suspended between the check and the send.
/// The dead-man switch blocks such late packets, or on the fast path a deadline for the send call.
#[derive(Debug)]
pub struct Gate(AtomicU64);

/// Sentinel values that are not deadlines.
const CLOSED: u64 = 0;
const SHUT: u64 = 1;

impl Default for Gate {
    /// Creates a gate that is always open, for gateways that no other member can own.
    fn default() -> Self {
        Self(AtomicU64::new(u64::MAX))
    }
}

impl Gate {
    /// Creates a closed gate.
    pub fn closed() -> Self {
        Self(AtomicU64::new(CLOSED))
    }

    /// Opens the gate until a deadline on the boot-time clock; a past deadline closes it. A gate
    /// that was shut stays shut.
    pub fn open_until(&self, time: Duration) {
        let until = micros(time).max(SHUT + 1);
        self.set(until);
    }

    /// Closes the gate now.
    pub fn close(&self) {
        self.set(CLOSED);
    }

    /// Closes the gate permanently, even against a concurrent attempt to open it.
    pub fn shut(&self) {
        self.0.store(SHUT, Ordering::Release);
    }

    /// Whether the gate was closed permanently.
    pub(crate) fn is_shut(&self) -> bool {
        self.0.load(Ordering::Acquire) == SHUT
    }

    fn set(&self, until: u64) {
        let unless_shut = |before| (before != SHUT).then_some(until);
        // The update fails only if the gate is shut.
        let _ = self
            .0
            .try_update(Ordering::AcqRel, Ordering::Acquire, unless_shut);
    }

    /// The time on the boot-time clock at which the gate closes; [`Duration::MAX`] if never.
    pub(crate) fn deadline(&self) -> Duration {
        match self.0.load(Ordering::Acquire) {
            u64::MAX => Duration::MAX,
            until => Duration::from_micros(until),
        }
    }

    /// Whether the gate is open at a time on the boot-time clock.
    pub fn is_open(&self, now: Duration) -> bool {
        let until = self.0.load(Ordering::Acquire);
        until > SHUT && micros(now) < until
    }
}

/// Converts to microseconds, rounding down so that a lease never ends late.
fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_host::boot_time;

    #[test]
    fn a_gate_is_open_until_its_time_and_no_longer() {
        let gate = Gate::closed();
        let at = Duration::from_millis;
        assert!(!gate.is_open(Duration::ZERO));
        gate.open_until(at(100));
        assert!(gate.is_open(at(99)));
        assert!(!gate.is_open(at(100)));
        gate.open_until(at(150));
        gate.close();
        assert!(!gate.is_open(at(1)));
        gate.open_until(at(150));
        assert!(gate.is_open(at(1)));
        gate.shut();
        assert!(!gate.is_open(Duration::ZERO));
        gate.open_until(at(200));
        gate.close();
        gate.open_until(at(200));
        assert!(!gate.is_open(at(1)), "shut is shut");
        assert!(Gate::default().is_open(boot_time()));
        assert!(
            !Gate::default().is_open(Duration::MAX),
            "no clock, no packet"
        );
    }
}
