//! Computes the routes that protect the policy's prefixes. No I/O; [`crate::netlink`] installs
//! them.
//!
//! The routes are in a separate table, which a rule consults before the main table for all packets
//! without the outer mark. A protected prefix may therefore contain the peer's outer address. Each
//! prefix has a route into the TUN device, which disappears with the device, and a blackhole with a
//! worse metric, which stays. Protected packets thus cannot leak after the process is killed.

use crate::{
    prefix::{PrefixMap, covering},
    protection::Protected,
};
use ipnet::IpNet;
use std::{collections::BTreeMap, net::IpAddr, ops::RangeInclusive};

/// The amount added to a blackhole's metric.
const BLACKHOLE_METRIC: u32 = 1000;

/// The action of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// Routes into the TUN device, with this source for the host's own packets.
    Tun(Option<IpAddr>),
    /// Drops.
    Blackhole,
    /// Continues with the next table (`throw`).
    Bypass,
}

/// A route of the protection table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    /// The destination prefix.
    pub prefix: IpNet,
    /// The metric. The lowest for a prefix wins.
    pub metric: u32,
    /// The route's action.
    pub target: Target,
}

/// The policy for a prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Said {
    /// Protected, with this preferred source for the host's own packets.
    Protect(Option<IpAddr>),
    /// Exempt from a wider protected prefix.
    Bypass,
}

impl Said {
    /// Returns an entry's prefix and policy.
    pub(crate) fn of(entry: &Protected) -> (IpNet, Self) {
        let same_family = |a: &IpAddr| a.is_ipv4() == entry.prefix.addr().is_ipv4();
        let said = if entry.bypass {
            Self::Bypass
        } else {
            Self::Protect(entry.source.filter(same_family))
        };
        (entry.prefix.trunc(), said)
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
pub(crate) fn said(entries: &[Protected]) -> PrefixMap<Said> {
    let mut all = PrefixMap::default();
    for (prefix, said) in entries.iter().map(Said::of) {
        let together = all
            .get(prefix)
            .map_or(said, |before: &Said| before.and(said));
        all.insert(prefix, together);
    }
    all
}

/// Returns the routes for a prefix. The blackhole comes first, so that it is in place before the
/// other route.
pub(crate) fn desired(prefix: IpNet, said: Said, hints: &Hints, metric: u32) -> Vec<Route> {
    let route = |metric, target| Route {
        prefix,
        metric,
        target,
    };
    match said {
        Said::Bypass => vec![route(metric, Target::Bypass)],
        Said::Protect(source) => {
            let source = source.or_else(|| hints.source(prefix));
            let worse = metric.saturating_add(BLACKHOLE_METRIC);
            vec![
                route(worse, Target::Blackhole),
                route(metric, Target::Tun(source)),
            ]
        }
    }
}

/// The tunnels' preferred sources for the host's own packets to their remote sides. Equal hints are
/// reference-counted.
#[derive(Debug, Default)]
pub(crate) struct Hints {
    /// By the narrowest prefix that contains the addresses on the other side.
    by_prefix: PrefixMap<Vec<Wish>>,
}

#[derive(Debug)]
struct Wish {
    start: IpAddr,
    end: IpAddr,
    source: IpAddr,
    count: usize,
}

impl Wish {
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
        let mut news = Vec::new();
        for (prefix, range) in useful(remote, source) {
            let wishes = self.by_prefix.or_default(prefix);
            if let Some(wish) = wishes.iter_mut().find(|w| w.is(range, source)) {
                wish.count += 1;
                continue;
            }
            // Most prefixes only ever have one hint.
            wishes.reserve_exact(1);
            wishes.push(Wish {
                start: *range.start(),
                end: *range.end(),
                source,
                count: 1,
            });
            news.push(prefix);
        }
        news
    }

    /// Removes a hint. Returns prefixes like [`Self::add`].
    pub(crate) fn remove(
        &mut self,
        remote: &[RangeInclusive<IpAddr>],
        source: IpAddr,
    ) -> Vec<IpNet> {
        let mut news = Vec::new();
        for (prefix, range) in useful(remote, source) {
            let Some(wishes) = self.by_prefix.get_mut(prefix) else {
                continue;
            };
            let Some(at) = wishes.iter().position(|w| w.is(range, source)) else {
                continue;
            };
            wishes[at].count -= 1;
            if wishes[at].count > 0 {
                continue;
            }
            wishes.remove(at);
            if wishes.is_empty() {
                self.by_prefix.remove(prefix);
            }
            news.push(prefix);
        }
        news
    }

    /// Returns the source for a prefix, from the narrowest enclosing range or else an enclosed one.
    /// The newest hint wins.
    pub(crate) fn source(&self, prefix: IpNet) -> Option<IpAddr> {
        let (first, last) = (prefix.network(), prefix.broadcast());
        let overlaps = |w: &&Wish| w.start <= last && first <= w.end;
        let newest = |wishes: &Vec<Wish>| wishes.iter().rev().find(overlaps).map(|w| w.source);
        self.by_prefix
            .around(prefix)
            .find_map(|(_, wishes)| newest(wishes))
            .or_else(|| {
                self.by_prefix
                    .within(prefix)
                    .find_map(|(_, wishes)| newest(wishes))
            })
    }
}

/// The installed routes, keyed by prefix and metric as in the kernel.
pub(crate) type Installed = BTreeMap<(IpNet, u32), Target>;

#[cfg(test)]
mod tests;
