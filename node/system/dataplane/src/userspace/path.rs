//! Paths to the peers and their MTUs (RFC 1191, RFC 8201).
//!
//! The kernel knows a path's MTU: the route's, or less if a router reported so. The kernel is
//! queried once per pair of local and peer address, for all Child SAs on that path. Each SA caches
//! the result for lock-free access.

use crate::{OuterEndpoints, PlaneEvent, userspace::fast_path::NextHopCache};
use arc_swap::ArcSwapOption;
use evergate_sync::{Mutex, MutexGuard};
use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

evergate_catalog::limits! {
    /// Path MTU cache lifetime, in seconds. RFC 8201 §4 asks for at least five minutes, and
    /// recommends ten.
    pub(crate) const PATH_MTU_LIFETIME: u64 = 600;
}
/// Minimum path MTUs (RFC 1122 §3.3.2, RFC 8200 §5).
pub(crate) const MIN_PATH_MTU_V4: u32 = 576;
const MIN_PATH_MTU_V6: u32 = 1280;
/// Maximum packet length.
const MAX_PATH_MTU: u32 = 65_535;
evergate_catalog::limits! {
    /// Cached path MTUs. One per possible Child SA; beyond that all are queried again.
    const MAX_PATHS: usize = 1 << 20;
}
/// Number of paths kept without pruning expired ones.
const FEW_PATHS: usize = 1024;

/// The path between a Child SA and its peer. Replaced when the SA moves.
#[derive(Debug)]
pub(crate) struct PeerPath {
    pub(crate) outer: OuterEndpoints,
    /// The cached MTU, see [`MtuEntry`].
    mtu: AtomicU64,
    /// Source of the last authentic packet received over UDP or TCP.
    seen: ArcSwapOption<SocketAddr>,
    /// When that source was last reported, in milliseconds since the plane started.
    reported_ms: AtomicU64,
    /// The next hop, where there is a fast path.
    pub(crate) next_hop: NextHopCache,
}

impl PeerPath {
    pub(crate) fn new(outer: OuterEndpoints) -> Arc<Self> {
        Arc::new(Self {
            outer,
            mtu: AtomicU64::new(0),
            seen: ArcSwapOption::empty(),
            reported_ms: AtomicU64::new(0),
            next_hop: NextHopCache::default(),
        })
    }

    /// Records the source of an authentic packet. Returns whether to report it: it differs from the
    /// peer's expected address, and is new or has not been reported lately.
    pub(crate) fn saw(&self, remote: SocketAddr, now_ms: u64) -> bool {
        let is_new = self.seen() != Some(remote)
            && self.seen.swap(Some(Arc::new(remote))).as_deref() != Some(&remote);
        let again_at =
            || self.reported_ms.load(Ordering::Relaxed) + PlaneEvent::PEER_MOVED_AGAIN_MS;
        let is_due = remote != self.outer.remote && (is_new || now_ms >= again_at());
        if is_due {
            self.reported_ms.store(now_ms, Ordering::Relaxed);
        }
        is_due
    }

    /// Returns the source of the last authentic packet.
    pub(crate) fn seen(&self) -> Option<SocketAddr> {
        self.seen.load().as_deref().copied()
    }

    /// Returns the last known MTU, even if it has expired.
    pub(crate) fn last_mtu(&self) -> Option<u32> {
        MtuEntry::read(self.mtu.load(Ordering::Relaxed)).map(|note| note.mtu)
    }

    fn ends(&self) -> (IpAddr, IpAddr) {
        (self.outer.local.ip(), self.outer.remote.ip())
    }
}

/// A cached path MTU, packed into one word for atomic access: 16 bits of MTU, 16 of round and 32 of
/// time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MtuEntry {
    mtu: u32,
    /// The [round](PathMtuCache::round) in which the MTU was learnt.
    round: u64,
    /// Expiry time, in seconds since the plane started.
    until: u64,
}

impl MtuEntry {
    fn word(self) -> u64 {
        let mtu = u64::from(self.mtu.min(MAX_PATH_MTU));
        mtu << 48 | (self.round & 0xffff) << 32 | self.until.min(u64::from(u32::MAX))
    }

    /// Unpacks an entry; `None` if none was ever stored.
    fn read(word: u64) -> Option<Self> {
        let mtu = u32::from((word >> 48) as u16);
        (mtu > 0).then_some(Self {
            mtu,
            round: word >> 32 & 0xffff,
            until: word & u64::from(u32::MAX),
        })
    }
}

/// The MTU cache for all paths.
#[derive(Debug, Default)]
pub(crate) struct PathMtuCache {
    known: Mutex<MtuTable>,
    /// Incremented when a path MTU turns out smaller than cached. This invalidates every Child SA's
    /// copy.
    round: AtomicU64,
}

#[derive(Debug, Default)]
struct MtuTable {
    mtus: HashMap<(IpAddr, IpAddr), MtuEntry>,
    /// The size at which expired entries are pruned.
    prune_at: usize,
}

impl PathMtuCache {
    /// Returns a path's MTU at `now_ms` since the plane started. `ask` queries the kernel; its
    /// result is raised to the minimum MTU.
    pub(crate) fn mtu(&self, path: &PeerPath, now_ms: u64, ask: impl FnOnce() -> u32) -> u32 {
        let noted = self.cached(path, now_ms);
        noted.unwrap_or_else(|| self.learn(path, now_ms / 1000, ask))
    }

    /// Returns the path's cached MTU, if still valid.
    pub(crate) fn cached(&self, path: &PeerPath, now_ms: u64) -> Option<u32> {
        let note = MtuEntry::read(path.mtu.load(Ordering::Relaxed))?;
        let round = self.round.load(Ordering::Relaxed) & 0xffff;
        (note.round == round && now_ms / 1000 < note.until).then_some(note.mtu)
    }

    /// Looks up the MTU, reusing the result of another Child SA on the same path if possible.
    fn learn(&self, path: &PeerPath, now: u64, ask: impl FnOnce() -> u32) -> u32 {
        let round = self.round.load(Ordering::Relaxed);
        let known = self.known().mtus.get(&path.ends()).copied();
        let mut note = known.filter(|known| now < known.until).unwrap_or_else(|| {
            let least = if path.outer.remote.is_ipv4() {
                MIN_PATH_MTU_V4
            } else {
                MIN_PATH_MTU_V6
            };
            let note = MtuEntry {
                mtu: ask().clamp(least, MAX_PATH_MTU),
                round,
                until: now + PATH_MTU_LIFETIME,
            };
            self.known().note(path.ends(), note, now);
            note
        });
        note.round = round;
        path.mtu.store(note.word(), Ordering::Relaxed);
        note.mtu
    }

    /// Invalidates a path's MTU for all its Child SAs, after a packet proved too big.
    pub(crate) fn forget(&self, path: &PeerPath) {
        self.known().mtus.remove(&path.ends());
        self.round.fetch_add(1, Ordering::Relaxed);
    }

    /// Invalidates all cached MTUs, because one of them may have shrunk.
    pub(crate) fn forget_all(&self) {
        self.known().mtus.clear();
        self.round.fetch_add(1, Ordering::Relaxed);
    }

    fn known(&self) -> MutexGuard<'_, MtuTable> {
        self.known.lock()
    }
}

impl MtuTable {
    fn note(&mut self, ends: (IpAddr, IpAddr), note: MtuEntry, now: u64) {
        if self.mtus.len() >= self.prune_at {
            self.mtus.retain(|_, note| now < note.until);
            if self.mtus.len() >= MAX_PATHS {
                self.mtus.clear();
            }
            self.prune_at = (self.mtus.len() * 2).clamp(FEW_PATHS, MAX_PATHS);
        }
        self.mtus.insert(ends, note);
    }
}

#[cfg(test)]
mod tests;
