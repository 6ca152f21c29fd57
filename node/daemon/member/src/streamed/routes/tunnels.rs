//! The tunnel interfaces of a policy, with their devices and their gateways.

use evergate_ike::policy::{Connection, Policy};
use evergate_model::{GatewayId, InterfaceId};
use evergate_state::State;
use ipnet::IpNet;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

/// A tunnel interface that a connection uses.
#[derive(Clone, Debug)]
pub(super) struct Tunnel {
    pub(super) name: String,
    pub(super) addresses: Vec<IpAddr>,
    /// The gateway that has its SAs.
    pub(super) gateway: GatewayId,
}

/// The tunnel interfaces that exist on this host.
#[derive(Debug, Default)]
pub(super) struct Tunnels {
    by_device: BTreeMap<u32, Tunnel>,
    devices: BTreeMap<InterfaceId, u32>,
}

impl Tunnels {
    /// Finds the devices of a policy's interfaces. `carrier` is asked for the gateway of each
    /// interface whose SAs can be at several gateways.
    pub(super) fn of(
        policy: &Policy,
        mut carrier: impl FnMut(InterfaceId) -> Option<GatewayId>,
    ) -> Self {
        let mut users = BTreeMap::<&str, Vec<&Connection>>::new();
        let has_interface = |c: &Connection| c.children.iter().any(|c| c.interface.is_some());
        for connection in policy.connections.with_settings(has_interface) {
            let children = connection.children.iter();
            for name in children.filter_map(|child| child.interface.as_deref()) {
                users.entry(name).or_default().push(connection);
            }
        }
        let found = policy.interfaces.iter().filter_map(|interface| {
            let name = interface.name.as_str();
            let users = users.get(name)?;
            let possible = users.iter().flat_map(|c| possible_gateways(policy, c));
            let is_shared = BTreeSet::from_iter(possible).len() > 1;
            let carrier = is_shared.then(|| carrier(InterfaceId::of(name))).flatten();
            let tunnel = Tunnel {
                name: name.to_owned(),
                addresses: interface.addresses.iter().map(IpNet::addr).collect(),
                gateway: carrier.unwrap_or(policy.gateway_of(users.first()?)),
            };
            Some((nix::net::if_::if_nametoindex(name).ok()?, tunnel))
        });
        Self::new(found.collect())
    }

    /// Takes tunnels by the indices of their devices.
    pub(super) fn new(by_device: BTreeMap<u32, Tunnel>) -> Self {
        let devices = by_device.iter();
        let devices = devices.map(|(device, tunnel)| (InterfaceId::of(&tunnel.name), *device));
        Self {
            devices: devices.collect(),
            by_device,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_device.is_empty()
    }

    pub(super) fn on(&self, device: u32) -> Option<&Tunnel> {
        self.by_device.get(&device)
    }

    pub(super) fn device(&self, interface: InterfaceId) -> Option<u32> {
        self.devices.get(&interface).copied()
    }

    /// The gateways of the tunnels in which a BGP session can run.
    pub(super) fn bgp_gateways(&self) -> impl Iterator<Item = GatewayId> {
        let addressed = self.by_device.values().filter(|t| !t.addresses.is_empty());
        addressed.map(|tunnel| tunnel.gateway)
    }

    /// The tunnel that has this address.
    pub(super) fn with_address(&self, address: IpAddr) -> Option<&Tunnel> {
        let mut all = self.by_device.values();
        all.find(|tunnel| tunnel.addresses.contains(&address))
    }
}

/// The gateways that have Child SAs of each interface.
pub(super) fn carriers(state: &State) -> BTreeMap<InterfaceId, BTreeSet<GatewayId>> {
    let mut all = BTreeMap::<_, BTreeSet<_>>::new();
    for record in state.sas() {
        for interface in record.children().iter().filter_map(|child| child.interface) {
            all.entry(interface).or_default().insert(record.gateway);
        }
    }
    all
}

/// The gateway that this host's routes into an interface follow, of those that have its SAs `now`
/// and the `former` choice. An owned one comes first, even if its SA is gone: the other members
/// need the routes for as long as this host's daemon has them.
pub(super) fn choose_carrier(
    now: &BTreeSet<GatewayId>,
    former: Option<GatewayId>,
    is_owned: impl Fn(GatewayId) -> bool,
) -> Option<GatewayId> {
    let candidates = now.iter().copied().chain(former);
    candidates.min_by_key(|gateway| !is_owned(*gateway))
}

/// The gateways at which a peer of this connection can have SAs.
fn possible_gateways(policy: &Policy, connection: &Connection) -> Vec<GatewayId> {
    let local = &connection.local_addrs;
    let admits =
        |outer: &IpNet| local.is_empty() || local.iter().any(|l| l.contains(&outer.addr()));
    let gateways = policy.gateways.iter();
    let admitted = gateways.filter(|gateway| gateway.outer.iter().any(admits));
    admitted.map(|gateway| gateway.id).collect()
}
