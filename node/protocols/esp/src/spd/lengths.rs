//! Prefixes that cover selectors, and the index of prefix lengths that a look-up has to try.

use crate::prefixes::{self, PrefixBits, Tree};
use evergate_model::selector::TrafficSelector;
use std::{collections::BTreeMap, net::IpAddr};

/// Up to this many pairs of prefix lengths, trying all is faster than working out which may match.
pub(super) const FEW: usize = 8;

/// Rule counts for each pair of remote and local prefix lengths in use.
pub(super) type Lengths = BTreeMap<(u32, u32), usize>;

/// Pairs of lengths of prefixes, remote and local, for each family of addresses.
#[derive(Debug, Default)]
pub(super) struct LengthIndexes {
    pub(super) v4: LengthIndex,
    pub(super) v6: LengthIndex,
}

/// The index of prefix length pairs for one address family.
#[derive(Debug)]
pub(super) enum LengthIndex {
    /// All pairs, sorted.
    Few(Vec<(u32, u32)>),
    /// Too many pairs to try all: a trie of remote prefixes with their local lengths.
    Many(Tree),
}

impl Default for LengthIndex {
    fn default() -> Self {
        Self::Few(Vec::new())
    }
}

impl LengthIndex {
    pub(super) fn new(lengths: &Lengths, tree: Option<&Tree>) -> Self {
        match tree {
            Some(tree) if lengths.len() > FEW => Self::Many(tree.clone()),
            _ => Self::Few(lengths.keys().copied().collect()),
        }
    }

    /// Visits the length pairs that rules for this remote address may have.
    #[inline]
    pub(super) fn around(&self, remote: IpAddr, mut show: impl FnMut(u32, u32)) {
        match self {
            Self::Few(all) => all.iter().for_each(|&(remote, local)| show(remote, local)),
            Self::Many(tree) => prefixes::around(tree, remote, show),
        }
    }

    /// Returns the narrowest such pair.
    #[inline]
    pub(super) fn narrowest(&self, remote: IpAddr) -> Option<(u32, u32)> {
        match self {
            Self::Few(all) => all.last().copied(),
            Self::Many(tree) => {
                let mut last = None;
                prefixes::around(tree, remote, |remote, local| last = Some((remote, local)));
                last
            }
        }
    }
}

/// Prefixes of remote addresses, with the lengths of local ones that go with them.
#[derive(Debug, Default)]
pub(super) struct Trees {
    pub(super) v4: Tree,
    pub(super) v6: Tree,
}

impl Trees {
    pub(super) fn of(&mut self, pair: &PrefixPair) -> &mut Tree {
        match pair.remote.address {
            IpAddr::V4(_) => &mut self.v4,
            IpAddr::V6(_) => &mut self.v6,
        }
    }

    pub(super) fn add(&mut self, pair: &PrefixPair) {
        let tree = self.of(pair);
        *tree = Some(prefixes::with(tree, pair.remote.place(), pair.local.len));
    }

    pub(super) fn remove(&mut self, pair: &PrefixPair) {
        let tree = self.of(pair);
        *tree = prefixes::without(tree, pair.remote.place(), pair.local.len);
    }
}

/// An address truncated to its first `len` bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Prefix {
    pub(super) address: IpAddr,
    pub(super) len: u32,
}

impl Prefix {
    #[inline]
    pub(super) fn new(address: IpAddr, len: u32) -> Self {
        let address = match address {
            IpAddr::V4(a) => {
                let mask = u32::MAX.checked_shl(32 - len.min(32)).unwrap_or(0);
                IpAddr::V4((u32::from(a) & mask).into())
            }
            IpAddr::V6(a) => {
                let mask = u128::MAX.checked_shl(128 - len.min(128)).unwrap_or(0);
                IpAddr::V6((u128::from(a) & mask).into())
            }
        };
        Self { address, len }
    }

    /// Returns the narrowest prefix that contains a selector's range. `None` if its bounds are of
    /// different families, so that nothing matches.
    pub(super) fn covering(selector: &TrafficSelector) -> Option<Self> {
        let len = match (selector.start, selector.end) {
            (IpAddr::V4(a), IpAddr::V4(b)) => (u32::from(a) ^ u32::from(b)).leading_zeros(),
            (IpAddr::V6(a), IpAddr::V6(b)) => (u128::from(a) ^ u128::from(b)).leading_zeros(),
            _ => return None,
        };
        Some(Self::new(selector.start, len))
    }

    fn place(&self) -> PrefixBits {
        PrefixBits::new(self.address, self.len)
    }
}

/// The prefixes that cover a pair of selectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct PrefixPair {
    pub(super) remote: Prefix,
    pub(super) local: Prefix,
}

impl PrefixPair {
    /// `None` if no packet can match both.
    pub(super) fn covering(remote: &TrafficSelector, local: &TrafficSelector) -> Option<Self> {
        let remote = Prefix::covering(remote)?;
        let local = Prefix::covering(local)?;
        Some(Self { remote, local })
    }

    pub(super) fn lens(&self) -> (u32, u32) {
        (self.remote.len, self.local.len)
    }
}
