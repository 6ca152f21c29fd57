//! Bounds the closed SAs of one identity. A closed SA stays for minutes to answer retransmissions,
//! so a peer that logs in and out in a loop would otherwise fill the table of SAs for all peers.

use evergate_ike::identity::Identity;
use evergate_model::SaId;
use std::{
    collections::{HashMap, VecDeque, hash_map::Entry},
    hash::{BuildHasher, RandomState},
};

evergate_catalog::limits! {
    /// Closed IKE SAs of one identity that each worker remembers. Thousands of peers may share an
    /// identity; if an SA is forgotten early, its peer merely gets no answer to a retransmitted
    /// Delete.
    pub(super) const MAX_TOMBSTONES: usize = 128;
}

/// The tombstones of a worker's closed, authenticated SAs.
#[derive(Default)]
pub(super) struct Tombstones {
    digests: RandomState,
    /// By a digest of the identity, oldest first.
    by_peer: HashMap<u64, VecDeque<SaId>>,
    peers: HashMap<SaId, u64>,
}

impl Tombstones {
    /// Records a new tombstone, and returns the tombstone that is evicted to make room.
    pub(super) fn add(&mut self, peer: &Identity, sa: SaId) -> Option<SaId> {
        let peer = self.digests.hash_one(peer);
        self.peers.insert(sa, peer);
        let own = self.by_peer.entry(peer).or_default();
        own.push_back(sa);
        own.front().copied().filter(|_| own.len() > MAX_TOMBSTONES)
    }

    /// Notes that an SA is forgotten.
    pub(super) fn remove(&mut self, sa: SaId) {
        if let Some(peer) = self.peers.remove(&sa)
            && let Entry::Occupied(mut own) = self.by_peer.entry(peer)
        {
            own.get_mut().retain(|other| *other != sa);
            if own.get().is_empty() {
                own.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_displaces_only_its_own_oldest_and_nothing_is_left_behind() {
        let [looping, other] = ["a", "b"].map(|name| Identity::Fqdn(name.into()));
        let mut all = Tombstones::default();
        let full = MAX_TOMBSTONES as u64;
        assert_eq!(all.add(&other, SaId(0)), None);
        assert!((1..=full).all(|n| all.add(&looping, SaId(n)).is_none()));
        assert_eq!(all.add(&looping, SaId(full + 1)), Some(SaId(1)));
        (0..=full + 1).for_each(|n| all.remove(SaId(n)));
        assert!(all.by_peer.is_empty() && all.peers.is_empty());
    }
}
