//! Tracks the IKE_SA_INIT requests that already have an IKE SA.

use evergate_limiter::RateLimit;
use evergate_model::SaId;
use evergate_sync::{Mutex, MutexGuard};
use std::{
    collections::{HashMap, hash_map::Entry},
    hash::{BuildHasher, RandomState},
    net::SocketAddr,
    sync::Arc,
    time::Instant,
};

evergate_catalog::limits! {
    /// Responses per second to a retransmitted IKE_SA_INIT. A real peer retransmits once or twice;
    /// the source may be spoofed, and the response is larger than the request.
    const RETRANSMITS_PER_SECOND: u32 = 3;
}

/// Source address and initiator SPI of an IKE_SA_INIT request.
pub(crate) type InitKey = (SocketAddr, u64);

/// IKE_SA_INIT requests whose IKE SA exists or is being created, so that a retransmission gets the
/// same response and creates no second SA (RFC 7296 §2.1).
#[derive(Debug, Default)]
pub(crate) struct InitTable {
    by_digest: Mutex<HashMap<Digest, InitEntry>>,
    hasher: RandomState,
}

/// A keyed hash of an [`InitKey`], which takes a fifth of its memory. Nobody can aim at a
/// collision. Beside a million SAs, one request in 2^44 collides by chance, and is taken for a
/// retransmission.
type Digest = u64;

#[derive(Debug)]
struct InitEntry {
    sa: SaId,
    /// Rate limit for retransmissions.
    repetitions: Option<Box<RateLimit>>,
}

/// Binds an IKE_SA_INIT request to its IKE SA until dropped.
#[derive(Debug)]
pub(crate) struct InitClaim {
    inits: Arc<InitTable>,
    digest: Digest,
}

impl InitTable {
    fn known(&self) -> MutexGuard<'_, HashMap<Digest, InitEntry>> {
        self.by_digest.lock()
    }

    /// Returns the SA of a request, if any, and whether the response may be retransmitted.
    pub(crate) fn find(&self, key: InitKey, now: Instant) -> Option<(SaId, bool)> {
        let mut all = self.known();
        let known = all.get_mut(&self.hasher.hash_one(key))?;
        let limit = || Box::new(RateLimit::per_second(RETRANSMITS_PER_SECOND));
        let repetitions = known.repetitions.get_or_insert_with(limit);
        Some((known.sa, repetitions.pass(now).is_some()))
    }

    /// Registers the SA of a request, unless it already has one.
    pub(crate) fn claim(self: &Arc<Self>, key: InitKey, sa: SaId) -> Option<InitClaim> {
        let digest = self.hasher.hash_one(key);
        match self.known().entry(digest) {
            Entry::Occupied(_) => None,
            Entry::Vacant(place) => {
                place.insert(InitEntry {
                    sa,
                    repetitions: None,
                });
                Some(InitClaim {
                    inits: Arc::clone(self),
                    digest,
                })
            }
        }
    }
}

impl Drop for InitClaim {
    fn drop(&mut self) {
        self.inits.known().remove(&self.digest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_first_message_has_one_sa_for_as_long_as_that_is_there() {
        let inits = Arc::new(InitTable::default());
        let now = Instant::now();
        let key = ("192.0.2.1:500".parse().unwrap(), 7);
        assert_eq!(inits.find(key, now), None);
        let claim = inits.claim(key, SaId(1));
        assert!(claim.is_some() && inits.claim(key, SaId(2)).is_none());
        let again: Vec<_> = (0..5).filter_map(|_| inits.find(key, now)).collect();
        assert_eq!(
            again,
            [true, true, true, false, false].map(|may| (SaId(1), may))
        );
        drop(claim);
        assert_eq!(inits.find(key, now), None);
    }
}
