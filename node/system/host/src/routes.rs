//! Computes the routes that protect the policy's prefixes. No I/O; [`crate::netlink`] installs
//! them.
//!
//! The routes are in a separate table, which a rule consults before the main table for all packets
//! without the outer mark. A protected prefix may therefore contain the peer's outer address. Each
//! prefix has a route into the TUN device, which disappears with the device, and a blackhole with a
//! worse metric, which stays. Protected packets thus cannot leak after the process is killed.

use crate::protection::ProtectedPrefix;
use evergate_model::prefix::{PrefixMap, covering};
use ipnet::IpNet;
use std::{collections::BTreeMap, net::IpAddr, ops::RangeInclusive};

/// The amount added to a blackhole's metric.
const BLACKHOLE_METRIC: u32 = 1000;

/// The amount added to the metric of a route into the sink.
pub(crate) const SINK_METRIC: u32 = 500;

/// The action of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RouteTarget {
    /// Routes into the TUN device, with this source for the host's own packets.
    Tun(Option<IpAddr>),
    /// Likewise into the sink (see `other_traffic`), which stays when the TUN device is gone.
    Sink(Option<IpAddr>),
    /// Drops.
    Blackhole,
    /// Continues with the next table (`throw`).
    Bypass,
}

/// A route of the protection table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KernelRoute {
    /// The destination prefix.
    pub prefix: IpNet,
    /// The metric. The lowest for a prefix wins.
    pub metric: u32,
    /// The route's action.
    pub target: RouteTarget,
}

/// The policy for a prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrefixPolicy {
    /// Protected, with this preferred source for the host's own packets.
    Protect(Option<IpAddr>),
    /// Exempt from a wider protected prefix.
    Bypass,
}

impl PrefixPolicy {
    /// Returns an entry's prefix and policy.
    pub(crate) fn of(entry: &ProtectedPrefix) -> (IpNet, Self) {
        let same_family = |a: &IpAddr| a.is_ipv4() == entry.prefix.addr().is_ipv4();
        let policy = if entry.bypass {
            Self::Bypass
        } else {
            Self::Protect(entry.source.filter(same_family))
        };
        (entry.prefix.trunc(), policy)
    }

    /// Merges two policies for one prefix. Protection wins over bypass, and a source over none.
    fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Protect(a), Self::Protect(b)) => Self::Protect(a.or(b)),
            (Self::Protect(a), Self::Bypass) | (Self::Bypass, Self::Protect(a)) => Self::Protect(a),
            (Self::Bypass, Self::Bypass) => Self::Bypass,
        }
    }
}

/// Merges these entries into one policy per prefix.
pub fn prefix_policies(entries: &[ProtectedPrefix]) -> PrefixMap<PrefixPolicy> {
    let mut all = PrefixMap::default();
    for (prefix, policy) in entries.iter().map(PrefixPolicy::of) {
        let together = all
            .get(prefix)
            .map_or(policy, |before: &PrefixPolicy| before.and(policy));
        all.insert(prefix, together);
    }
    all
}

/// Returns the routes for a prefix. The blackhole comes first, so that it is in place before the
/// other route.
pub(crate) fn desired(
    prefix: IpNet,
    policy: PrefixPolicy,
    hints: &Hints,
    metric: u32,
) -> Vec<KernelRoute> {
    let route = |metric, target| KernelRoute {
        prefix,
        metric,
        target,
    };
    match policy {
        PrefixPolicy::Bypass => vec![route(metric, RouteTarget::Bypass)],
        PrefixPolicy::Protect(source) => {
            let source = source.or_else(|| hints.source(prefix));
            let worse = metric.saturating_add(BLACKHOLE_METRIC);
            vec![
                route(worse, RouteTarget::Blackhole),
                route(metric, RouteTarget::Tun(source)),
            ]
        }
    }
}

/// Returns the routes for a prefix of which some packets may travel in the clear. `source` is for
/// the host's own packets while no tunnel has a better one.
pub(crate) fn desired_with_other_traffic(
    mut routes: Vec<KernelRoute>,
    source: Option<IpAddr>,
    has_sink: bool,
) -> Vec<KernelRoute> {
    let Some(tun) = routes.last_mut() else {
        return routes;
    };
    if let RouteTarget::Tun(hint) = &mut tun.target {
        *hint = hint.or(source);
        let sink = KernelRoute {
            metric: tun.metric + SINK_METRIC,
            target: RouteTarget::Sink(source),
            prefix: tun.prefix,
        };
        routes.extend(has_sink.then_some(sink));
    }
    routes
}

/// The tunnels' preferred sources for the host's own packets to their remote sides. Equal hints are
/// reference-counted.
#[derive(Debug, Default)]
pub(crate) struct Hints {
    /// By the narrowest prefix that contains the addresses on the other side.
    by_prefix: PrefixMap<Vec<SourceHint>>,
}

#[derive(Debug)]
struct SourceHint {
    start: IpAddr,
    end: IpAddr,
    source: IpAddr,
    count: u32,
}

impl SourceHint {
    fn is(&self, range: &RangeInclusive<IpAddr>, source: IpAddr) -> bool {
        (self.start, self.end, self.source) == (*range.start(), *range.end(), source)
    }
}

/// The ranges for which this source is of use, each with its covering prefix.
fn useful(
    remote: &[RangeInclusive<IpAddr>],
    source: IpAddr,
) -> impl Iterator<Item = (IpNet, &RangeInclusive<IpAddr>)> {
    remote
        .iter()
        .filter(move |r| r.start().is_ipv4() == source.is_ipv4())
        .filter_map(|r| Some((covering(*r.start(), *r.end())?, r)))
}

impl Hints {
    /// Adds a hint and returns the changed prefixes. Routes that enclose them or lie within them
    /// may need a new source.
    pub(crate) fn add(&mut self, remote: &[RangeInclusive<IpAddr>], source: IpAddr) -> Vec<IpNet> {
        let mut affected = Vec::new();
        for (prefix, range) in useful(remote, source) {
            let prefix_hints = self.by_prefix.or_default(prefix);
            if let Some(hint) = prefix_hints.iter_mut().find(|w| w.is(range, source)) {
                hint.count += 1;
                continue;
            }
            // Most prefixes only ever have one hint.
            prefix_hints.reserve_exact(1);
            prefix_hints.push(SourceHint {
                start: *range.start(),
                end: *range.end(),
                source,
                count: 1,
            });
            affected.push(prefix);
        }
        affected
    }

    /// Removes a hint. Returns prefixes like [`Self::add`].
    pub(crate) fn remove(
        &mut self,
        remote: &[RangeInclusive<IpAddr>],
        source: IpAddr,
    ) -> Vec<IpNet> {
        let mut affected = Vec::new();
        for (prefix, range) in useful(remote, source) {
            let Some(prefix_hints) = self.by_prefix.get_mut(prefix) else {
                continue;
            };
            let Some(at) = prefix_hints.iter().position(|w| w.is(range, source)) else {
                continue;
            };
            prefix_hints[at].count -= 1;
            if prefix_hints[at].count > 0 {
                continue;
            }
            prefix_hints.remove(at);
            if prefix_hints.is_empty() {
                self.by_prefix.remove(prefix);
            }
            affected.push(prefix);
        }
        affected
    }

    /// Returns the source for a prefix, from the narrowest enclosing range or else an enclosed one.
    /// The newest hint wins.
    pub(crate) fn source(&self, prefix: IpNet) -> Option<IpAddr> {
        let first = prefix.network();
        let last = prefix.broadcast();
        let overlaps = |w: &&SourceHint| w.start <= last && first <= w.end;
        let newest = |prefix_hints: &Vec<SourceHint>| {
            prefix_hints.iter().rev().find(overlaps).map(|w| w.source)
        };
        self.by_prefix
            .around(prefix)
            .find_map(|(_, prefix_hints)| newest(prefix_hints))
            .or_else(|| {
                self.by_prefix
                    .within(prefix)
                    .find_map(|(_, prefix_hints)| newest(prefix_hints))
            })
    }
}

/// The installed routes, keyed by prefix and metric as in the kernel.
pub(crate) type InstalledRoutes = BTreeMap<(IpNet, u32), RouteTarget>;

#[cfg(test)]
mod tests;
