//! Plain ESP over packet sockets, on the configured interfaces.
//!
//! A raw socket passes each packet through the whole IP stack: rules, routes, netfilter and
//! neighbour lookup. In both directions that costs more than all other processing of the packet. A
//! packet socket exchanges packets directly with the interface. The stack's work must then be done
//! here ([`header`], [`hop`](evergate_host::hop)), and some of it is skipped: IP firewall rules do
//! not see these packets. The feature is therefore opt-in.
//!
//! Routing remains the kernel's job: we query the route and neighbour of each path, and it reports
//! changes ([`watch`]). Without a simple answer (no neighbour yet, a route through another
//! interface, a fragmentable packet) the raw socket is used. The `egress` hook of the
//! [`DeadMan`](evergate_host::DeadMan) also sees packets sent from here.

mod bypass;
mod header;
mod watch;

use crate::{PlaneConfig, PlaneError, contract::refused, userspace::path::PeerPath};
use arc_swap::{ArcSwap, ArcSwapOption};
use bypass::Bypass;
use evergate_catalog::log;
use evergate_host::hop::{EthernetDevice, Hop, HopResolver};
use evergate_sync::{Mutex, MutexGuard};
pub(crate) use header::{OuterIpHeader, V4, V6, parse};
use std::{
    collections::HashSet,
    io,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
pub(crate) use watch::NextHopWatch;

evergate_catalog::limits! {
    /// Next-hop cache lifetime for packet sockets, in milliseconds. The kernel reports changes;
    /// this keeps its neighbour entries fresh.
    const LIFETIME: u64 = 5_000;
    /// Minimum interval between next-hop lookups, in milliseconds. Neighbours change all the time
    /// where there are many.
    const AT_MOST_EVERY: u64 = 100;
}

/// The interfaces that use packet sockets for plain ESP, and their next-hop state.
pub(crate) struct LinkDevices {
    devices: Vec<EthernetDevice>,
    /// Incremented whenever a next hop may have changed.
    round: AtomicU64,
    /// Our addresses.
    locals: ArcSwap<HashSet<IpAddr>>,
    resolver: Mutex<HopResolver>,
    /// Time of the last refresh of all paths, in milliseconds since the plane started.
    looked: AtomicU64,
    /// Kept alive as long as the packet sockets exist.
    _bypass: Bypass,
}

/// A path's cached next hop.
#[derive(Debug, Default)]
pub(crate) struct NextHopCache(ArcSwapOption<CachedHop>);

#[derive(Clone, Copy, Debug)]
struct CachedHop {
    hop: Option<Hop>,
    round: u64,
    /// Time of the lookup, in milliseconds since the plane started.
    asked: u64,
}

impl LinkDevices {
    /// Looks the interfaces up, in the network namespace of the calling thread. `None` if there are
    /// none to look up.
    pub(crate) fn open(config: &PlaneConfig) -> Result<Option<Self>, PlaneError> {
        if config.link_devices.is_empty() {
            return Ok(None);
        }
        let mut resolver = HopResolver::open(config.protection.mark)
            .map_err(|e| refused("open netlink socket", e))?;
        let mut devices = Vec::new();
        for name in &config.link_devices {
            let index = nix::net::if_::if_nametoindex(name.as_str()).map_err(io::Error::from);
            let what = format!("send and receive on interface {name}");
            let device = index.and_then(|index| resolver.ethernet(index));
            devices.push(device.map_err(|e| refused(&what, e))?);
        }
        let bypass = Bypass::make(&format!("{}-link", config.protection.tun_name), &devices);
        let bypass = bypass.map_err(|e| refused("divert plain ESP from the IP stack", e))?;
        let links = Self {
            devices,
            looked: AtomicU64::new(0),
            _bypass: bypass,
            round: AtomicU64::new(0),
            locals: ArcSwap::default(),
            resolver: Mutex::new(resolver),
        };
        links.changed();
        let names = &config.link_devices;
        log!(
            PacketSocketsUsed,
            interfaces = names.join(" "),
            "plain ESP uses packet sockets on these interfaces"
        );
        Ok(Some(links))
    }

    /// The interfaces.
    pub(crate) fn devices(&self) -> &[EthernetDevice] {
        &self.devices
    }

    /// Handles a change in the host's network.
    fn changed(&self) {
        match self.resolver().locals() {
            Ok(locals) => self.locals.store(Arc::new(locals)),
            Err(error) => {
                log!(LocalAddressesStale, %error, "cannot refresh the local addresses; keeping the old list")
            }
        }
        self.round.fetch_add(1, Ordering::Release);
    }

    /// Whether an address is one of this host's.
    pub(crate) fn is_local(&self, address: IpAddr) -> bool {
        self.locals.load().contains(&address)
    }

    /// Whether enough time has passed to refresh all paths again. If so, records `now` as the last
    /// refresh.
    pub(crate) fn may_refresh(&self, now: u64) -> bool {
        let before = self.looked.load(Ordering::Relaxed);
        let since = now.saturating_sub(before);
        since >= AT_MOST_EVERY
            && self
                .looked
                .compare_exchange(before, now, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
    }

    /// Returns a path's next hop if it is on one of these interfaces. `now` is in milliseconds
    /// since the plane started.
    pub(crate) fn hop(&self, path: &PeerPath, now: u64) -> Option<Hop> {
        let round = self.round.load(Ordering::Acquire);
        let known = path.next_hop.0.load();
        if let Some(known) = known.as_deref().filter(|k| k.is_valid(round, now)) {
            return known.hop;
        }
        let (from, to) = (path.outer.local.ip(), path.outer.remote.ip());
        let hop = self.resolver().hop(from, to).unwrap_or_else(|error| {
            tracing::debug!(%to, %error, "the next hop is not known");
            None
        });
        let hop = hop.filter(|hop| self.devices.iter().any(|d| d.index == hop.device));
        let asked = now;
        path.next_hop
            .0
            .store(Some(Arc::new(CachedHop { hop, round, asked })));
        hop
    }

    fn resolver(&self) -> MutexGuard<'_, HopResolver> {
        self.resolver.lock()
    }
}

impl NextHopCache {
    /// Discards a next hop that failed. It is looked up again after a while.
    pub(crate) fn forget(&self) {
        if let Some(known) = self.0.load().as_deref() {
            let known = CachedHop {
                hop: None,
                ..*known
            };
            self.0.store(Some(Arc::new(known)));
        }
    }
}

impl CachedHop {
    /// Whether the entry is still valid.
    fn is_valid(self, round: u64, now: u64) -> bool {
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
