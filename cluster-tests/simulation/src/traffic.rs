//! The inner packets between the peers and the protected network.

use crate::{
    conductor::{self, MILLI, Random},
    config::PROTECTED,
    links::Side,
    network::HostId,
    packet::Inner,
    routing::{self, Kind},
    script::Act,
    world::{Event, World},
};
use std::net::{IpAddr, Ipv4Addr};

/// The flow from the peer with this index. The next flow is the one to that peer.
pub(crate) fn flow_from(peer: usize) -> u32 {
    2 * (u32::try_from(peer).unwrap_or_default() + 1)
}

/// The time since which one direction of a peer's tunnel has delivered nothing.
pub(crate) fn last_delivery(world: &World, peer: usize) -> u64 {
    let scene = world.scene();
    let flow = flow_from(peer);
    let last = |flow| scene.delivered.get(&flow).copied().unwrap_or_default();
    last(flow).min(last(flow + 1))
}

fn inner_address(world: &World, at: usize) -> Option<Ipv4Addr> {
    let peer = &world.peers()[at];
    peer.inner.or_else(|| {
        let scene = world.scene();
        match scene.assigned.get(&(scene.members + peer.host))? {
            IpAddr::V4(address) => Some(*address),
            IpAddr::V6(_) => None,
        }
    })
}

/// Schedules packets that passed the gate just before a pause to leave when the process resumes.
pub(crate) fn late_packets(world: &World, host: HostId, span: u64) {
    let (plane, mut random) = {
        let scene = world.scene();
        let random = Random::new(scene.random.clone().next());
        (scene.hosts[host].plane.clone(), random)
    };
    let Some(plane) = plane else { return };
    for at in 0..world.peers().len() {
        let Some(to) = inner_address(world, at) else {
            continue;
        };
        let packet = Inner::new(world.next_id(flow_from(at) + 1), PROTECTED, to);
        if let Some(datagram) = plane.outbound(packet, false, &mut random) {
            world.schedule(conductor::now() + span, Event::Late(datagram));
        }
    }
    conductor::leak_foreign(plane);
}

/// Sends one packet in each direction and schedules the next round.
pub(crate) fn send(world: &World, at: usize) {
    let peer = &world.peers()[at];
    let (next, mut random) = {
        let mut scene = world.scene();
        let next = scene.random.range(peer.interval.0, peer.interval.1) * MILLI;
        (next, Random::new(scene.random.next()))
    };
    world.schedule(conductor::now() + next, Event::Act(Act::Traffic(at)));
    let Some(inner) = inner_address(world, at) else {
        return;
    };
    let (here, there) = {
        let scene = &mut *world.scene();
        let gateway = peer.gateway.into();
        let address = peer.address.into();
        let here = routing::route(scene, Kind::Protected, gateway, address);
        let here = here.filter(|host| scene.cuts.ports.is_connected(*host, Side::Inner));
        (here, scene.members + peer.host)
    };
    let ways = [
        (Some(there), (inner, PROTECTED), flow_from(at)),
        (here, (PROTECTED, inner), flow_from(at) + 1),
    ];
    for (host, ends, flow) in ways {
        if !host.is_some_and(|host| offer(world, host, ends, flow, &mut random)) {
            world.scene().unsent += 1;
        }
    }
}

/// Gives a packet to a host's data plane. Returns false if no process runs there.
fn offer(
    world: &World,
    host: HostId,
    (from, to): (Ipv4Addr, Ipv4Addr),
    flow: u32,
    random: &mut Random,
) -> bool {
    let (plane, process) = {
        let scene = world.scene();
        (scene.hosts[host].plane.clone(), scene.hosts[host].process)
    };
    let (Some(plane), Some(process)) = (plane, process) else {
        return false;
    };
    let runs = conductor::paused_until(process).is_none();
    if runs {
        let packet = Inner::new(world.next_id(flow), from, to);
        if let Some(datagram) = plane.outbound(packet, false, random) {
            world.leave(datagram, false);
        }
    }
    conductor::leak_foreign(plane);
    runs
}
