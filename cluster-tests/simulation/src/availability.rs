//! The oracle of availability (invariants 10, 12 and 13). It knows all links, and so knows when a
//! member could carry a peer's traffic. The traffic must flow then, unless an exception applies.

use crate::{
    checks::violated,
    conductor::{self, MILLI, SECOND},
    links::{Port, Side},
    network::HostId,
    trace::say,
    traffic::last_delivery,
    world::World,
};

/// The longest gap in a tunnel that works, while the member that holds its SA has both links.
const INTERRUPTION: u64 = SECOND;

/// The time in which a tunnel that has stopped must work again, once a member could carry it. A
/// member gets a gateway ten seconds after its last fault, and the owner's fault counts after
/// seven.
const RECOVERY: u64 = 15 * SECOND;

/// The gap after which a simulated peer may give its SA up, although its next message would pass.
const PEER_PATIENCE: u64 = 12 * SECOND;

/// The interval between looks at the flows.
const STEP: u64 = 50 * MILLI;

/// Who could carry a peer's traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Carrier {
    /// The member that holds the SA: the peer would drop the sequence numbers of an earlier owner.
    Holder,
    /// A member with a majority, which must first take the SA over or commit its rekey.
    Majority,
    /// No member, or one that is excused for this reason.
    Nobody(&'static str),
}

/// The oracle's knowledge of one peer.
struct Tunnel {
    carrier: Carrier,
    /// The time since which the same kind of carrier could carry the traffic.
    since: u64,
    /// Whether the traffic has ever stopped for so long that the peer may have given up.
    may_be_lost: bool,
}

/// Watches all tunnels, which must be up at first.
pub(crate) struct Oracle(Vec<Tunnel>);

impl Oracle {
    pub(crate) fn new(world: &World) -> Self {
        let tunnel = |_| Tunnel {
            carrier: Carrier::Holder,
            since: 0,
            may_be_lost: false,
        };
        Self(world.peers().iter().map(tunnel).collect())
    }

    /// Lets time pass in which no link changes.
    pub(crate) fn watch(&mut self, world: &World, span: u64) {
        let end = conductor::now() + span;
        while conductor::now() < end {
            for (peer, tunnel) in self.0.iter_mut().enumerate() {
                tunnel.check(world, peer);
            }
            world.run_until(conductor::now() + STEP);
        }
    }
}

impl Tunnel {
    fn check(&mut self, world: &World, peer: usize) {
        let now = conductor::now();
        let delivered = last_delivery(world, peer);
        self.may_be_lost |=
            delivered + PEER_PATIENCE < now && self.since > delivered + PEER_PATIENCE / 4;
        let carrier = match self.may_be_lost {
            true => {
                Carrier::Nobody("exception: the peer may have given up while nobody could serve")
            }
            false => carrier(world, peer),
        };
        if std::mem::replace(&mut self.carrier, carrier) != carrier {
            say!("oracle: peer{} could be served by {carrier:?}", peer + 1);
            self.since = now;
            if let Carrier::Nobody(why) = carrier {
                world.count(why);
            }
        }
        let (invariant, limit) = match carrier {
            Carrier::Nobody(_) => return,
            Carrier::Holder if delivered > self.since => {
                ("12, a working tunnel goes on", interruption(world))
            }
            Carrier::Holder | Carrier::Majority => ("13, a tunnel that could work does", RECOVERY),
        };
        if delivered.max(self.since) + limit < now {
            let silence = (now - delivered) / MILLI;
            violated(
                invariant,
                &format!(
                    "peer{} has had no traffic for {silence} ms, with {carrier:?}",
                    peer + 1
                ),
            );
        }
    }
}

/// The longest gap in a tunnel that works. Packets for a shared address also depend on a path
/// between the members: it takes two round trips to miss an answer, and one to open another path.
fn interruption(world: &World) -> u64 {
    match world.layout.is_shared {
        true => INTERRUPTION + 3 * world.layout.round_trip,
        false => INTERRUPTION,
    }
}

/// Whether a peer sends on the new Child SA of a rekey by the cluster, and no member has installed
/// that SA. The response must be committed first, which is one of the limits of holdover.
fn is_ahead_of_commit(world: &World, peer: usize) -> bool {
    let host = world.scene().members + world.peers()[peer].host;
    let Some(plane) = world.scene().hosts[host].plane.clone() else {
        return false;
    };
    let keys = plane.promoted_keys();
    conductor::leak_foreign(plane);
    let scene = world.scene();
    keys.into_iter()
        .any(|key| !scene.checks.has_reservation(key))
}

fn carrier(world: &World, peer: usize) -> Carrier {
    let layout = world.layout;
    let needs_commit = is_ahead_of_commit(world, peer);
    let has_majority = |host: &HostId| {
        let reached = (0..layout.first).filter(|other| world.connects(*host, *other, 0));
        reached.count() * 2 > layout.first && !layout.is_arbiter(host + 1)
    };
    let majority: Vec<HostId> = (0..layout.first).filter(has_majority).collect();
    let scene = world.scene();
    let ports = &scene.cuts.ports;
    let peer = &world.peers()[peer];
    // A fault just before a handover costs what it would cost just after it.
    let misplaced = scene.claims.misplaced_at(peer.gateway.into());
    let holder = misplaced.unwrap_or(scene.last_sender[&(scene.members + peer.host)]);
    // Such a member cannot tell its neighbours from those that have the traffic.
    let serves_other_room = |host: &HostId| {
        let has_neighbours =
            |side| [Port::Connected, Port::OtherRoom].contains(&ports.get(*host, side));
        ports.has(*host, Port::OtherRoom) && Side::BOTH.into_iter().all(has_neighbours)
    };
    let is_heard = |host: &HostId| ports.share_a_link(*host, holder) || majority.contains(&holder);
    if majority
        .iter()
        .any(|host| serves_other_room(host) && is_heard(host))
    {
        Carrier::Nobody("exception: the majority has neighbours too and wins (invariant 2)")
    } else if ports.is_whole(holder) && !needs_commit {
        Carrier::Holder
    } else if majority.iter().any(|host| ports.is_whole(*host)) {
        Carrier::Majority
    } else if needs_commit {
        Carrier::Nobody("exception: the peer sends on a new Child SA that is not committed")
    } else {
        Carrier::Nobody("nobody could serve")
    }
}
