//! A trie that finds the prefixes containing an address.
//!
//! Each prefix is stored below the next wider one. A lookup visits only the prefixes that contain
//! the address and the branch points between them, however many other networks there are. Nodes are
//! immutable: an update copies the path that leads to it, so a reader sees either the old tree or
//! the new one.

use std::{net::IpAddr, sync::Arc};

/// A tree or subtree.
pub(crate) type Tree = Option<Arc<TrieNode>>;

/// A prefix or a branch point.
#[derive(Debug)]
pub(crate) struct TrieNode {
    at: PrefixBits,
    /// The other side's prefix lengths used with this prefix, sorted and reference-counted.
    others: Arc<[(u32, usize)]>,
    below: [Tree; 2],
}

/// The leading bits of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PrefixBits {
    bits: u128,
    len: u32,
}

impl PrefixBits {
    /// Takes the first `len` bits of an address. The remaining bits must be zero.
    pub(crate) fn new(address: IpAddr, len: u32) -> Self {
        let bits = bits(address);
        Self { bits, len }
    }

    /// Returns the longest common prefix.
    fn common(self, other: Self) -> Self {
        let same = (self.bits ^ other.bits).leading_zeros();
        let len = same.min(self.len).min(other.len);
        let mask = u128::MAX.checked_shl(128 - len).unwrap_or(0);
        Self {
            bits: self.bits & mask,
            len,
        }
    }

    /// Returns the child index for a longer prefix that starts with this one.
    fn side(self, bits: u128) -> usize {
        usize::from(bits << self.len >> 127 == 1)
    }
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => u128::from(u32::from(v4)) << 96,
        IpAddr::V6(v6) => u128::from(v6),
    }
}

/// Visits all prefixes containing an address, widest first, once for each length of the other side.
pub(crate) fn around(tree: &Tree, address: IpAddr, mut visit: impl FnMut(u32, u32)) {
    let address = bits(address);
    let mut next = tree.as_deref();
    while let Some(node) = next {
        let same = (node.at.bits ^ address).leading_zeros();
        if same < node.at.len {
            return;
        }
        for (other, _) in node.others.iter() {
            visit(node.at.len, *other);
        }
        // A full-length prefix has no children.
        next = match node.at.len {
            128 => None,
            _ => node.below[node.at.side(address)].as_deref(),
        };
    }
}

/// Returns the tree with a prefix and a length of the other side added.
pub(crate) fn with(tree: &Tree, at: PrefixBits, other: u32) -> Arc<TrieNode> {
    let leaf = || TrieNode {
        at,
        others: Arc::new([(other, 1)]),
        below: [None, None],
    };
    let Some(node) = tree else {
        return Arc::new(leaf());
    };
    let common = node.at.common(at);
    let mut new = if common == at && common == node.at {
        node.with_others(counted(&node.others, other))
    } else if common == node.at {
        let mut new = node.with_others(Arc::clone(&node.others));
        let side = common.side(at.bits);
        new.below[side] = Some(with(&node.below[side], at, other));
        return Arc::new(new);
    } else if common == at {
        leaf()
    } else {
        let mut parting = TrieNode {
            at: common,
            others: Arc::new([]),
            below: [None, None],
        };
        parting.below[common.side(at.bits)] = Some(Arc::new(leaf()));
        parting
    };
    if common != node.at {
        new.below[common.side(node.at.bits)] = Some(Arc::clone(node));
    }
    Arc::new(new)
}

/// Returns the tree with one such entry removed. A missing entry is ignored.
pub(crate) fn without(tree: &Tree, at: PrefixBits, other: u32) -> Tree {
    let node = tree.as_ref()?;
    let new = if node.at == at {
        node.with_others(discounted(&node.others, other))
    } else if node.at.common(at) == node.at {
        let side = node.at.side(at.bits);
        let mut new = node.with_others(Arc::clone(&node.others));
        new.below[side] = without(&node.below[side], at, other);
        new
    } else {
        return Some(Arc::clone(node));
    };
    // Drop a node that has no entries and is no longer a branch point.
    match (&new.others[..], &new.below) {
        ([], [None, one] | [one, None]) => one.clone(),
        _ => Some(Arc::new(new)),
    }
}

impl TrieNode {
    fn with_others(&self, others: Arc<[(u32, usize)]>) -> Self {
        Self {
            at: self.at,
            others,
            below: self.below.clone(),
        }
    }
}

fn counted(others: &[(u32, usize)], other: u32) -> Arc<[(u32, usize)]> {
    let mut all = others.to_vec();
    match all.binary_search_by_key(&other, |(len, _)| *len) {
        Ok(at) => all[at].1 += 1,
        Err(at) => all.insert(at, (other, 1)),
    }
    all.into()
}

fn discounted(others: &[(u32, usize)], other: u32) -> Arc<[(u32, usize)]> {
    let less = |&(len, count): &(u32, usize)| {
        let left = count - usize::from(len == other);
        (left > 0).then_some((len, left))
    };
    others.iter().filter_map(less).collect()
}

#[cfg(test)]
mod tests;
