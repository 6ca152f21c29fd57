//! The members' ports on the outer and the inner network, and what a member can learn of them.

use crate::{
    conductor::{self, SECOND},
    config::PROTECTED,
    network::HostId,
    world::{WorldState, world},
};
use evergate_ike::policy::Policy;
use evergate_member::uplinks::{LinkReport, LinkSensor, MemberPaths, Surveyor, UplinkFault};
use evergate_model::GatewayId;
use evergate_ownership::survey::{LinkView, Neighbours, Role};
use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

/// The time that Linux takes to give up on a neighbour.
const NEIGHBOUR_TIMEOUT: u64 = 4 * SECOND;

/// The time from a fault that the kernel knows to the end of the last handover that ignores it.
const HANDOVER: u64 = 2 * SECOND;

/// The time for which the question of a former owner counts as part of the present round.
const ROUND: u64 = SECOND * 11 / 10;

/// The network that a port is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    /// The network of the peers.
    Outer,
    /// The protected network.
    Inner,
}

impl Side {
    pub(crate) const BOTH: [Self; 2] = [Self::Outer, Self::Inner];
}

/// What a member's port is connected to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// The peers, or the protected hosts.
    Connected,
    /// A switch that has lost its uplink, with the other members that are isolated.
    Isolated,
    /// Like `Isolated`, but a router or host answers there. No simulated traffic passes that one.
    OtherRoom,
    /// Nothing: there is no carrier.
    Down,
}

/// The ports that are not connected, each with the time of its last change.
#[derive(Default)]
pub(crate) struct Ports(BTreeMap<(HostId, Side), (Port, u64)>);

impl Ports {
    pub(crate) fn set(&mut self, host: HostId, side: Side, port: Port) {
        if self.get(host, side) != port {
            self.0.insert((host, side), (port, conductor::now()));
        }
    }

    pub(crate) fn get(&self, host: HostId, side: Side) -> Port {
        self.0
            .get(&(host, side))
            .map_or(Port::Connected, |(port, _)| *port)
    }

    pub(crate) fn is_connected(&self, host: HostId, side: Side) -> bool {
        self.get(host, side) == Port::Connected
    }

    /// Whether a host reaches both the peers and the protected hosts.
    pub(crate) fn is_whole(&self, host: HostId) -> bool {
        Side::BOTH.iter().all(|side| self.is_connected(host, *side))
    }

    /// Whether either port of a host is like this.
    pub(crate) fn has(&self, host: HostId, port: Port) -> bool {
        Side::BOTH.iter().any(|side| self.get(host, *side) == port)
    }

    /// Whether two hosts hear each other's ARP on either network.
    pub(crate) fn share_a_link(&self, one: HostId, other: HostId) -> bool {
        Side::BOTH.iter().any(|side| self.share(one, other, *side))
    }

    fn share(&self, one: HostId, other: HostId, side: Side) -> bool {
        self.get(one, side) == self.get(other, side) && self.get(one, side) != Port::Down
    }

    /// Whether a port of a host has failed so recently that the leader may not have known it when
    /// it began a handover that ends now.
    pub(crate) fn has_new_fault(&self, host: HostId) -> bool {
        let known_at = |side| match *self.0.get(&(host, side))? {
            (Port::Down, since) => Some(since),
            (Port::Isolated, since) => Some(since + NEIGHBOUR_TIMEOUT),
            _ => None,
        };
        let first = Side::BOTH.into_iter().filter_map(known_at).min();
        first.is_some_and(|at| conductor::now() < at + HANDOVER)
    }

    /// The fault of a port, once its host's kernel knows it.
    fn fault(&self, host: HostId, side: Side) -> Option<UplinkFault> {
        let (name, hop) = match side {
            Side::Outer => ("up0", [192, 0, 2, 1].into()),
            Side::Inner => ("in0", PROTECTED.into()),
        };
        match *self.0.get(&(host, side))? {
            (Port::Down, _) => Some(UplinkFault::NoCarrier(name.to_owned())),
            (Port::Isolated, since) if since + NEIGHBOUR_TIMEOUT < conductor::now() => {
                Some(UplinkFault::Silent(hop))
            }
            _ => None,
        }
    }
}

/// The link sensor of a host that has a probe on each side.
pub(crate) struct SimulatedSensor {
    host: HostId,
    policy: Arc<Policy>,
    /// The answers to the questions of each round that has begun.
    answers: BTreeMap<GatewayId, Vec<LinkView>>,
}

impl SimulatedSensor {
    pub(crate) fn new(host: HostId) -> Self {
        Self {
            host,
            policy: Arc::default(),
            answers: BTreeMap::new(),
        }
    }

    fn view(&self, scene: &WorldState, side: Side, rivals: &[HostId]) -> LinkView {
        let ports = &scene.cuts.ports;
        LinkView {
            is_outer: side == Side::Outer,
            neighbours: match ports.get(self.host, side) {
                Port::Connected | Port::OtherRoom => Neighbours::Present,
                Port::Isolated => Neighbours::Lost,
                Port::Down => Neighbours::NoLink,
            },
            has_rival: rivals
                .iter()
                .any(|rival| ports.share(self.host, *rival, side)),
        }
    }

    fn address(&self, gateway: GatewayId) -> Option<IpAddr> {
        Some(self.policy.gateway(gateway)?.outer.first()?.addr())
    }
}

impl LinkSensor for SimulatedSensor {
    fn check(&mut self, policy: Arc<Policy>, _: &MemberPaths) -> BTreeMap<GatewayId, LinkReport> {
        let faults = Side::BOTH.map(|side| world().scene().cuts.ports.fault(self.host, side));
        let mut report = LinkReport {
            is_deaf: faults[0].is_some(),
            ..LinkReport::default()
        };
        for fault in faults.into_iter().flatten() {
            match fault {
                UplinkFault::NoCarrier(_) => report.impairment.links += 1,
                _ => report.impairment.peers += 1,
            }
            report.faults.push(fault);
        }
        self.policy = policy;
        self.policy
            .gateways
            .iter()
            .map(|g| (g.id, report.clone()))
            .collect()
    }

    fn ask(&mut self, gateway: GatewayId, surveyor: &Surveyor, for_rival: bool) {
        let Some(address) = self.address(gateway) else {
            return;
        };
        let scene = &mut *world().scene();
        let mut rivals = Vec::new();
        if for_rival {
            rivals = scene.claims.rivals(address, self.host);
            if surveyor.role == Role::FormerOwner {
                scene
                    .claims
                    .contend(address, self.host, conductor::now() + ROUND);
            }
        }
        let views = Side::BOTH.map(|side| self.view(scene, side, &rivals));
        self.answers.insert(gateway, views.into());
    }

    fn answers(&mut self, gateway: GatewayId, _: &Surveyor) -> Vec<LinkView> {
        self.answers.remove(&gateway).unwrap_or_default()
    }

    fn end_survey(&mut self, gateway: GatewayId) {
        self.answers.remove(&gateway);
    }
}
