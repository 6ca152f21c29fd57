//! A balancer's memory of its own choices. Unauthenticated peers cause these choices, so the memory
//! has a fixed size and its entries expire.

use evergate_model::GatewayId;
use std::{collections::BTreeMap, time::Duration};

/// A peer that was placed counts for one to two times this long, unless it arrives sooner.
const ARRIVAL: Duration = Duration::from_secs(5);

/// Choices that are kept for retransmissions: a few seconds of a busy cluster's setups.
const SLOTS: u64 = 4096;

/// The time for which a choice is repeated: for a peer's first three retransmissions or so.
const REPEATED_FOR: Duration = Duration::from_secs(30);

/// The peers that were sent to a gateway and are not among its SAs yet.
#[derive(Debug, Default)]
pub(super) struct Expected {
    /// The counts of the previous and of the current interval.
    counts: [u32; 2],
    interval: u64,
    sas: u32,
}

impl Expected {
    pub(super) fn count(&self) -> u32 {
        self.counts[0].saturating_add(self.counts[1])
    }

    pub(super) fn add(&mut self) {
        self.counts[1] = self.counts[1].saturating_add(1);
    }

    /// Counts new SAs as arrivals, and stops expecting peers that are overdue.
    pub(super) fn update(&mut self, sas: u32, now: Duration) {
        let mut arrived = sas.saturating_sub(self.sas);
        for count in &mut self.counts {
            let settled = arrived.min(*count);
            *count -= settled;
            arrived -= settled;
        }
        let interval = now.as_secs() / ARRIVAL.as_secs();
        match interval.saturating_sub(self.interval) {
            0 => {}
            1 => self.counts = [self.counts[1], 0],
            _ => self.counts = [0, 0],
        }
        (self.sas, self.interval) = (sas, interval);
    }
}

/// A direct-mapped cache of choices, by a hash of the request. A miss only costs a new choice.
#[derive(Debug, Default)]
pub(super) struct RecentChoices(BTreeMap<u64, (u64, GatewayId, Duration)>);

impl RecentChoices {
    pub(super) fn get(&self, request: u64, now: Duration) -> Option<GatewayId> {
        let &(known, to, at) = self.0.get(&(request % SLOTS))?;
        (known == request && now.saturating_sub(at) < REPEATED_FOR).then_some(to)
    }

    pub(super) fn put(&mut self, request: u64, to: GatewayId, now: Duration) {
        self.0.insert(request % SLOTS, (request, to, now));
    }
}
