//! Loss and delay on the simulated networks, between peers and members and among members.

use crate::{
    conductor::{MICRO, MILLI, Random},
    links::Ports,
};
use std::collections::BTreeMap;

/// Index of a host.
pub(crate) type HostId = usize;

/// Network conditions for datagrams.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NetworkConditions {
    /// One in this many is lost; zero means none.
    pub(crate) loss: u64,
    /// One in this many is duplicated.
    pub(crate) duplication: u64,
    /// One in this many is delayed long enough to be reordered.
    pub(crate) late: u64,
    /// Maximum normal delay of a datagram, in nanoseconds.
    pub(crate) delay: u64,
}

impl NetworkConditions {
    pub(crate) const FINE: Self = Self {
        loss: 0,
        duplication: 0,
        late: 0,
        delay: MILLI,
    };

    /// Returns the delay of each copy of a datagram that arrives.
    pub(crate) fn arrivals(&self, random: &mut Random) -> Vec<u64> {
        let hit = |random: &mut Random, rate| rate != 0 && random.one_in(rate);
        if hit(random, self.loss) {
            return Vec::new();
        }
        let copies = if hit(random, self.duplication) { 2 } else { 1 };
        (0..copies)
            .map(|_| {
                let usual = random.range(100 * MICRO, self.delay.max(200 * MICRO));
                let late = hit(random, self.late);
                usual + if late { random.below(400 * MILLI) } else { 0 }
            })
            .collect()
    }
}

/// Network partitions, as directed cuts between hosts and failed paths between members.
#[derive(Default)]
pub(crate) struct Cuts {
    ways: BTreeMap<(HostId, HostId), u32>,
    /// The path between members that is down, if any.
    pub(crate) path: Option<usize>,
    /// The members' ports towards the peers and the protected network.
    pub(crate) ports: Ports,
}

impl Cuts {
    /// Adds or removes a cut in one direction between two hosts. Cuts are counted, so they may
    /// overlap.
    pub(crate) fn set(&mut self, from: HostId, to: HostId, cut: bool) {
        let times = self.ways.entry((from, to)).or_default();
        *times = if cut {
            *times + 1
        } else {
            times.saturating_sub(1)
        };
    }

    /// Removes the cuts between hosts.
    pub(crate) fn join_hosts(&mut self) {
        self.ways.clear();
    }

    /// Removes all cuts, and repairs all paths and ports.
    pub(crate) fn heal(&mut self) {
        *self = Self::default();
    }

    pub(crate) fn is_cut(&self, from: HostId, to: HostId) -> bool {
        self.ways.get(&(from, to)).is_some_and(|times| *times > 0)
    }
}
