//! Tracks drift: changes that other programs make to this member's kernel state: rules, routes,
//! addresses and the dead-man switch's tables. The component that owns the state restores it and
//! reports the outcome here. Each problem is logged once, and `ctl doctor` shows it for as long as
//! it lasts.

use evergate_catalog::log;
use evergate_sync::Mutex;
use std::{
    collections::{BTreeMap, VecDeque},
    fmt::Display,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Interval between log lines about restored kernel state. Another program may keep removing
    /// it.
    const QUIET: Duration = Duration::from_secs(10);
}

/// The number of repairs, and the time window, that indicate recurring interference.
const OFTEN: usize = 3;
const LATELY: Duration = Duration::from_secs(60);

/// A separately maintained part of the kernel state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DriftPart {
    /// The protection against cleartext leaks.
    Protection,
    /// Addresses of virtual gateways.
    Addresses,
    /// The dead-man switch.
    Switch,
    /// Address translation.
    Nat,
    /// The firewall for access rules.
    Access,
}

impl DriftPart {
    /// The name for logs.
    fn label(self) -> &'static str {
        match self {
            Self::Protection => "protection",
            Self::Addresses => "addresses",
            Self::Switch => "dead-man switch",
            Self::Nat => "NAT",
            Self::Access => "access rules",
        }
    }
}

/// The repair status of all parts.
#[derive(Debug, Default)]
pub struct DriftTracker(Mutex<DriftState>);

#[derive(Debug, Default)]
struct DriftState {
    /// Times of recent repairs, oldest first, and a description of the latest.
    lately: VecDeque<Instant>,
    last: String,
    /// Time of the last log message.
    logged_at: Option<Instant>,
    /// The parts that cannot be restored, with the reason.
    broken: BTreeMap<DriftPart, String>,
}

impl DriftTracker {
    /// Records the check of a part: the items restored and those that could not be.
    pub fn note(&self, part: DriftPart, back: &[String], failed: &[impl Display]) {
        self.note_at(part, back, failed, Instant::now());
    }

    fn note_at(&self, part: DriftPart, back: &[String], failed: &[impl Display], now: Instant) {
        let mut inner = self.0.lock();
        if !back.is_empty() {
            inner.restored(back.join(", "), now);
        }
        let why: Vec<String> = failed.iter().map(ToString::to_string).collect();
        if why.is_empty() {
            if inner.broken.remove(&part).is_some() {
                log!(
                    KernelRepaired,
                    part = part.label(),
                    "network configuration changed by another program has been restored"
                );
            }
            return;
        }
        let why = why.join("; ");
        if inner.broken.insert(part, why.clone()).is_none() {
            log!(
                KernelRepairFailed,
                part = part.label(),
                "network configuration was changed by another program and cannot be restored: {why}"
            );
        }
    }

    /// Whether a part is broken and must be checked again.
    pub fn is_broken(&self, part: DriftPart) -> bool {
        self.0.lock().broken.contains_key(&part)
    }

    /// Describes the current problems.
    pub fn failures(&self) -> Vec<String> {
        self.failures_at(Instant::now())
    }

    fn failures_at(&self, now: Instant) -> Vec<String> {
        let inner = self.0.lock();
        let broken = inner.broken.values();
        let mut failures: Vec<String> = broken
            .map(|why| format!("network configuration is missing and cannot be restored: {why}"))
            .collect();
        let times = inner
            .lately
            .iter()
            .filter(|at| now.saturating_duration_since(**at) < LATELY);
        if times.count() >= OFTEN {
            let what = &inner.last;
            failures.push(format!("network configuration is repeatedly removed by another program, and restored each time: {what}"));
        }
        failures
    }
}

impl DriftState {
    fn restored(&mut self, what: String, now: Instant) {
        let is_news = self
            .logged_at
            .is_none_or(|at| now.saturating_duration_since(at) >= QUIET);
        if is_news {
            self.logged_at = Some(now);
            log!(
                KernelRestored,
                "network configuration was removed by another program and has been restored: {what}"
            );
        }
        self.last = what;
        self.lately.push_back(now);
        if self.lately.len() > OFTEN {
            self.lately.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOTHING: &[String] = &[];

    #[test]
    fn what_is_put_back_is_no_failure_unless_it_goes_again_and_again() {
        let drift = DriftTracker::default();
        let start = Instant::now();
        let back = ["the rule".to_owned()];
        for n in 0..3 {
            assert_eq!(drift.failures_at(start), NOTHING, "after {n}");
            let now = start + Duration::from_secs(n);
            drift.note_at(DriftPart::Protection, &back, NOTHING, now);
        }
        let now = start + Duration::from_secs(2);
        assert!(drift.failures_at(now)[0].contains("repeatedly removed"));
        assert_eq!(drift.failures_at(now + LATELY), NOTHING);
    }

    #[test]
    fn what_cannot_be_put_back_is_a_failure_until_it_can() {
        let drift = DriftTracker::default();
        drift.note(DriftPart::Protection, NOTHING, &["no such device"]);
        assert!(drift.is_broken(DriftPart::Protection) && !drift.is_broken(DriftPart::Switch));
        drift.note(DriftPart::Switch, NOTHING, NOTHING);
        assert!(drift.failures()[0].contains("no such device"));
        drift.note(DriftPart::Protection, NOTHING, NOTHING);
        assert_eq!(drift.failures(), NOTHING);
    }
}
