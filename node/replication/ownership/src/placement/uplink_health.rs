//! The health of a member's links and workers for serving each gateway.
//!
//! Uplink health is only ever compared between members. A fault that all of them have moves
//! nothing, and leaves no gateway unserved. Two rules keep gateways from going back and forth: a
//! fault counts against an owner only once it has persisted or keeps returning, and against a
//! successor until well after it has ended.

use evergate_model::GatewayId;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

/// Time for which a link must be down to cost its member a gateway.
const LINK_GRACE: Duration = Duration::from_secs(1);
/// Time for which peers must be unreachable to cost their member a gateway. When a router fails,
/// members notice it up to two seconds apart.
const REACH_GRACE: Duration = Duration::from_secs(3);
/// Time for which a fault that has ended still keeps gateways from a member.
const HOLD_DOWN: Duration = Duration::from_secs(10);
/// The number of times that a fault must begin within that time to count as one that persists.
const FLAPS: usize = 3;

/// The faults on a member's path to a gateway's peers. Less is better, and links weigh most.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Impairment {
    /// The gateway's addresses whose link is down or missing.
    pub links: u8,
    /// Whether the member's workers make no progress.
    pub is_stalled: bool,
    /// The sampled peers without a route, or whose next hop does not answer.
    pub peers: u8,
}

/// A member's impairment for one gateway, over time.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Condition {
    /// The part of the impairment that has persisted.
    pub lasting: Impairment,
    /// The worst recent impairment.
    pub recent: Impairment,
}

/// A member's condition for all gateways.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct UplinkHealth {
    /// Whether the member has run its checks for long enough to have found any existing fault, and
    /// to have the owners' streamed state.
    pub is_observed: bool,
    /// The gateways for which anything is or was wrong.
    pub gateways: BTreeMap<GatewayId, Condition>,
}

impl UplinkHealth {
    /// The condition for a gateway.
    pub fn of(&self, gateway: GatewayId) -> Condition {
        self.gateways.get(&gateway).copied().unwrap_or_default()
    }

    /// Whether a gateway is better off with this member than with `other`, and has been for long
    /// enough.
    pub fn relieves(&self, other: &Self, gateway: GatewayId) -> bool {
        self.is_observed && self.of(gateway).recent < other.of(gateway).lasting
    }
}

/// Derives a member's uplink health from what it sees, several times a second.
#[derive(Debug, Default)]
pub struct UplinkHealthTracker {
    /// Observations with their times, oldest first.
    samples: VecDeque<(Duration, BTreeMap<GatewayId, Impairment>)>,
}

impl UplinkHealthTracker {
    /// Adds an observation at a time since any origin. Gateways without a fault may be left out.
    pub fn observe(
        &mut self,
        now: Duration,
        seen: BTreeMap<GatewayId, Impairment>,
    ) -> UplinkHealth {
        self.samples.push_back((now, seen));
        let age = |at: &Duration| now.saturating_sub(*at);
        while self
            .samples
            .get(1)
            .is_some_and(|(at, _)| age(at) >= HOLD_DOWN)
        {
            self.samples.pop_front();
        }
        let mut gateways: BTreeMap<GatewayId, Condition> = BTreeMap::new();
        for (gateway, seen) in self.samples.iter().flat_map(|(_, all)| all) {
            if *seen != Impairment::default() {
                let recent = &mut gateways.entry(*gateway).or_default().recent;
                recent.links = recent.links.max(seen.links);
                recent.is_stalled |= seen.is_stalled;
                recent.peers = recent.peers.max(seen.peers);
            }
        }
        for (gateway, condition) in &mut gateways {
            let lasting = |grace, count| {
                let steady = self.least(*gateway, now.saturating_sub(grace), count);
                steady.max(self.flapping(*gateway, count))
            };
            condition.lasting = Impairment {
                links: lasting(LINK_GRACE, |i| i.links),
                // A stall is reported only once it has persisted.
                is_stalled: self.least(*gateway, now, |i| i.is_stalled.into()) > 0,
                // What a flapping link reaches while it is up is chance.
                peers: match self.flapping(*gateway, |i| i.links) {
                    0 => lasting(REACH_GRACE, |i| i.peers),
                    _ => 0,
                },
            };
        }
        let first = self.samples.front();
        UplinkHealth {
            is_observed: first.is_some_and(|(at, _)| age(at) >= REACH_GRACE),
            gateways,
        }
    }

    /// Whether a fault of a link or of the way to peers keeps returning.
    pub fn flaps(&self, gateway: GatewayId) -> bool {
        self.flapping(gateway, |i| i.links) > 0 || self.flapping(gateway, |i| i.peers) > 0
    }

    /// The highest value to which a count keeps rising.
    fn flapping(&self, gateway: GatewayId, count: fn(&Impairment) -> u8) -> u8 {
        let counts = (self.samples.iter()).map(|(_, all)| all.get(&gateway).map_or(0, count));
        let steps = counts.clone().zip(counts.skip(1));
        let rises = steps.filter(|(from, to)| from < to);
        let mut peaks = Vec::from_iter(rises.map(|(_, to)| to));
        peaks.sort_unstable();
        peaks.into_iter().nth_back(FLAPS - 1).unwrap_or(0)
    }

    /// The minimum of a count since a time, including the observation that was current then.
    fn least(&self, gateway: GatewayId, since: Duration, count: fn(&Impairment) -> u8) -> u8 {
        let later = self.samples.partition_point(|(at, _)| *at <= since);
        let samples = self.samples.iter().skip(later.saturating_sub(1));
        let counts = samples.map(|(_, all)| all.get(&gateway).map_or(0, count));
        counts.min().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const G: GatewayId = GatewayId(1);

    /// The uplink health after each quarter of a second, for a link that is down where there is an
    /// `x`.
    fn watched(link: &str) -> Vec<UplinkHealth> {
        let mut tracker = UplinkHealthTracker::default();
        let each = (100..).zip(link.chars()).map(|(quarter, state)| {
            let links = u8::from(state == 'x');
            let seen = [(
                G,
                Impairment {
                    links,
                    ..Impairment::default()
                },
            )]
            .into();
            tracker.observe(Duration::from_millis(250 * quarter), seen)
        });
        each.collect()
    }

    #[test]
    fn a_fault_counts_once_it_has_lasted_and_until_it_is_long_over() {
        let sound = watched(&".".repeat(20)).remove(19);
        let blips = watched("..xxx.xxxx.......");
        assert!(blips.iter().all(|now| !sound.relieves(now, G)));
        let outage = watched(&format!("..xxxxx{}", ".".repeat(45)));
        let down = &outage[6];
        let back = &outage[7..];
        assert!(sound.relieves(down, G) && !sound.relieves(&back[0], G));
        let trusted = back.iter().position(|now| now.relieves(down, G));
        assert_eq!(trusted, Some(40));
    }

    #[test]
    fn a_link_that_keeps_flapping_costs_the_gateway_unless_all_have_it() {
        let sound = watched(&".".repeat(20)).remove(19);
        let quiet = ".".repeat(20);
        let flapping = watched(&format!("{quiet}xxx..xxx..x{quiet}{quiet}"));
        let relieved = Vec::from_iter(flapping.iter().map(|now| sound.relieves(now, G)));
        assert_eq!(relieved.iter().position(|so| *so), Some(30));
        assert!(relieved[30..50].iter().all(|so| *so));
        assert_eq!(relieved.last(), Some(&false));
        assert!(!flapping[25].relieves(&flapping[30], G));
        let seldom = watched(&format!("{quiet}.x").repeat(5));
        assert!(seldom.iter().all(|now| !sound.relieves(now, G)));
    }

    #[test]
    fn a_stalled_member_is_relieved_only_by_one_that_can_serve() {
        let with = |links, is_stalled| {
            let mut tracker = UplinkHealthTracker::default();
            let seen = BTreeMap::from([(
                G,
                Impairment {
                    links,
                    is_stalled,
                    peers: 0,
                },
            )]);
            tracker.observe(Duration::ZERO, seen.clone());
            tracker.observe(REACH_GRACE, seen)
        };
        let others = [with(0, false), with(0, true), with(1, false)];
        assert_eq!(
            others.map(|other| other.relieves(&with(0, true), G)),
            [true, false, false]
        );
    }

    #[test]
    fn a_member_that_has_just_started_relieves_nobody() {
        let down = watched("xxxxxxxx").remove(7);
        let new = watched(&".".repeat(20));
        assert_eq!(new.iter().position(|now| now.relieves(&down, G)), Some(12));
    }
}
