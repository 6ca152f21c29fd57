//! Trials: a single fault in a healthy cluster, so that its cost can be bounded (invariants 12 and
//! 13). A trial comes before the random faults, as soon as all tunnels are up.

use crate::{
    answers::{self, HANG},
    checks::violated,
    conductor::{self, MILLI, Random, SECOND},
    fencer::FencerFault,
    holdover,
    host::{self, Host},
    layout::Layout,
    network::HostId,
    script::Act,
    trace::say,
    traffic::last_delivery,
    world::World,
};
use evergate_cluster::raft::Cluster;
use evergate_ownership::election::NodeId;
use std::collections::BTreeSet;

/// The duration of a fault: longer than any lease.
const SPAN: u64 = 3 * SECOND;

/// The longest time between two deliveries of a flow that loses at most one packet in a row.
const GAP: u64 = 200 * MILLI;

/// The time in which a member with a restored disk must vote again.
const REJOINING: u64 = 30 * SECOND;

/// The interval between looks at the flows.
const STEP: u64 = 20 * MILLI;

/// The fault of a trial. The owner is the member that serves the first peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trial {
    /// No member reaches another.
    LostSwitch,
    /// The owner reaches no other member, and they elect a successor.
    OwnerCut,
    /// The machines of all other members die.
    OthersOff,
    /// The disks of all members are full.
    FullDisks,
    /// The owner's machine dies.
    OwnerOff,
    /// The owner's process dies, and its fencer dies just before the fence.
    OwnerKilled,
    /// The first of two paths fails.
    LostPath,
    /// The disks of all members hang.
    HungDisks,
    /// A member returns with an earlier copy of its disk.
    Rollback,
    /// An empty clone of a member starts.
    Clone,
}

impl Trial {
    const ALL: [Self; 10] = [
        Self::OthersOff,
        Self::LostSwitch,
        Self::OwnerCut,
        Self::OwnerKilled,
        Self::OwnerOff,
        Self::LostPath,
        Self::HungDisks,
        Self::FullDisks,
        Self::Rollback,
        Self::Clone,
    ];

    /// Even seeds have the trials in turn, so that a few seeds cover all of them.
    pub(crate) fn of(seed: u64) -> Option<Self> {
        let turn = usize::try_from(seed / 2).ok()? % Self::ALL.len();
        seed.is_multiple_of(2).then_some(Self::ALL[turn])
    }

    /// Gives a cluster what it needs to pass the trial.
    pub(crate) fn prepare(self, layout: &mut Layout) {
        match self {
            // Holdover would hide the loss of a lease.
            Self::LostPath => (layout.paths, layout.holds_over) = (2, false),
            Self::OwnerKilled | Self::OwnerOff | Self::Rollback | Self::Clone => {}
            // Only the links can show that there is no successor.
            Self::LostSwitch | Self::OthersOff => {
                (layout.holds_over, layout.is_routed) = (true, false)
            }
            Self::OwnerCut => layout.holds_over = true,
            Self::HungDisks | Self::FullDisks => {
                layout.holds_over = true;
                // The vote holds of a voter with a longer lease end too late for its promises.
                layout.changes_lease &= !layout.is_routed;
                // So can those of distant voters, for a leader whose Raft has ended.
                if layout.is_routed && self == Self::FullDisks {
                    layout.round_trip = layout.round_trip.min(80 * MILLI);
                }
            }
        }
    }

    /// Injects the fault and checks its cost. The caller ends the fault.
    pub(crate) fn run(self, world: &World, random: &mut Random) {
        say!("trial: {self:?}");
        world.count("trial");
        let members: Vec<HostId> = (0..world.layout.first).collect();
        let owner = owner_of(world, 0).expect("all tunnels are up");
        match self {
            Self::OwnerKilled => {
                world.scene().next_fencer = Some(FencerFault::DiesAtFence);
                Host::kill(world, owner, false);
                return expect_takeover(world, owner);
            }
            Self::OwnerOff => {
                Host::kill(world, owner, true);
                return expect_takeover(world, owner);
            }
            Self::OwnerCut => {
                cut_off(world, owner);
                expect_takeover(world, owner);
                return holdover::check_silence(world);
            }
            Self::Rollback => return roll_back(world, *random.pick(&members)),
            Self::Clone => return clone(world, *random.pick(&members)),
            Self::LostSwitch => members.iter().for_each(|host| cut_off(world, *host)),
            Self::OthersOff => {
                for host in members.into_iter().filter(|host| *host != owner) {
                    Host::kill(world, host, true);
                }
            }
            Self::FullDisks => {
                for host in members {
                    world.scene().hosts[host].disk_full_until = conductor::now() + SPAN;
                    Act::FullDisk(host).perform(world);
                }
            }
            Self::LostPath => Act::LostPath(Some(0)).perform(world),
            Self::HungDisks => {
                let began = conductor::now();
                for host in members {
                    Act::HungDisk { host, span: HANG }.perform(world);
                }
                expect_traffic(world);
                return answers::expect_in_time(world, began);
            }
        }
        expect_traffic(world);
    }
}

/// Cuts a member off from the other members.
pub(crate) fn cut_off(world: &World, host: HostId) {
    let others = (0..world.layout.first).filter(|other| *other != host);
    let ways = others.map(|other| (host, other)).collect();
    Act::Cut { ways, cut: true }.perform(world);
}

/// The host that neighbours take for the owner of a peer's gateway.
pub(crate) fn owner_of(world: &World, peer: usize) -> Option<HostId> {
    let address = world.peers()[peer].gateway.into();
    world.scene().taken.get(&address).copied()
}

/// Invariant 12: the tunnels of all owners that run carry traffic throughout the fault.
fn expect_traffic(world: &World) {
    let began = conductor::now();
    let served = |peer: &usize| owner_of(world, *peer).is_some();
    let peers: Vec<usize> = (0..world.peers().len()).filter(served).collect();
    while conductor::now() < began + SPAN {
        world.run_until(conductor::now() + STEP);
        let is_silent =
            |peer: &&usize| last_delivery(world, **peer).max(began) + GAP < conductor::now();
        if let Some(peer) = peers.iter().find(is_silent) {
            let what = format!("the traffic of peer{} has stopped", peer + 1);
            violated("12, never less available than one box", &what);
        }
    }
}

/// Invariant 13: a successor carries the first peer's traffic within the lease, a second, and ten
/// round trips and writes.
fn expect_takeover(world: &World, former: HostId) {
    let layout = world.layout;
    let lease = if layout.changes_lease { 2000 } else { 1100 } * MILLI;
    let bound = lease + SECOND + 10 * (layout.round_trip + layout.sync);
    let began = conductor::now();
    let mut unserved = conductor::now();
    while last_delivery(world, 0) <= unserved {
        if conductor::now() > began + bound {
            let what = format!("no successor serves peer1 after {} ms", bound / MILLI);
            violated("13, a takeover in bounded time", &what);
        }
        world.run_until(conductor::now() + STEP);
        if owner_of(world, 0).is_none_or(|owner| owner == former) {
            unserved = conductor::now();
        }
    }
}

/// Reads the view of each running member and peer.
fn views<T>(world: &World, read: impl Fn(&Cluster) -> T) -> Vec<T> {
    let running = world.running();
    let views = running
        .iter()
        .map(|(member, _)| read(member.replica.cluster()));
    let views = views.collect();
    conductor::leak_foreign(running);
    views
}

/// Checks that no member of a new cluster has taken handshakes for round trips: its timers would
/// delay a takeover.
pub(crate) fn check_round_trips(world: &World) {
    let most = u128::from(world.layout.round_trip + 10 * MILLI);
    let measured = views(world, |cluster| cluster.measured().round_trip);
    if measured.iter().any(|time| time.as_nanos() > most) {
        violated("timers follow the distance", &format!("{measured:?}"));
    }
}

/// Puts an earlier copy of a member's disk back. The others have all that it forgets: beside other
/// faults, a rollback could lose committed entries.
fn roll_back(world: &World, host: HostId) {
    world.count("rollback");
    let copy = world.scene().hosts[host].disk.copy();
    world.run_until(conductor::now() + SECOND);
    Host::kill(world, host, true);
    world.scene().hosts[host].disk = copy;
    world.run_until(conductor::now() + SECOND);
    let name = world.scene().hosts[host].name.clone();
    let members = || views(world, Cluster::members).into_iter().flatten();
    let before = members().filter_map(|m| m.next_index).max();
    let end = conductor::now() + REJOINING;
    Host::start(world, host);
    // The member's own view is as old as its disk. Only the leader knows what it acknowledges.
    while !members().any(|m| m.name == name && m.voter && m.next_index > before.max(Some(0))) {
        if conductor::now() > end {
            violated("13, a restored member rejoins", &name);
        }
        world.run_until(conductor::now() + STEP);
    }
}

/// Runs a clone of a member, which must change neither the members nor the traffic.
fn clone(world: &World, host: HostId) {
    world.count("clone");
    let nodes = || -> BTreeSet<NodeId> {
        views(world, Cluster::members)
            .iter()
            .flatten()
            .map(|member| member.id)
            .collect()
    };
    let before = nodes();
    let process = Host::start_clone(world, host);
    expect_traffic(world);
    if nodes() != before {
        violated("a clone displaces no member", "the clone was admitted");
    }
    host::end_process(world, process, false);
}
