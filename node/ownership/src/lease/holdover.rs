//! Holdover: an owner goes on forwarding after its lease has run out, until it learns of a
//! successor or a time limit passes (invariants 2 and 12).
//!
//! The owner must see a successor's announcement, so it watches the gateway's links from before the
//! end of the lease. The owner is permitted to send for one lease duration at a time, so the
//! dead-man switch still blocks a stopped process from sending. An owner that cannot watch goes on
//! only for as long as voters [promise](crate::Promises) that it has no successor.

use super::{BootTime, LeaseTiming};
use std::time::Duration;

evergate_catalog::limits! {
    /// Time for which an owner in holdover that may have missed an announcement probes for a
    /// successor before it sends again. Enough for three probes.
    const PROBING: Duration = Duration::from_millis(300);
}

/// What an owner may do for a gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// The owner may send for this long, on its lease alone.
    Lease(Duration),
    /// The owner may send for this long, provided that it watches for a successor.
    Watched(Duration),
    /// The owner may send for this long, because voters have promised that it has no successor.
    Promised(Duration),
    /// The owner must not send yet, and must watch for a successor.
    Probing,
    /// The owner must not send until it has a lease.
    Silent,
}

/// The holdover of one gateway in one epoch.
#[derive(Debug)]
pub struct Holdover {
    timing: LeaseTiming,
    limit: Duration,
    /// The end of the last lease; `None` before the first.
    lease_end: Option<BootTime>,
    /// The end of the last permission. A later call shows that the process was suspended.
    permitted_until: BootTime,
    probing_until: BootTime,
    is_ruled_out: bool,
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
            is_ruled_out: false,
        }
    }

    /// Decides what the owner may do from `now` on, with this much of its `lease` left. This
    /// function must be called at every renewal interval.
    pub fn permission(&mut self, now: BootTime, lease: Duration) -> Permission {
        let is_late = lease <= (self.timing.renew * 3).min(self.timing.grant / 2);
        self.is_ruled_out &= is_late;
        if !lease.is_zero() {
            (self.lease_end, self.probing_until) = (Some(now.after(lease)), now);
        }
        let end = self.lease_end.map_or(now, |end| end.after(self.limit));
        if !is_late || self.is_ruled_out || now.until(end) <= lease {
            self.permitted_until = now.after(lease);
            return match lease.is_zero() {
                true => Permission::Silent,
                false => Permission::Lease(lease),
            };
        }
        if lease.is_zero() && now >= self.permitted_until {
            self.probe_again(now);
        }
        let span = self.timing.grant.min(now.until(end));
        self.permitted_until = now.after(span);
        match now < self.probing_until {
            true => Permission::Probing,
            false => Permission::Watched(span),
        }
    }

    /// The permission of an owner that does not watch, if what is `promised` outlasts its `lease`.
    pub fn by_promises(
        &self,
        now: BootTime,
        lease: Duration,
        promised: Duration,
    ) -> Option<Permission> {
        let span = promised.min(now.until(self.lease_end?.after(self.limit)));
        (span > lease).then_some(Permission::Promised(span))
    }

    /// Notes that the links were not watched until `now`, so an announcement may have been missed.
    pub fn probe_again(&mut self, now: BootTime) {
        self.probing_until = now.after(PROBING);
    }

    /// Forbids holdover until leases are renewed in time again: there is a successor, or a
    /// successor could not be seen.
    pub fn rule_out(&mut self) {
        self.is_ruled_out = true;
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
        holdover.permission(BootTime(ms(now)), ms(350_u64.saturating_sub(now)))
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
        let promised = |now| holdover.by_promises(BootTime(ms(now)), Duration::ZERO, ms(300));
        let expected = [Some(Promised(ms(300))), Some(Promised(ms(50))), None];
        assert_eq!([400, 800, 850].map(promised), expected);
    }

    #[test]
    fn a_successor_silences_the_owner_until_its_next_lease() {
        let mut holdover = limited_to(9000);
        at(&mut holdover, 240);
        holdover.rule_out();
        let all = [300, 400, 2000].map(|now| at(&mut holdover, now));
        assert_eq!(all, [Lease(ms(50)), Silent, Silent]);
        holdover.permission(BootTime(ms(3000)), ms(350));
        assert_eq!(
            holdover.permission(BootTime(ms(3300)), ms(50)),
            Watched(ms(350))
        );
    }

    #[test]
    fn a_process_that_was_suspended_probes_before_it_sends() {
        let mut holdover = limited_to(9000);
        at(&mut holdover, 0);
        let all = [1000, 1200, 2000, 2300].map(|now| at(&mut holdover, now));
        assert_eq!(all, [Probing, Probing, Probing, Watched(ms(350))]);
    }
}
