//! Caches of next hops. Routing remains the kernel's job: it is asked for the route and the
//! neighbour of each destination, and reports changes.

use crate::userspace::path::PeerPath;
use arc_swap::ArcSwapOption;
use evergate_host::hop::{Hop, HopChanges, HopResolver};
use evergate_sync::Mutex;
use std::{
    io,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
};

evergate_catalog::limits! {
    /// Next-hop cache lifetime on the fast path, in milliseconds. The kernel reports changes; this
    /// keeps its neighbour entries fresh.
    const LIFETIME: u64 = 5_000;
    /// Minimum interval between lookups of a next hop, in milliseconds. Routes change all the time
    /// where there are many.
    pub(super) const AT_MOST_EVERY: u64 = 100;
}

/// The source of next hops.
pub(super) struct NextHops {
    resolver: Mutex<HopResolver>,
    /// Incremented whenever a next hop may have changed.
    round: AtomicU64,
    /// The index of the tunnel device.
    tun: AtomicU32,
    /// Time of the last refresh of all path MTUs, in milliseconds since the plane started.
    refreshed: AtomicU64,
}

/// A path's cached next hop.
#[derive(Debug, Default)]
pub(crate) struct NextHopCache(ArcSwapOption<CachedHop>);

/// The result of a lookup.
#[derive(Clone, Copy, Debug)]
pub(super) struct CachedHop {
    pub(super) hop: Option<Hop>,
    round: u64,
    /// Time of the lookup, in milliseconds since the plane started.
    asked: u64,
}

impl NextHops {
    pub(super) fn open(mark: u32) -> io::Result<Self> {
        Ok(Self {
            resolver: Mutex::new(HopResolver::open(mark)?),
            round: AtomicU64::new(0),
            tun: AtomicU32::new(0),
            refreshed: AtomicU64::new(0),
        })
    }

    pub(super) fn round(&self) -> u64 {
        self.round.load(Ordering::Acquire)
    }

    pub(super) fn set_tun(&self, index: u32) {
        self.tun.store(index, Ordering::Relaxed);
    }

    /// Adds what a datagram of notifications says to `changes`.
    pub(super) fn hear(&self, datagram: &[u8], changes: &mut HopChanges) {
        self.resolver.lock().hear(datagram, changes);
    }

    /// Has all next hops looked up again when they are needed.
    pub(super) fn invalidate(&self) {
        self.round.fetch_add(1, Ordering::Release);
    }

    pub(super) fn may_refresh(&self, now: u64) -> bool {
        let is_due = |before: u64| (now.saturating_sub(before) >= AT_MOST_EVERY).then_some(now);
        let relaxed = Ordering::Relaxed;
        self.refreshed.try_update(relaxed, relaxed, is_due).is_ok()
    }

    /// Returns the next hop of a path's outer packets.
    pub(super) fn to_peer(&self, path: &PeerPath, now: u64) -> Option<Hop> {
        let known = path.next_hop.0.load();
        if let Some(known) = known.as_deref().filter(|k| k.is_valid(self.round(), now)) {
            return known.hop;
        }
        let from = path.outer.local.ip();
        let to = path.outer.remote.ip();
        let found = self.ask(to, now, |resolver| resolver.hop(from, to));
        path.next_hop.0.store(Some(Arc::new(found)));
        found.hop
    }

    /// Looks up the next hop of a packet that has come out of a tunnel.
    pub(super) fn behind_tunnel(&self, (from, to): (IpAddr, IpAddr), now: u64) -> CachedHop {
        let tun = self.tun.load(Ordering::Relaxed);
        self.ask(to, now, |resolver| resolver.forwarding_hop(tun, from, to))
    }

    fn ask(
        &self,
        to: IpAddr,
        now: u64,
        ask: impl FnOnce(&mut HopResolver) -> io::Result<Option<Hop>>,
    ) -> CachedHop {
        let round = self.round();
        let hop = ask(&mut self.resolver.lock()).unwrap_or_else(|error| {
            tracing::debug!(%to, %error, "the next hop is not known");
            None
        });
        CachedHop {
            hop,
            round,
            asked: now,
        }
    }
}

impl CachedHop {
    /// Whether the entry is still valid.
    pub(super) fn is_valid(self, round: u64, now: u64) -> bool {
        let age = now.saturating_sub(self.asked);
        age < AT_MOST_EVERY || self.round == round && age < LIFETIME
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_way_is_asked_for_again_when_something_changes_and_now_and_then_but_not_all_the_time() {
        let known = CachedHop {
            hop: None,
            round: 7,
            asked: 10_000,
        };
        assert!(known.is_valid(7, 10_000 + LIFETIME - 1));
        assert!(!known.is_valid(7, 10_000 + LIFETIME));
        assert!(known.is_valid(8, 10_000 + AT_MOST_EVERY - 1));
        assert!(!known.is_valid(8, 10_000 + AT_MOST_EVERY));
    }
}
