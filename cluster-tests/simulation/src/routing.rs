//! The member to which the networks in front and behind deliver a packet: the host that has
//! announced the address, the choice of an ECMP router, or a wrong member.

use crate::{
    conductor::{MILLI, Random},
    config::SHARED,
    host::HostMembership,
    network::HostId,
    script::{Act, Script},
    world::WorldState,
};
use std::{collections::BTreeSet, net::IpAddr};

/// A kind of packet that arrives at members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Ike,
    Esp,
    /// A packet from the protected network.
    Protected,
}

const ALL: &[Kind] = &[Kind::Ike, Kind::Esp, Kind::Protected];

/// The members that get misdelivered packets.
#[derive(Clone, Copy, Debug)]
enum Target {
    /// One member, whether or not it runs.
    Member(HostId),
    /// Any running member, drawn for each packet.
    Any,
    /// The same, but never the proper member.
    Wrong,
}

/// A fault of the routers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Misdelivery {
    kinds: &'static [Kind],
    to: Target,
}

impl Misdelivery {
    /// No packet arrives where it should.
    pub(crate) const TOTAL: Self = Self {
        kinds: ALL,
        to: Target::Wrong,
    };

    /// All packets arrive at one member.
    pub(crate) fn to(host: HostId) -> Self {
        Self {
            kinds: ALL,
            to: Target::Member(host),
        }
    }
}

/// The state of the routers.
pub(crate) struct Routing {
    pub(crate) misdelivery: Option<Misdelivery>,
    /// The hosts that hold the shared address.
    pub(crate) holders: BTreeSet<HostId>,
    /// The seed of the ECMP hash.
    pub(crate) salt: u64,
    /// Packets that were routed to members, by [`Kind`].
    pub(crate) routed: [u64; 3],
    random: Random,
}

impl Routing {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0xec39);
        Self {
            misdelivery: None,
            holders: BTreeSet::new(),
            salt: random.next(),
            routed: [0; 3],
            random,
        }
    }
}

/// The member to which a fault-free network delivers the packets of `peer` for a gateway's address,
/// or the packets of the protected network for that peer.
///
/// A shared address has a route to each member that holds it and whose switch is open, as with BFD.
/// The hash is resilient (rendezvous hashing): a flow changes its member only if that member
/// leaves, or to a new one.
pub(crate) fn proper(
    scene: &WorldState,
    kind: Kind,
    gateway: IpAddr,
    peer: IpAddr,
) -> Option<HostId> {
    let (IpAddr::V4(peer), true) = (peer, gateway == SHARED) else {
        let taken = match kind {
            Kind::Protected => &scene.taken_inside,
            Kind::Ike | Kind::Esp => &scene.taken,
        };
        return taken.get(&gateway).copied();
    };
    // The routers in front and behind hash independently.
    let side = u64::from(kind == Kind::Protected);
    let flow = Random::new(scene.routing.salt ^ (u64::from(peer.to_bits()) << 1) ^ side).next();
    let holders = scene.routing.holders.iter().copied();
    holders
        .filter(|host| scene.claims.is_open(gateway, *host))
        .max_by_key(|host| Random::new(flow ^ Random::new(*host as u64).next()).next())
}

/// The member at which a packet arrives. The arguments are those of [`proper`].
pub(crate) fn route(
    scene: &mut WorldState,
    kind: Kind,
    gateway: IpAddr,
    peer: IpAddr,
) -> Option<HostId> {
    scene.routing.routed[kind as usize] += 1;
    let proper = proper(scene, kind, gateway, peer);
    let misdelivery = scene.routing.misdelivery;
    let spared = match misdelivery
        .filter(|m| m.kinds.contains(&kind))
        .map(|m| m.to)
    {
        None => return proper,
        Some(Target::Member(host)) => return Some(host),
        Some(Target::Any) => None,
        Some(Target::Wrong) => proper,
    };
    let runs = |host: &HostId| {
        let host = &scene.hosts[*host];
        host.member.is_some() && host.part == HostMembership::In
    };
    let others = (0..scene.members).filter(|host| Some(*host) != spared);
    let hosts: Vec<HostId> = others.filter(runs).collect();
    match hosts.is_empty() {
        true => proper,
        false => Some(*scene.routing.random.pick(&hosts)),
    }
}

/// Draws the faults of the routers. They come from a random stream of their own, so that a seed has
/// the same other faults with and without them.
pub(crate) fn draw(script: &Script, seed: u64) -> Vec<(u64, Act)> {
    const KINDS: [&[Kind]; 6] = [
        ALL,
        ALL,
        &[Kind::Ike, Kind::Esp],
        &[Kind::Ike],
        &[Kind::Esp],
        &[Kind::Protected],
    ];
    let mut acts = Vec::new();
    let random = &mut Random::new(seed ^ 0x0de7_0012);
    if !script.layout.misdelivers {
        return acts;
    }
    let mut at = random.below(2000) * MILLI;
    while at < script.to {
        let to = match random.below(3) {
            0 => Target::Any,
            _ => Target::Member(script.member(random)),
        };
        let kinds = *random.pick(&KINDS);
        // Some faults last long enough for SAs to move.
        let end = at + random.range(100, 5000) * MILLI;
        if script.layout.is_shared && random.one_in(2) {
            acts.push((at, Act::Rehash(random.next())));
        } else {
            acts.push((at, Act::Misdeliver(Some(Misdelivery { kinds, to }))));
            acts.push((end, Act::Misdeliver(None)));
        }
        at = end + random.range(1, 1500) * MILLI;
    }
    acts
}
