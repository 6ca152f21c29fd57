//! The entries of a policy that decide where the packets for a network go.

use evergate_config::PolicyTable;
use evergate_ike::policy::{Connection, GatewayConfig, Policy, Pool, TunnelInterface};
use ipnet::IpNet;
use std::fmt;

/// An entry that claims networks.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Claimant<'a> {
    /// Claims the remote selectors of its children.
    Site(&'a Connection),
    /// Claims its routes.
    Interface(&'a TunnelInterface),
    /// Claims its addresses.
    Pool(&'a Pool),
    /// Claims the networks of its inner addresses.
    Gateway(&'a GatewayConfig),
}

impl<'a> Claimant<'a> {
    /// All but the sites, of which there may be far more.
    pub(super) fn others(policy: &'a Policy) -> impl Iterator<Item = Self> {
        let gateways = policy.gateways.iter().map(Self::Gateway);
        let pools = policy.pools.iter().map(Self::Pool);
        let interfaces = policy.interfaces.iter().map(Self::Interface);
        gateways.chain(pools).chain(interfaces)
    }

    pub(super) fn id(self) -> (PolicyTable, &'a str) {
        match self {
            Self::Site(site) => (PolicyTable::Connections, &site.name),
            Self::Interface(interface) => (PolicyTable::Interfaces, &interface.name),
            Self::Pool(pool) => (PolicyTable::Pools, &pool.name),
            Self::Gateway(gateway) => (PolicyTable::Gateways, &gateway.name),
        }
    }

    /// This entry in another version of the policy.
    pub(super) fn within(self, policy: &Policy) -> Option<Claimant<'_>> {
        match self {
            Self::Site(site) => policy.connection(&site.name).map(Claimant::Site),
            _ => Claimant::others(policy).find(|other| other.id() == self.id()),
        }
    }

    /// The networks of an entry that is no site. A default route gives way to any other network.
    pub(super) fn networks(self) -> Vec<IpNet> {
        let mut all = match self {
            Self::Site(_) => Vec::new(),
            Self::Interface(interface) => interface.routes.clone(),
            Self::Pool(pool) => pool.networks(),
            Self::Gateway(gateway) => gateway.inner.iter().map(IpNet::trunc).collect(),
        };
        all.retain(|net| net.prefix_len() > 0);
        all
    }
}

impl fmt::Display for Claimant<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (table, name) = self.id();
        write!(f, "{} {name:?}", table.noun())
    }
}
