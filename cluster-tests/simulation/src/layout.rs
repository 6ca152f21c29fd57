//! The shape of a cluster: its members, the paths and distances between them, and its settings.

use crate::{
    conductor::{MILLI, Random},
    directed::{Setup, nanos},
    network::HostId,
};

/// The properties of a cluster that no fault changes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Layout {
    /// Number of initial members.
    pub(crate) first: usize,
    /// Whether the last initial member is an arbiter.
    pub(crate) has_arbiter: bool,
    /// Whether owners go on without a majority, as they do by default.
    pub(crate) holds_over: bool,
    /// Whether the gateways are routed, so that an owner cannot see its successor.
    pub(crate) is_routed: bool,
    /// Number of networks between the members.
    pub(crate) paths: usize,
    /// The round trip to a distant member, in nanoseconds.
    pub(crate) round_trip: u64,
    /// Whether all members are distant from each other, and not only the last initial one.
    all_distant: bool,
    /// The time of each write to a member's disk, in nanoseconds.
    pub(crate) sync: u64,
    /// Whether each process may have another lease.
    pub(crate) changes_lease: bool,
    /// Whether the gateways are siblings with one shared address, behind ECMP routers.
    pub(crate) is_shared: bool,
    /// Whether the routers have faults.
    pub(crate) misdelivers: bool,
}

impl Layout {
    /// Draws the layout of a seed. The seeds up to 100, in which most planted bugs must be
    /// found, have no shared address, and neither have the seeds with a trial.
    pub(crate) fn draw(seed: u64, random: &mut Random) -> Self {
        let is_shared = seed > 100 && seed % 8 == 3;
        let first = if random.one_in(6) { 5 } else { 3 };
        Self {
            first,
            has_arbiter: first == 3 && random.one_in(3),
            holds_over: !random.one_in(4),
            paths: if first == 3 && random.one_in(4) { 2 } else { 1 },
            round_trip: random.pick(&[0, 0, 0, 0, 0, 0, 30, 80, 150]) * MILLI,
            all_distant: random.one_in(2),
            sync: if random.one_in(8) { 100 * MILLI } else { 0 },
            changes_lease: random.one_in(3),
            is_routed: random.one_in(3) || is_shared,
            is_shared,
            misdelivers: is_shared || seed % 8 == 1 || seed % 16 == 6,
        }
    }

    /// Members at one site, behind a shared address.
    pub(crate) fn shared(first: usize) -> Self {
        Self {
            first,
            has_arbiter: false,
            holds_over: true,
            is_routed: true,
            paths: 1,
            round_trip: 0,
            all_distant: false,
            sync: 0,
            changes_lease: false,
            is_shared: true,
            misdelivers: false,
        }
    }

    /// The layout of a directed run.
    pub(crate) fn of(setup: &Setup) -> Self {
        Self {
            has_arbiter: setup.has_arbiter,
            is_routed: setup.is_routed || setup.is_shared,
            round_trip: nanos(setup.round_trip),
            is_shared: setup.is_shared,
            ..Self::shared(setup.founders)
        }
    }

    /// Whether the member with this number is an arbiter.
    pub(crate) fn is_arbiter(&self, n: usize) -> bool {
        self.has_arbiter && n == self.first
    }

    /// The time that distance adds to the way between two members.
    pub(crate) fn delay(&self, from: HostId, to: HostId) -> u64 {
        let is_distant = self.all_distant || [from, to].contains(&(self.first - 1));
        if is_distant && from != to {
            self.round_trip / 2
        } else {
            0
        }
    }

    /// The addresses of the member with this number, one on each path.
    pub(crate) fn addresses(&self, n: usize) -> Vec<String> {
        (0..self.paths)
            .map(|path| format!("10.77.{path}.{n}:4510"))
            .collect()
    }
}
