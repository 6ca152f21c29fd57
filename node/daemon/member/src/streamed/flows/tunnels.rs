//! Finds the gateways that a flow belongs to.
//!
//! That is decided by addresses. A firewall rule that marked the flows would make the kernel track
//! connections on hosts that need no tracking.

use crate::streamed::RoutedNetworks;
use evergate_gateway::service::ServiceParts;
use evergate_host::conntrack::{FlowKey, FlowState};
use evergate_ike::record::Record;
use evergate_model::{GatewayId, SaId, prefix::PrefixMap, selector::TrafficSelector};
use evergate_state::State;
use ipnet::IpNet;
use std::{
    collections::{BTreeSet, HashMap},
    net::IpAddr,
    sync::Arc,
};

/// A gateway, and a network behind one of its tunnels.
type Tunnel = (GatewayId, IpNet);

/// The networks behind the cluster's tunnels. Nothing is indexed before the host forwards a tracked
/// flow.
pub(super) struct Tunnels {
    parts: Arc<ServiceParts>,
    routed: RoutedNetworks,
    /// The addresses of this host, and those that move with gateways, unless they must be read.
    addresses: Option<(Arc<Vec<IpAddr>>, BTreeSet<IpAddr>)>,
    selectors: Selectors,
    /// The number of changes of IKE SAs that are indexed.
    seen: Option<u64>,
    is_current: bool,
    /// The number of moves of IKE SAs that were reported.
    moves: u64,
}

impl Tunnels {
    pub(super) fn new(parts: Arc<ServiceParts>, routed: RoutedNetworks) -> Self {
        Self {
            moves: parts.log.read(State::moves),
            parts,
            routed,
            addresses: None,
            selectors: Selectors::default(),
            seen: None,
            is_current: false,
        }
    }

    /// Makes the next question look at the present SAs and addresses.
    pub(super) fn expire(&mut self) {
        (self.addresses, self.is_current) = (None, false);
    }

    /// Returns the tunnels that the two ends of a flow are behind. A flow that could not go on at
    /// another member has none.
    pub(super) fn of(&mut self, key: &FlowKey, state: &FlowState) -> [Option<Tunnel>; 2] {
        let (own, moving) = self.addresses.get_or_insert_with(|| {
            let policy = self.parts.policy.load();
            let of_interfaces = policy.interfaces.iter().flat_map(|i| &i.addresses);
            let moving = policy
                .gateway_addresses()
                .chain(of_interfaces.map(IpNet::addr));
            (self.parts.local.addresses.load_full(), moving.collect())
        });
        if !can_move(key, state, own, moving) {
            return [None; 2];
        }
        if !std::mem::replace(&mut self.is_current, true) {
            self.follow();
        }
        ends(key, state).map(|end| {
            let routed = || {
                let routed = self.routed.read();
                let found = routed.around(end.into()).next();
                found.map(|(network, gateway)| (*gateway, network))
            };
            self.selectors.find(end).or_else(routed)
        })
    }

    /// Returns the networks whose SAs have moved since the last call, with their new gateways.
    pub(super) fn take_moved(&mut self) -> HashMap<IpNet, GatewayId> {
        self.parts.log.read(|state| {
            let seen = std::mem::replace(&mut self.moves, state.moves());
            let moved = state.moved_since(seen).flat_map(|record| tunnels(record));
            moved.map(|(gateway, network)| (network, gateway)).collect()
        })
    }

    fn follow(&mut self) {
        let (seen, is_whole, records) = self.parts.log.read(|state| {
            let changed = self.seen.and_then(|seen| state.changed_since(seen));
            let is_whole = changed.is_none();
            let records: Vec<(SaId, Option<Arc<Record>>)> = match changed {
                Some(ids) => ids.map(|id| (id, state.sa(id).cloned())).collect(),
                None => state.sas().map(|r| (r.id, Some(Arc::clone(r)))).collect(),
            };
            (state.changes(), is_whole, records)
        });
        self.seen = Some(seen);
        if is_whole {
            self.selectors = Selectors::default();
        }
        for (id, record) in records {
            self.selectors
                .set(id, record.as_deref().map(tunnels).unwrap_or_default());
        }
    }
}

/// The addresses of the two hosts that talk.
fn ends(key: &FlowKey, state: &FlowState) -> [IpAddr; 2] {
    [key.original.source.0, state.reply.source.0]
}

/// Whether a flow is forwarded, and is not translated to an address that stays with this host.
fn can_move(key: &FlowKey, state: &FlowState, own: &[IpAddr], moving: &BTreeSet<IpAddr>) -> bool {
    let is_on_link = |address: &IpAddr| match address {
        IpAddr::V4(a) => a.is_link_local() || a.is_broadcast(),
        IpAddr::V6(a) => a.is_unicast_link_local(),
    };
    let is_elsewhere = |a: &IpAddr| {
        !(own.contains(a)
            || moving.contains(a)
            || is_on_link(a)
            || a.is_loopback()
            || a.is_multicast())
    };
    let targets = [key.original.destination.0, state.reply.destination.0];
    ends(key, state).iter().all(is_elsewhere)
        && targets
            .iter()
            .all(|a| moving.contains(a) || !own.contains(a))
}

/// The remote networks of an IKE SA's policy-based Child SAs.
fn tunnels(record: &Record) -> Vec<Tunnel> {
    let children = record.children().iter().filter(|c| c.interface.is_none());
    let networks = children
        .flat_map(|c| &c.remote_ts)
        .flat_map(TrafficSelector::networks);
    networks.map(|network| (record.gateway, network)).collect()
}

/// The remote networks of SAs.
#[derive(Default)]
struct Selectors {
    by_sa: HashMap<SaId, Box<[Tunnel]>>,
    /// The gateway of each SA that has a network, the latest last.
    by_network: PrefixMap<Vec<GatewayId>>,
}

impl Selectors {
    fn set(&mut self, id: SaId, tunnels: Vec<Tunnel>) {
        if self.by_sa.get(&id).map_or(&[][..], |known| known) == tunnels {
            return;
        }
        for (gateway, network) in self.by_sa.remove(&id).unwrap_or_default() {
            let gateways = self.by_network.or_default(network);
            if let Some(index) = gateways.iter().position(|g| *g == gateway) {
                gateways.remove(index);
            }
            if gateways.is_empty() {
                self.by_network.remove(network);
            }
        }
        for (gateway, network) in &tunnels {
            self.by_network.or_default(*network).push(*gateway);
        }
        if !tunnels.is_empty() {
            self.by_sa.insert(id, tunnels.into());
        }
    }

    /// The narrowest network that has an address.
    fn find(&self, address: IpAddr) -> Option<Tunnel> {
        let (network, gateways) = self.by_network.around(address.into()).next()?;
        Some((*gateways.last()?, network))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_host::conntrack::{FlowTuple, ProtocolState};

    const USER: &str = "172.20.0.5";
    const SERVER: &str = "10.1.0.9";
    const OWN: &str = "10.1.0.2";
    const GATEWAY: &str = "10.1.0.1";

    fn moves(original: [&str; 2], reply: [&str; 2]) -> bool {
        let address = |text: &str| text.parse::<IpAddr>().unwrap();
        let tuple = |[source, destination]: [&str; 2]| FlowTuple {
            source: (address(source), 1),
            destination: (address(destination), 1),
        };
        let key = FlowKey {
            original: tuple(original),
            protocol: 6,
            zone: 0,
        };
        let state = FlowState {
            reply: tuple(reply),
            protocol: ProtocolState::ESTABLISHED,
            is_answered: true,
            is_assured: true,
            mark: 0,
            timeout: 1,
        };
        can_move(
            &key,
            &state,
            &[OWN, GATEWAY].map(address),
            &[address(GATEWAY)].into(),
        )
    }

    #[test]
    fn only_forwarded_flows_without_an_address_of_the_member_can_move() {
        assert!(moves([USER, SERVER], [SERVER, USER]));
        assert!(moves([USER, SERVER], [SERVER, GATEWAY]));
        assert!(moves([SERVER, GATEWAY], [USER, SERVER]));
        assert!(!moves([USER, SERVER], [SERVER, OWN]));
        assert!(!moves([SERVER, OWN], [USER, SERVER]));
        assert!(!moves([USER, GATEWAY], [GATEWAY, USER]));
        assert!(!moves([OWN, USER], [USER, OWN]));
        assert!(!moves([USER, "224.0.0.251"], ["224.0.0.251", USER]));
    }
}
