//! Virtual gateways that share their outer addresses. To a peer they are one gateway.

use super::{GatewayConfig, Policy};
use evergate_model::GatewayId;
use std::net::IpAddr;

impl GatewayConfig {
    /// Whether neighbours find the gateway by ARP or neighbour discovery, as far as its addresses
    /// tell: it is neither forwarded nor routed.
    pub fn is_on_link(&self) -> bool {
        let has_neighbours = |net: &ipnet::IpNet| net.prefix_len() < net.max_prefix_len();
        self.forwarded.is_none() && self.outer.iter().all(has_neighbours)
    }

    /// Whether both gateways are shared, and have an outer address in common.
    pub fn is_sibling_of(&self, other: &Self) -> bool {
        self.shared && other.shared && self.outer.iter().any(|net| other.outer.contains(net))
    }
}

impl Policy {
    /// Whether all members hold this gateway's outer addresses.
    pub fn is_shared(&self, id: GatewayId) -> bool {
        self.gateway(id).is_some_and(|g| g.shared)
    }

    /// The gateways that have this outer address. There are several only if they are shared.
    pub fn gateways_at(&self, outer: IpAddr) -> impl Iterator<Item = &GatewayConfig> + Clone {
        let all = self.gateways.iter();
        all.filter(move |g| g.outer.iter().any(|net| net.addr() == outer))
    }

    /// Whether two gateways are the same, or share their outer addresses.
    pub fn are_siblings(&self, one: GatewayId, other: GatewayId) -> bool {
        let both = || self.gateway(one).zip(self.gateway(other));
        one == other || both().is_some_and(|(one, other)| one.is_sibling_of(other))
    }

    /// The first of the gateways that share this gateway's outer addresses; `None` if the gateway
    /// is not shared.
    pub fn first_sibling(&self, id: GatewayId) -> Option<GatewayId> {
        let own = self.gateway(id)?;
        let first = self.gateways.iter().find(|g| g.is_sibling_of(own))?;
        Some(first.id)
    }

    /// Whether peers can tell any two gateways apart, so that a redirect can lead from one to the
    /// other.
    pub fn has_distinct_gateways(&self) -> bool {
        let split = self.gateways.split_first();
        split.is_some_and(|(first, rest)| rest.iter().any(|g| !g.is_sibling_of(first)))
    }
}
