//! Long faults of the outer, the inner and the members' network, which the
//! [oracle](crate::availability) judges. They come before the random faults, as a trial does.

use crate::{
    availability::Oracle,
    conductor::{self, MILLI, Random, SECOND},
    config::Peer,
    host::Order,
    layout::Layout,
    links::{Port, Side},
    network::HostId,
    resistance,
    script::{self, Act},
    trace::say,
    trial::{cut_off, owner_of},
    world::World,
};
use evergate_faults::Faults;

/// The duration of a long split: more than a request takes to use up its retransmissions.
const LONG: u64 = 30 * SECOND;

/// The duration of a short split: more than a lease and a takeover.
const SHORT: u64 = 5 * SECOND;

/// The time for which the oracle watches after the repair.
const AFTERWARDS: u64 = 16 * SECOND;

/// A kind of split. The owner is the member that serves the first peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Split {
    /// The other members are in another room, without peers or hosts.
    EmptyRoom,
    /// The same, but a router and a host answer in that room.
    InhabitedRoom,
    /// The other members' inner switch, on which the members talk, loses its uplink.
    InnerSwitch,
    /// The other members have no outer carrier, and then the owner loses its path to them.
    NoCarrier,
    /// The other members are in an inhabited room, where an operator terminates the first peer.
    Withdrawal,
    /// The members share an address, and the switch of their first path fails.
    MembersSwitch,
    /// One to three random faults, each of several ports and paths at once.
    Random,
}

impl Split {
    /// Every eighth seed from 101 on has a split of the links, and half of those are random. One
    /// seed in 32 has a withdrawal, and one the failure of the members' switch.
    pub(crate) fn of(seed: u64) -> Option<Self> {
        const NAMED: [Split; 4] = [
            Split::InnerSwitch,
            Split::InhabitedRoom,
            Split::EmptyRoom,
            Split::NoCarrier,
        ];
        let offset = usize::try_from(seed.checked_sub(101)?).ok()?;
        let split = NAMED.get(offset / 8 % 8).copied().unwrap_or(Self::Random);
        match offset % 32 {
            2 => Some(Self::Withdrawal),
            14 => Some(Self::MembersSwitch),
            _ => offset.is_multiple_of(8).then_some(split),
        }
    }

    /// Gives a cluster the holdover or the second path that the oracle expects.
    pub(crate) fn prepare(self, layout: &mut Layout, faults: &Faults) {
        layout.holds_over = true;
        layout.is_routed = layout.is_shared;
        if self == Self::MembersSwitch {
            layout.paths = if faults.omits_second_path() { 1 } else { 2 };
        }
    }

    /// Adapts a peer. The cluster does not call a peer again that its operator has terminated.
    pub(crate) fn prepare_peer(self, peer: Peer) -> Peer {
        let mut peer = peer.outlasting_splits();
        peer.called &= self != Self::Withdrawal;
        peer
    }

    /// Injects the faults, and repairs them.
    pub(crate) fn run(self, world: &World, random: &mut Random) {
        say!("split: {self:?}");
        world.count("split");
        let mut oracle = Oracle::new(world);
        // Members relieve each other only after they have checked their links for a while.
        oracle.watch(world, 3 * SECOND);
        let (sides, port): (&[Side], Port) = match self {
            Self::EmptyRoom => (&Side::BOTH, Port::Isolated),
            Self::InhabitedRoom | Self::Withdrawal => (&Side::BOTH, Port::OtherRoom),
            Self::InnerSwitch => (&[Side::Inner], Port::Isolated),
            Self::NoCarrier => (&[Side::Outer], Port::Down),
            Self::MembersSwitch => {
                Act::LostPath(Some(0)).perform(world);
                oracle.watch(world, SHORT);
                return repair(world, &mut oracle, SHORT);
            }
            Self::Random => {
                for _ in 0..random.range(1, 4) {
                    random_fault(world, random);
                    oracle.watch(world, *random.pick(&[300, 2000, 8000, 16_000]) * MILLI);
                }
                return repair(world, &mut oracle, AFTERWARDS);
            }
        };
        let owner = owner_of(world, 0).expect("all tunnels are up");
        let others = || (0..world.layout.first).filter(|host| *host != owner);
        for side in sides {
            others().for_each(|host| connect(world, host, *side, port));
        }
        if self == Self::NoCarrier {
            oracle.watch(world, 4 * SECOND);
        }
        cut_off(world, owner);
        if self == Self::Withdrawal {
            oracle.watch(world, SHORT);
            let other = others().next().expect("there are several members");
            return terminate_first_peer(world, other);
        }
        oracle.watch(world, LONG);
        repair(world, &mut oracle, AFTERWARDS);
    }
}

/// Lets a member terminate the first peer. The command must fail, or the peer's packets must stop.
fn terminate_first_peer(world: &World, at: HostId) {
    script::order(world, at, Order::Terminate("peer1".to_owned()));
    world.run_until(conductor::now() + SHORT);
    let host = world.scene().members;
    resistance::give_up(world, host);
}

/// Connects a member's port to something else.
pub(crate) fn connect(world: &World, host: HostId, side: Side, port: Port) {
    say!("m{}: the {side:?} port is {port:?}", host + 1);
    world.scene().cuts.ports.set(host, side, port);
}

/// Divides the members in two, and fails or repairs each of the three networks for one part.
fn random_fault(world: &World, random: &mut Random) {
    let (near, far): (Vec<HostId>, Vec<HostId>) =
        (0..world.layout.first).partition(|_| random.one_in(2));
    for side in Side::BOTH {
        let port = *random.pick(&[Port::Connected, Port::Connected, Port::Isolated, Port::Down]);
        far.iter()
            .for_each(|host| connect(world, *host, side, port));
    }
    let ways = near
        .iter()
        .flat_map(|one| far.iter().map(move |other| (*one, *other)));
    let ways = ways.collect();
    world.scene().cuts.join_hosts();
    Act::Cut {
        ways,
        cut: !random.one_in(4),
    }
    .perform(world);
}

fn repair(world: &World, oracle: &mut Oracle, afterwards: u64) {
    say!("the split ends");
    world.scene().cuts.heal();
    oracle.watch(world, afterwards);
}
