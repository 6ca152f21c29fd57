//! The division of the protected prefixes among the sets of the leak filter. No I/O.
//!
//! One interval set can hold all of them, and costs a packet one lookup. But the kernel takes time
//! in proportion to its size to change it. So a prefix length that many prefixes have gets a hash
//! set, which costs each packet one more lookup, and is cheap to change at any size.

use crate::routes::PrefixPolicy;
use evergate_model::prefix::PrefixMap;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};

/// The prefixes of one length that the interval set takes. It is rewritten at each change, which
/// at this size costs less than the rest of adding a site.
const FEW: usize = 32;

/// Destinations that are always exempt: multicast, broadcast and link-local.
pub(super) const NEIGHBOURS: [&str; 3] = ["224.0.0.0/3", "ff00::/8", "fe80::/10"];

/// The index of a network's family.
pub(super) fn family_of(net: IpNet) -> usize {
    usize::from(net.addr().is_ipv6())
}

/// Whether a prefix is a default route, or one half of it.
pub(super) fn is_default_route(net: IpNet) -> bool {
    net.prefix_len() <= 1
}

/// The prefix of this one's family and length that stands for all of them.
pub(super) fn length_of(net: IpNet) -> IpNet {
    let any = match net {
        IpNet::V4(_) => IpNet::V4(Default::default()),
        IpNet::V6(_) => IpNet::V6(Default::default()),
    };
    IpNet::new_assert(any.addr(), net.prefix_len())
}

/// What the kernel's sets hold.
pub(super) struct Layout {
    /// The [lengths](length_of) that have a hash set.
    pub(super) lengths: BTreeSet<IpNet>,
    /// The prefixes in hash sets. Each is protected as a whole.
    hashed: BTreeSet<IpNet>,
    /// All others, each with whether it is protected. The narrowest decides.
    pub(super) intervals: PrefixMap<bool>,
    neighbours: Vec<IpNet>,
}

/// The changes of the kernel's sets, in the order in which nothing is unprotected meanwhile.
#[derive(Debug, Default)]
pub(super) struct Steps {
    pub(super) new_lengths: Vec<IpNet>,
    pub(super) added: Vec<IpNet>,
    pub(super) has_new_intervals: bool,
    /// Whether [`Layout::has_default_route`] may have changed.
    pub(super) concerns_default_route: bool,
    pub(super) removed: Vec<IpNet>,
}

impl Layout {
    /// That of a new table. Hosts come and go with their tunnels, so they always have a hash set.
    pub(super) fn new() -> Self {
        let parsed = |all: &[&str]| Vec::from_iter(all.iter().filter_map(|net| net.parse().ok()));
        let neighbours: Vec<IpNet> = parsed(&NEIGHBOURS);
        Self {
            lengths: parsed(&["0.0.0.0/32", "::/128"]).into_iter().collect(),
            hashed: BTreeSet::new(),
            intervals: neighbours.iter().map(|net| (*net, false)).collect(),
            neighbours,
        }
    }

    /// Whether a default route is protected.
    pub(super) fn has_default_route(&self) -> bool {
        let mut all = self.intervals.iter();
        all.any(|(net, is_protected)| *is_protected && is_default_route(net))
    }

    /// Follows a change of any prefixes.
    pub(super) fn set(&mut self, all: &PrefixMap<PrefixPolicy>) -> Steps {
        let known = self.intervals.iter().map(|(net, _)| net);
        let known = known.chain(self.hashed.iter().copied());
        let every = BTreeSet::from_iter(known.chain(all.iter().map(|(net, _)| net)));
        self.place(&every, all)
    }

    /// Follows a change of these prefixes.
    pub(super) fn change(&mut self, changed: &[IpNet], all: &PrefixMap<PrefixPolicy>) -> Steps {
        let mut affected = BTreeSet::from_iter(changed.iter().copied());
        for &net in changed {
            // An exception keeps all prefixes around it out of the hash sets.
            if all.get(net) == Some(&PrefixPolicy::Bypass)
                || self.intervals.get(net) == Some(&false)
            {
                affected.extend(all.around(net).map(|(wider, _)| wider));
            }
        }
        self.place(&affected, all)
    }

    fn place(&mut self, prefixes: &BTreeSet<IpNet>, all: &PrefixMap<PrefixPolicy>) -> Steps {
        let is_whole = |net: &IpNet| {
            let mut inner = all.within(*net);
            all.get(*net).is_some()
                && inner.all(|(_, policy)| *policy != PrefixPolicy::Bypass)
                && !self.neighbours.iter().any(|exempt| net.contains(exempt))
        };
        let whole = BTreeSet::from_iter(prefixes.iter().copied().filter(is_whole));
        let mut steps = Steps {
            new_lengths: self.crowded_lengths(&whole),
            ..Steps::default()
        };
        self.lengths.extend(&steps.new_lengths);
        for &net in prefixes {
            let is_hashed = whole.contains(&net) && self.lengths.contains(&length_of(net));
            if is_hashed && self.hashed.insert(net) {
                steps.added.push(net);
            } else if !is_hashed && self.hashed.remove(&net) {
                steps.removed.push(net);
            }
            let protection = match all.get(net) {
                _ if self.neighbours.contains(&net) => Some(false),
                Some(policy) if !is_hashed => Some(*policy != PrefixPolicy::Bypass),
                _ => None,
            };
            let former = match protection {
                Some(is_protected) => self.intervals.insert(net, is_protected),
                None => self.intervals.remove(net),
            };
            steps.has_new_intervals |= former != protection;
            steps.concerns_default_route |= former != protection && is_default_route(net);
        }
        steps
    }

    /// The lengths of which the interval set would have more than a few with these prefixes.
    fn crowded_lengths(&self, coming: &BTreeSet<IpNet>) -> Vec<IpNet> {
        let lacks_set = |net: &IpNet| !self.lengths.contains(&length_of(*net));
        let mut counts = BTreeMap::<IpNet, usize>::new();
        for net in coming.iter().filter(|net| lacks_set(net)) {
            *counts.entry(length_of(*net)).or_default() += 1;
        }
        if counts.is_empty() {
            return Vec::new();
        }
        let protected = self
            .intervals
            .iter()
            .filter(|(_, is_protected)| **is_protected);
        for (net, _) in protected.filter(|(net, _)| !coming.contains(net)) {
            counts.entry(length_of(net)).and_modify(|count| *count += 1);
        }
        counts.retain(|_, count| *count > FEW);
        counts.into_keys().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*};
    use std::net::{IpAddr, Ipv4Addr};

    const PROTECT: PrefixPolicy = PrefixPolicy::Protect(None);

    fn site(number: u32) -> IpNet {
        IpNet::new_assert(Ipv4Addr::from((10 << 24) + (number << 8)).into(), 24)
    }

    #[test]
    fn one_more_site_among_many_is_one_element() {
        let mut all = PrefixMap::from_iter((0..50_000).map(|n| (site(n), PROTECT)));
        let mut layout = Layout::new();
        assert_eq!(layout.set(&all).added.len(), 50_000);
        all.insert(site(50_000), PROTECT);
        all.remove(site(7));
        let steps = layout.change(&[site(7), site(50_000)], &all);
        assert_eq!(
            (steps.added, steps.removed),
            (vec![site(50_000)], vec![site(7)])
        );
        assert!(!steps.has_new_intervals && steps.new_lengths.is_empty());
    }

    #[test]
    fn a_few_sites_cost_no_further_lookup_and_the_interval_set_stays_small() {
        let (mut all, mut layout) = (PrefixMap::default(), Layout::new());
        for count in 1..=100 {
            all.insert(site(count), PROTECT);
            layout.change(&[site(count)], &all);
            assert_eq!(layout.lengths.len() > 2, count as usize > FEW);
        }
        assert_eq!(layout.intervals.len(), FEW + NEIGHBOURS.len());
    }

    proptest! {
        #[test]
        fn the_sets_drop_what_the_routes_protect(
            rounds in vec(vec((any::<u8>(), 24..=32_u8, 0..12), 0..120), 1..8),
        ) {
            let address = |host: u8| IpAddr::from([10, 0, 0, host]);
            let (mut all, mut layout) = (PrefixMap::default(), Layout::new());
            let mut kernel = BTreeSet::new();
            let mut intervals = layout.intervals.clone();
            for (number, round) in rounds.into_iter().enumerate() {
                let mut changed = Vec::new();
                for (host, len, fate) in round {
                    let net = IpNet::new_assert(address(host), len).trunc();
                    changed.push(net);
                    match fate {
                        0 => all.insert(net, PrefixPolicy::Bypass),
                        1..4 => all.remove(net),
                        _ => all.insert(net, PROTECT),
                    };
                }
                let steps = match number % 3 {
                    2 => layout.set(&all),
                    _ => layout.change(&changed, &all),
                };
                prop_assert!(steps.added.iter().all(|net| kernel.insert(*net)));
                prop_assert!(steps.removed.iter().all(|net| kernel.remove(net)));
                if steps.has_new_intervals {
                    intervals = layout.intervals.clone();
                }
                for host in (0..=255).map(address) {
                    let narrowest = all.around(host.into()).next();
                    let is_dropped = kernel.iter().any(|net| net.contains(&host))
                        || intervals.around(host.into()).next().is_some_and(|(_, is)| *is);
                    prop_assert_eq!(is_dropped, narrowest.is_some_and(|(_, p)| *p == PROTECT));
                }
            }
        }
    }
}
