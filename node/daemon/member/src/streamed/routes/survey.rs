//! What one pass over the kernel's routes finds, in bounded memory.

use super::{Path, ROUTES, tunnels::Tunnels};
use evergate_host::routing_tables::{COPY_METRIC, Destination, Origin, TableRoute};
use evergate_model::{GatewayId, InterfaceId};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};

/// Copies of routes by destination and metric, each with its devices and their weights.
pub(super) type Copies = BTreeMap<(Destination, u32), BTreeMap<u32, u8>>;

/// The routes of this host that concern tunnel interfaces.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// The best learnt route to each destination, the widest networks first.
    learnt: BTreeMap<GatewayId, BTreeMap<(u8, Destination), Path>>,
    /// The networks of routes into tunnels that no gateway takes along.
    pub(super) fixed: BTreeSet<(GatewayId, IpNet)>,
    /// The copies in the kernel.
    pub(super) copies: Copies,
    /// The metrics of other routes to the destinations of copies.
    rivals: BTreeSet<(Destination, u32)>,
    /// The gateways that have too many learnt routes.
    pub(super) overflowed: BTreeSet<GatewayId>,
}

impl Survey {
    /// Takes note of a route. `is_copied` says whether a copy may have its destination.
    pub(super) fn add(&mut self, route: TableRoute, tunnels: &Tunnels, is_copied: bool) {
        if route.origin == Origin::Copied {
            // Another member on this host has other interfaces.
            if route.hops.keys().any(|hop| tunnels.on(*hop).is_some()) {
                self.copies.insert((route.to, route.metric), route.hops);
            }
            return;
        }
        let mut paths = BTreeMap::<GatewayId, BTreeMap<InterfaceId, u8>>::new();
        for (device, weight) in &route.hops {
            let Some(tunnel) = tunnels.on(*device) else {
                continue;
            };
            if route.origin == Origin::Learnt {
                let hops = paths.entry(tunnel.gateway).or_default();
                hops.insert(InterfaceId::of(&tunnel.name), *weight);
            } else {
                self.fixed.insert((tunnel.gateway, route.to.1));
            }
        }
        if paths.is_empty() && is_copied {
            self.rivals.insert((route.to, route.metric));
        }
        for (gateway, hops) in paths {
            let metric = route.metric;
            self.learn(gateway, route.to, Path { metric, hops });
        }
    }

    fn learn(&mut self, gateway: GatewayId, to: Destination, path: Path) {
        let learnt = self.learnt.entry(gateway).or_default();
        let key = (to.1.prefix_len(), to);
        if learnt
            .get(&key)
            .is_none_or(|best| path.metric < best.metric)
        {
            learnt.insert(key, path);
        }
        if learnt.len() > ROUTES {
            learnt.pop_last();
            self.overflowed.insert(gateway);
        }
    }

    /// The routes that this host's daemon has into a gateway's interfaces.
    pub(super) fn learnt(&self, gateway: GatewayId) -> impl Iterator<Item = (Destination, &Path)> {
        let all = self.learnt.get(&gateway).into_iter().flatten();
        all.map(|((_, to), path)| (*to, path))
    }

    pub(super) fn has_learnt(&self, gateway: GatewayId, to: Destination) -> bool {
        let learnt = self.learnt.get(&gateway);
        learnt.is_some_and(|learnt| learnt.contains_key(&(to.1.prefix_len(), to)))
    }

    /// The metric at which a copy wins against the same routes as its original with the metric
    /// `original`, such as the host's own default route. It leaves `original` free for the daemon.
    pub(super) fn winning_metric(&self, to: Destination, original: u32) -> u32 {
        let first = original.saturating_add(2);
        let mut behind = self.rivals.range((to, first)..=(to, u32::MAX));
        let rival = behind.next();
        rival.map_or(COPY_METRIC, |(_, metric)| COPY_METRIC.min(metric - 1))
    }
}
