//! The fast path: packets pass between interfaces and workers by AF_XDP, without the IP stack.
//!
//! An XDP [`program`] on each configured interface picks the packets, and a [`port`] has the
//! interface's sockets. The IP stack's work is then done here ([`header`], [`hops`], [`forward`]),
//! and some of it is skipped: the host's firewall does not see these packets. The feature is
//! therefore opt-in.
//!
//! The ordinary path stays open, and carries every packet that is not simple. It carries all
//! packets while an interface is missing or the kernel refuses the fast path ([`watch`]).

mod assembler;
mod forward;
mod header;
mod hops;
mod port;
mod program;
mod watch;

pub(crate) use forward::Forwarder;
pub(crate) use header::{ETHERNET, OuterHeader, forwarded};
pub(crate) use hops::NextHopCache;
pub(crate) use port::Port;
pub(crate) use program::Side;
pub(crate) use watch::FastPathWatch;

use crate::{
    FastPathObstacles, FastPathStatus, PlaneConfig, counters::Counter, userspace::path::PeerPath,
};
use arc_swap::{ArcSwap, Guard};
use evergate_host::{
    guard::GuardRules,
    hop::Hop,
    protection::ProtectedPrefix,
    routes::{PrefixPolicy, prefix_policies},
    rule_set::{RuleChange, RuleSet},
};
use evergate_model::prefix::PrefixMap;
use evergate_sync::Mutex;
use hops::NextHops;
use ipnet::IpNet;
use nix::sys::{
    epoll::{Epoll, EpollCreateFlags},
    eventfd::{EfdFlags, EventFd},
};
use program::{Classifier, Destinations};
use std::{
    io,
    net::IpAddr,
    os::fd::AsFd,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// The XDP programs of the fast path, or the reason why the kernel refused them.
///
/// Loading needs `CAP_BPF`, and using the programs does not (since Linux 5.19). A process therefore
/// loads them before it gives up its privileges. The programs serve one plane.
#[derive(Debug)]
pub struct FastPathPrograms(Result<(Destinations, Vec<Classifier>), String>);

impl FastPathPrograms {
    /// Loads the programs for up to this many interfaces. For none, the kernel is not asked.
    pub fn load(interfaces: usize) -> Self {
        if interfaces == 0 {
            return Self(Err("no XDP program was loaded".to_owned()));
        }
        let loaded = Destinations::new().and_then(|destinations| {
            let each = (0..interfaces).map(|_| Classifier::load(&destinations));
            let classifiers = each.collect::<io::Result<Vec<_>>>()?;
            Ok((destinations, classifiers))
        });
        Self(loaded.map_err(|error| {
            format!("cannot load the XDP program, which needs CAP_BPF and Linux 5.19: {error}")
        }))
    }
}

/// The state of the fast path that all threads share.
pub(crate) struct FastPath {
    interfaces: Vec<Arc<Interface>>,
    /// The interfaces to which the program is attached.
    ports: ArcSwap<Vec<Port>>,
    /// For each worker, the sockets that it reads, by [`Side`].
    polls: Vec<[Epoll; 2]>,
    hops: NextHops,
    rules: Mutex<Rules>,
    /// Incremented whenever the rules change.
    rules_round: AtomicU64,
    /// Tells the watch that the rules have changed.
    wake: EventFd,
}

/// A configured interface, whether or not it exists.
struct Interface {
    name: String,
    /// Its position among the interfaces.
    number: usize,
    /// Whether it is configured for each [`Side`].
    sides: [bool; 2],
    /// Packets by [`Side`].
    received: [Counter; 2],
    sent: [Counter; 2],
    failure: Mutex<Option<String>>,
}

/// What the fast path must know of the firewall rules that it bypasses.
#[derive(Default)]
struct Rules {
    /// The prefixes of the leak filter.
    protected: PrefixMap<PrefixPolicy>,
    /// Its rules on five fields.
    selective: RuleSet,
    /// The destinations for which the guard has rules.
    guarded: Vec<IpNet>,
    obstacles: FastPathObstacles,
}

impl FastPath {
    /// Prepares the fast path in the network namespace of the calling thread, if it is configured.
    /// [`FastPathWatch`] attaches it to the interfaces.
    pub(crate) fn open(config: &PlaneConfig, workers: usize) -> io::Result<Option<Self>> {
        let outer = &config.fast_path;
        let inner = &config.fast_path_inner;
        let mut interfaces: Vec<Arc<Interface>> = Vec::new();
        for name in outer.iter().chain(inner) {
            if interfaces.iter().all(|other| other.name != *name) {
                interfaces.push(Arc::new(Interface {
                    name: name.clone(),
                    number: interfaces.len(),
                    sides: [outer.contains(name), inner.contains(name)],
                    received: Default::default(),
                    sent: Default::default(),
                    failure: Mutex::default(),
                }));
            }
        }
        if interfaces.is_empty() {
            return Ok(None);
        }
        let poll = || Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC);
        let mut polls = Vec::new();
        for _ in 0..workers {
            polls.push([poll()?, poll()?]);
        }
        Ok(Some(Self {
            interfaces,
            ports: ArcSwap::default(),
            polls,
            hops: NextHops::open(config.protection.mark)?,
            rules: Mutex::default(),
            rules_round: AtomicU64::new(0),
            wake: EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?,
        }))
    }

    /// The interfaces that are on the fast path now.
    pub(crate) fn ports(&self) -> Guard<Arc<Vec<Port>>> {
        self.ports.load()
    }

    /// A descriptor that is readable while frames of this side wait for a worker.
    pub(crate) fn poll_of(&self, worker: usize, side: Side) -> &dyn AsFd {
        &self.polls[worker][side as usize].0
    }

    /// Returns the next hop to a peer, if there is a simple one. `now` is in milliseconds since the
    /// plane started.
    pub(crate) fn hop(&self, path: &PeerPath, now: u64) -> Option<Hop> {
        self.hops.to_peer(path, now)
    }

    /// Whether all path MTUs may be queried again. If so, records `now` as the last time.
    pub(crate) fn may_refresh(&self, now: u64) -> bool {
        self.hops.may_refresh(now)
    }

    /// Follows [`DataPlane::protect`](crate::DataPlane::protect).
    pub(crate) fn protect(&self, prefixes: &[ProtectedPrefix]) {
        self.change(|rules| rules.protected = prefix_policies(prefixes));
    }

    /// Follows [`DataPlane::protect_more`](crate::DataPlane::protect_more).
    pub(crate) fn protect_more(&self, prefixes: &[ProtectedPrefix]) {
        self.change(|rules| {
            for (prefix, policy) in prefix_policies(prefixes).iter() {
                rules.protected.insert(prefix, *policy);
            }
        });
    }

    /// Follows [`DataPlane::unprotect`](crate::DataPlane::unprotect).
    pub(crate) fn unprotect(&self, prefixes: &[IpNet]) {
        self.change(|rules| {
            for prefix in prefixes {
                rules.protected.remove(*prefix);
            }
        });
    }

    /// Follows [`DataPlane::change_rules`](crate::DataPlane::change_rules).
    pub(crate) fn change_rules(&self, change: &RuleChange) {
        self.change(|rules| rules.selective.apply(change));
    }

    /// Follows [`DataPlane::guard`](crate::DataPlane::guard).
    pub(crate) fn guard(&self, guard: &GuardRules) {
        let guarded = guard.destinations();
        if self.rules.lock().guarded != guarded {
            self.change(|rules| rules.guarded = guarded);
        }
    }

    /// See [`DataPlane::restrict_fast_path`](crate::DataPlane::restrict_fast_path).
    pub(crate) fn restrict(&self, obstacles: FastPathObstacles) {
        if self.rules.lock().obstacles != obstacles {
            self.change(|rules| rules.obstacles = obstacles);
        }
    }

    /// See [`DataPlane::fast_path`](crate::DataPlane::fast_path).
    pub(crate) fn status(&self) -> Vec<FastPathStatus> {
        let status = |interface: &Arc<Interface>| {
            let packets = |side: Side| {
                [&interface.received, &interface.sent].map(|all| all[side as usize].get())
            };
            FastPathStatus {
                interface: interface.name.clone(),
                failure: interface.failure.lock().clone(),
                outer: packets(Side::Outer),
                inner: packets(Side::Inner),
            }
        };
        self.interfaces.iter().map(status).collect()
    }

    fn change(&self, change: impl FnOnce(&mut Rules)) {
        change(&mut self.rules.lock());
        self.rules_round.fetch_add(1, Ordering::Release);
        // Writing fails only if the counter is full, and the watch is then awake anyway.
        let _ = self.wake.write(1);
    }
}

impl Rules {
    /// Whether the leak filter or the guard must see a decrypted packet to this address.
    fn screens(&self, destination: IpAddr) -> bool {
        let narrowest = self.protected.around(destination.into()).next();
        matches!(narrowest, Some((_, PrefixPolicy::Protect(_))))
            || self
                .selective
                .overlapping(destination.into())
                .next()
                .is_some()
            || self.guarded.iter().any(|net| net.contains(&destination))
    }
}
