//! Holdover: an owner goes on forwarding after its lease has run out, until it learns of a
//! successor or a time limit passes (invariants 2 and 12).
//!
//! The owner must see a successor's announcement, so it watches the gateway's links from before the
//! end of the lease. The owner is permitted to send for one lease duration at a time, so the
//! dead-man switch still blocks a stopped process from sending. An owner that cannot watch goes on
//! only for as long as voters [promise](crate::Promises) that it has no successor.
//!
//! A [survey](crate::survey) makes a successor withdraw, and lets a former owner resume.

use super::{BootTime, LeaseTiming};
use crate::survey::Verdict;
use std::time::Duration;

evergate_catalog::limits! {
    /// Time for which an owner in holdover that may have missed an announcement probes for a
    /// successor before it sends again. Enough for three probes.
    const PROBING: Duration = Duration::from_millis(300);
}

/// Pause before a link that could not be watched is tried again.
const RETRY: Duration = Duration::from_secs(1);

/// What an owner may do for a gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Permission {
    /// The owner may send for this long, on its lease alone.
    Lease(Duration),
    /// The owner may send for this long, provided that it watches for a successor.
    Watched(Duration),
    /// The owner may send for this long, because voters have promised that it has no successor.
    Promised(Duration),
    /// The owner must not send yet, and must watch for a successor.
    Probing,
    /// The owner must not send, because it has no lease and no holdover.
    Silent,
    /// The owner must not send even with a lease: it is cut off, and a former owner may not be.
    Withdrawn,
}

impl Permission {
    /// The time for which the owner may send, if it may.
    pub fn span(self) -> Option<Duration> {
        match self {
            Self::Lease(span) | Self::Watched(span) | Self::Promised(span) => Some(span),
            Self::Probing | Self::Silent | Self::Withdrawn => None,
        }
    }
}

/// The state of the watch for a successor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Watch {
    /// No watch is needed.
    Off,
    /// The links are watched.
    On,
    /// A link has failed at this time.
    Blind(BootTime),
    /// The gateway's links could not show a successor.
    Impossible,
    /// A successor was seen.
    Yielded,
}

/// The holdover of one gateway in one epoch.
#[derive(Clone, Debug, Hash)]
pub struct Holdover {
    timing: LeaseTiming,
    limit: Duration,
    /// The end of the last lease; `None` before the first.
    lease_end: Option<BootTime>,
    /// The end of the last permission. A later call shows that the process was suspended.
    permitted_until: BootTime,
    probing_until: BootTime,
    watch: Watch,
}

/// What an owner knows when it decides on a [`Permission`].
#[derive(Clone, Copy, Debug, Default)]
pub struct HoldoverFacts {
    /// The time left of its lease.
    pub lease: Duration,
    /// The time for which voters have promised that it has no successor.
    pub promised: Duration,
    /// The verdict of its survey: as a former owner if it [has yielded](Watch::Yielded), and
    /// otherwise as a successor.
    pub verdict: Option<Verdict>,
}

impl Holdover {
    /// Creates the holdover of an owner that may keep forwarding for `limit` after the end of a
    /// lease. Zero forbids holdover.
    pub fn new(timing: LeaseTiming, limit: Duration) -> Self {
        Self {
            timing,
            limit,
            lease_end: None,
            permitted_until: BootTime::default(),
            probing_until: BootTime::default(),
            watch: Watch::Off,
        }
    }

    /// The state of the watch. The caller stops watching unless it is [`Watch::On`].
    pub fn watch(&self) -> Watch {
        self.watch
    }

    /// Decides what the owner may do from `now` on. This function must be called at every renewal
    /// interval. `start_watch` begins a watch, or returns false if none could show a successor.
    pub fn permission(
        &mut self,
        now: BootTime,
        facts: HoldoverFacts,
        start_watch: impl FnOnce() -> bool,
    ) -> Permission {
        let HoldoverFacts {
            lease,
            promised,
            verdict,
        } = facts;
        if !lease.is_zero() {
            self.lease_end = Some(now.after(lease));
        }
        let left = now.until(self.lease_end.map_or(now, |end| end.after(self.limit)));
        let is_late = lease <= (self.timing.renew * 3).min(self.timing.grant / 2);
        let withdraws = self.watch != Watch::Yielded && verdict == Some(Verdict::Abstain);
        if is_late && left > lease && !withdraws {
            self.keep_watching(now, facts, start_watch);
        } else {
            self.watch = Watch::Off;
        }
        let promised = promised.min(left);
        match self.watch {
            _ if withdraws => Permission::Withdrawn,
            Watch::On => self.while_watching(now, lease, left),
            Watch::Off | Watch::Impossible if promised > lease => Permission::Promised(promised),
            _ if !lease.is_zero() => Permission::Lease(lease),
            Watch::Blind(_) => Permission::Probing,
            Watch::Off | Watch::Impossible | Watch::Yielded => Permission::Silent,
        }
    }

    /// Notes that another host uses an address of the gateway.
    pub fn saw_successor(&mut self) {
        self.watch = Watch::Yielded;
    }

    /// Notes that a link cannot be watched from `now` on, so an announcement may be missed.
    pub fn went_blind(&mut self, now: BootTime) {
        self.watch = Watch::Blind(now);
    }

    fn keep_watching(&mut self, now: BootTime, facts: HoldoverFacts, start: impl FnOnce() -> bool) {
        let is_due = match self.watch {
            Watch::Off => true,
            Watch::Blind(since) => now >= since.after(RETRY),
            Watch::Yielded => facts.verdict == Some(Verdict::Serve),
            Watch::On | Watch::Impossible => false,
        };
        if is_due {
            self.watch = if start() {
                Watch::On
            } else {
                Watch::Impossible
            };
            self.permitted_until = now;
        }
    }

    /// The permission of an owner that watches, and has this much of its holdover `left`.
    fn while_watching(&mut self, now: BootTime, lease: Duration, left: Duration) -> Permission {
        if !lease.is_zero() {
            self.probing_until = now;
        } else if now >= self.permitted_until {
            self.probing_until = now.after(PROBING);
        }
        let span = self.timing.grant.min(left);
        self.permitted_until = now.after(span);
        match now < self.probing_until {
            true => Permission::Probing,
            false => Permission::Watched(span),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Permission::*, *};

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    /// The permission at a time, for an owner whose only lease lasts from 0 to 350 ms.
    fn at(holdover: &mut Holdover, now: u64) -> Permission {
        with(holdover, now, 350_u64.saturating_sub(now), None)
    }

    fn with(holdover: &mut Holdover, now: u64, lease: u64, verdict: Option<Verdict>) -> Permission {
        let facts = HoldoverFacts {
            lease: ms(lease),
            verdict,
            ..HoldoverFacts::default()
        };
        holdover.permission(BootTime(ms(now)), facts, || true)
    }

    fn limited_to(limit: u64) -> Holdover {
        Holdover::new(LeaseTiming::default(), ms(limit))
    }

    #[test]
    fn the_watch_begins_within_the_lease_and_forwarding_ends_at_the_limit() {
        let mut holdover = limited_to(500);
        let all = [0, 240, 500, 800, 850].map(|now| at(&mut holdover, now));
        let whole = Watched(ms(350));
        assert_eq!(all, [Lease(ms(350)), whole, whole, Watched(ms(50)), Silent]);
    }

    #[test]
    fn holdover_needs_a_limit_and_an_earlier_lease() {
        let mut holdover = limited_to(0);
        assert_eq!(
            [300, 350].map(|now| at(&mut holdover, now)),
            [Lease(ms(50)), Silent]
        );
        assert_eq!(at(&mut limited_to(9000), 400), Silent);
    }

    #[test]
    fn promises_hold_up_to_the_limit() {
        let mut holdover = limited_to(500);
        at(&mut holdover, 0);
        let facts = HoldoverFacts {
            promised: ms(300),
            ..HoldoverFacts::default()
        };
        let promised = |now| holdover.permission(BootTime(ms(now)), facts, || false);
        let expected = [Promised(ms(300)), Promised(ms(50)), Silent];
        assert_eq!([400, 800, 850].map(promised), expected);
    }

    #[test]
    fn a_successor_silences_the_owner_until_its_next_lease() {
        let mut holdover = limited_to(9000);
        at(&mut holdover, 240);
        holdover.saw_successor();
        let all = [300, 400, 2000].map(|now| at(&mut holdover, now));
        assert_eq!(all, [Lease(ms(50)), Silent, Silent]);
        with(&mut holdover, 3000, 350, None);
        assert_eq!(with(&mut holdover, 3300, 50, None), Watched(ms(350)));
    }

    #[test]
    fn a_former_owner_probes_and_resumes_once_its_successor_is_gone() {
        let mut holdover = limited_to(9000);
        at(&mut holdover, 240);
        holdover.saw_successor();
        assert_eq!(with(&mut holdover, 400, 0, Some(Verdict::Abstain)), Silent);
        assert_eq!(with(&mut holdover, 500, 0, Some(Verdict::Serve)), Probing);
        assert_eq!(at(&mut holdover, 800), Watched(ms(350)));
        holdover.saw_successor();
        assert_eq!(with(&mut holdover, 9350, 0, Some(Verdict::Serve)), Silent);
    }

    #[test]
    fn a_successor_that_is_cut_off_does_not_use_its_lease() {
        let mut holdover = limited_to(9000);
        assert_eq!(
            with(&mut holdover, 0, 350, Some(Verdict::Abstain)),
            Withdrawn
        );
        assert_eq!(with(&mut holdover, 40, 350, None), Lease(ms(350)));
    }

    #[test]
    fn a_failed_link_is_watched_again_after_a_pause() {
        let mut holdover = limited_to(9000);
        at(&mut holdover, 240);
        holdover.went_blind(BootTime(ms(250)));
        let all = [300, 400, 1250, 1550].map(|now| at(&mut holdover, now));
        assert_eq!(all, [Lease(ms(50)), Probing, Probing, Watched(ms(350))]);
    }

    #[test]
    fn a_process_that_was_suspended_probes_before_it_sends() {
        let mut holdover = limited_to(9000);
        at(&mut holdover, 0);
        let all = [1000, 1200, 2000, 2300].map(|now| at(&mut holdover, now));
        assert_eq!(all, [Probing, Probing, Probing, Watched(ms(350))]);
    }
}
