//! Installs routes and inner addresses, tracks them, and restores those that other programs remove.

pub use crate::protected_prefix::ProtectedPrefix;

use crate::{
    HostError, ProtectionConfig,
    leak_filter::LeakFilter,
    local,
    netlink::Netlink,
    refused,
    routes::{self, Hints, InstalledRoutes, KernelRoute, PrefixPolicy, RouteTarget},
};
use evergate_catalog::log;
use evergate_model::prefix::PrefixMap;
use ipnet::IpNet;
use std::{collections::BTreeSet, io, net::IpAddr, ops::RangeInclusive};

/// Priority of the main table's rule. If ours comes after it, the host's own routes take
/// precedence.
pub const MAIN_TABLE: u32 = 32_766;
/// The metric of routes into the device.
const METRIC: u32 = 100;

/// The result of restoring kernel state that other programs removed.
#[derive(Debug, Default)]
pub struct Restored {
    /// Descriptions of the restored items.
    pub back: Vec<String>,
    /// Errors for items that could not be restored.
    pub failed: Vec<HostError>,
    /// The tunnel device is gone, so the tunnels carry nothing.
    pub deviceless: bool,
}

impl Restored {
    /// Returns the sum of both.
    #[must_use]
    pub fn and(mut self, more: Self) -> Self {
        self.back.extend(more.back);
        self.failed.extend(more.failed);
        self.deviceless |= more.deviceless;
        self
    }

    /// Records the result for one item; `Ok(true)` means that it was missing.
    pub(crate) fn note(&mut self, done: Result<bool, HostError>, what: &str) {
        match done {
            Ok(true) => self.back.push(what.to_owned()),
            Ok(false) => {}
            Err(e) => self.failed.push(e),
        }
    }
}

/// The kernel operations on routes and addresses.
pub trait RouteBackend {
    /// Adds a route, replacing one with the same prefix and metric.
    fn add_route(&mut self, route: &KernelRoute) -> io::Result<()>;
    /// Removes a route; a missing route is not an error.
    fn remove_route(&mut self, route: &KernelRoute) -> io::Result<()>;
    /// Adds an address and returns whether it was new.
    fn add_address(&mut self, address: IpAddr) -> Result<bool, HostError>;
    /// Removes an address, if present.
    fn remove_address(&mut self, address: IpAddr) -> Result<(), HostError>;
    /// Lists our installed routes.
    fn routes(&mut self) -> Result<Vec<KernelRoute>, HostError>;
    /// Adds the missing rules and returns their number.
    fn add_missing_rules(&mut self) -> Result<usize, HostError>;
    /// Brings the device up and returns whether it was down.
    fn raise_device(&mut self) -> Result<bool, HostError>;
    /// Updates the leak filter, which backs up the routes, for the changed prefixes or for
    /// all.
    fn leak_filter(&mut self, changed: Option<&[IpNet]>, all: &PrefixMap<PrefixPolicy>);
    /// Recreates the leak filter if another program removed it, and returns whether that was the
    /// case.
    fn restore_leak_filter(&mut self, all: &PrefixMap<PrefixPolicy>) -> Result<bool, HostError> {
        let _ = all;
        Ok(false)
    }
}

/// The real kernel backend, bound to the tunnel device.
pub struct TunnelDevice {
    /// The netlink socket.
    pub netlink: Netlink,
    /// The device's index.
    pub index: u32,
    /// `None` if the leak filter is disabled or unavailable.
    leak_filter: Option<LeakFilter>,
    /// The reason why a wanted leak filter is unavailable.
    lacks_leak_filter: Option<String>,
}

impl RouteBackend for TunnelDevice {
    fn add_route(&mut self, route: &KernelRoute) -> io::Result<()> {
        self.netlink.add_route(route, self.index)
    }

    fn remove_route(&mut self, route: &KernelRoute) -> io::Result<()> {
        self.netlink.remove_route(route, self.index)
    }

    fn add_address(&mut self, address: IpAddr) -> Result<bool, HostError> {
        let added = self.netlink.add_address(address, self.index);
        if matches!(added, Ok(true)) {
            local::changed();
        }
        added
    }

    fn remove_address(&mut self, address: IpAddr) -> Result<(), HostError> {
        let removed = self.netlink.remove_address(address, self.index);
        local::changed();
        removed
    }

    fn routes(&mut self) -> Result<Vec<KernelRoute>, HostError> {
        self.netlink.own_routes()
    }

    fn add_missing_rules(&mut self) -> Result<usize, HostError> {
        self.netlink.add_missing_rules()
    }

    fn raise_device(&mut self) -> Result<bool, HostError> {
        self.netlink.raise(self.index)
    }

    fn leak_filter(&mut self, changed: Option<&[IpNet]>, all: &PrefixMap<PrefixPolicy>) {
        let Some(leak_filter) = &mut self.leak_filter else {
            return;
        };
        let set = match changed {
            Some(changed) => leak_filter.change(changed, all),
            None => leak_filter.set(all),
        };
        if let Err(error) = set {
            log!(LeakFilterFailed, %error, "nf_tables refused the rules: only routes prevent cleartext leaks");
        }
    }

    fn restore_leak_filter(&mut self, all: &PrefixMap<PrefixPolicy>) -> Result<bool, HostError> {
        let gone = self
            .leak_filter
            .as_mut()
            .and_then(|leak_filter| leak_filter.is_gone().then_some(leak_filter));
        let Some(leak_filter) = gone else {
            return Ok(false);
        };
        let made = leak_filter.restore(all).map(|()| true);
        made.map_err(|e| refused("restore the rules for protected packets", e))
    }
}

/// The protection that we maintain in the kernel.
pub struct RouteProtection<K = TunnelDevice> {
    kernel: K,
    metric: u32,
    protected: PrefixMap<PrefixPolicy>,
    hints: Hints,
    installed: InstalledRoutes,
    /// The inner addresses that are ours.
    addresses: BTreeSet<IpAddr>,
    /// Whether protection has been set. Until then, an earlier process's routes stay.
    set: bool,
    /// Protection was removed permanently.
    open: bool,
    /// The kernel's routes may differ from `installed`, so the next change lists and applies them
    /// all again.
    incomplete: bool,
}

impl RouteProtection {
    /// Adopts the routes left by an earlier process.
    ///
    /// # Errors
    /// If the routes cannot be listed.
    pub fn new(
        mut netlink: Netlink,
        device: u32,
        config: &ProtectionConfig,
    ) -> Result<Self, HostError> {
        let routes = netlink.own_routes()?;
        // A rule after the main table's means that other routes should apply, so use no leak
        // filter.
        let leak_filter = (config.rule_priority < MAIN_TABLE).then(|| LeakFilter::make(config));
        let (leak_filter, error) = match leak_filter.transpose() {
            Ok(leak_filter) => (leak_filter, None),
            Err(error) => (None, Some(error)),
        };
        if let Some(error) = &error {
            log!(LeakFilterUnavailable, %error, "nf_tables is unavailable: only routes prevent cleartext leaks");
        }
        let kernel = TunnelDevice {
            netlink,
            index: device,
            leak_filter,
            lacks_leak_filter: error.map(|e| e.to_string()),
        };
        Ok(Self::over(kernel, routes, METRIC))
    }

    /// Returns the reason if protection unintentionally relies on routes alone.
    pub fn leak_filter_failure(&self) -> Option<String> {
        self.kernel.lacks_leak_filter.clone()
    }

    /// Whether a change of the routes or of the leak filter has failed, so that [`Self::restore`]
    /// is due.
    pub fn is_incomplete(&self) -> bool {
        let leak_filter = self.kernel.leak_filter.as_ref();
        self.incomplete || leak_filter.is_some_and(LeakFilter::is_incomplete)
    }

    /// Whether the leak filter is gone.
    pub fn is_leak_filter_gone(&mut self) -> bool {
        self.kernel
            .leak_filter
            .as_mut()
            .is_some_and(LeakFilter::is_gone)
    }

    /// Removes the leak filter and keeps the routes.
    fn remove_leak_filter(&mut self) {
        if let Some(mut leak_filter) = self.kernel.leak_filter.take()
            && let Err(error) = leak_filter.remove()
        {
            tracing::debug!(%error, "cannot remove the rules for protected packets");
        }
    }

    /// The device that prefixes are routed to.
    pub fn device(&mut self) -> &mut TunnelDevice {
        &mut self.kernel
    }

    /// The netlink port from which rules and routes are changed.
    pub fn port(&self) -> u32 {
        self.kernel.netlink.port()
    }

    /// Removes all protection: first the routes, then the rules that lead to them.
    ///
    /// # Errors
    /// If the kernel rejects a change.
    pub fn unprotect_all(&mut self) -> Result<(), HostError> {
        self.open = true;
        self.protect(&[])?;
        self.remove_leak_filter();
        self.kernel.netlink.remove_rules()
    }
}

impl<K: RouteBackend> RouteProtection<K> {
    fn over(kernel: K, left: Vec<KernelRoute>, metric: u32) -> Self {
        Self {
            kernel,
            metric,
            protected: PrefixMap::default(),
            hints: Hints::default(),
            installed: by_place(left),
            addresses: BTreeSet::new(),
            set: false,
            open: false,
            incomplete: false,
        }
    }

    /// Protects these prefixes, and no others.
    ///
    /// # Errors
    /// If the kernel rejects a change. The accepted changes remain.
    pub fn protect(&mut self, prefixes: &[ProtectedPrefix]) -> Result<(), HostError> {
        self.protected = routes::prefix_policies(prefixes);
        self.set = true;
        self.kernel.leak_filter(None, &self.protected);
        self.apply_all()
    }

    /// Adds these prefixes or replaces their policy.
    ///
    /// # Errors
    /// As [`Self::protect`].
    pub fn protect_more(&mut self, prefixes: &[ProtectedPrefix]) -> Result<(), HostError> {
        let policy = routes::prefix_policies(prefixes);
        for (prefix, policy) in policy.iter() {
            self.protected.insert(prefix, *policy);
        }
        let changed: Vec<IpNet> = policy.iter().map(|(prefix, _)| prefix).collect();
        self.kernel.leak_filter(Some(&changed), &self.protected);
        self.apply(changed.into_iter().collect())
    }

    /// Removes these prefixes.
    ///
    /// # Errors
    /// As [`Self::protect`]; the prefixes then stay protected.
    pub fn unprotect(&mut self, prefixes: &[IpNet]) -> Result<(), HostError> {
        for prefix in prefixes {
            self.protected.remove(*prefix);
        }
        let changed: Vec<IpNet> = prefixes.iter().map(IpNet::trunc).collect();
        self.kernel.leak_filter(Some(&changed), &self.protected);
        self.apply(changed.into_iter().collect())
    }

    /// Adds a tunnel's preferred source for the host's own packets to its remote side.
    ///
    /// # Errors
    /// As [`Self::protect`].
    pub fn add_hint(
        &mut self,
        remote: &[RangeInclusive<IpAddr>],
        source: IpAddr,
    ) -> Result<(), HostError> {
        let affected = self.hints.add(remote, source);
        self.follow(&affected)
    }

    /// Removes a source hint.
    ///
    /// # Errors
    /// As [`Self::protect`].
    pub fn remove_hint(
        &mut self,
        remote: &[RangeInclusive<IpAddr>],
        source: IpAddr,
    ) -> Result<(), HostError> {
        let affected = self.hints.remove(remote, source);
        self.follow(&affected)
    }

    /// Updates the routes affected by changed hints.
    fn follow(&mut self, affected: &[IpNet]) -> Result<(), HostError> {
        let concerned = affected.iter().flat_map(|prefix| {
            let around = self.protected.around(*prefix);
            around.chain(self.protected.within(*prefix))
        });
        let concerned = concerned
            .filter(|(_, policy)| **policy == PrefixPolicy::Protect(None))
            .map(|(prefix, _)| prefix)
            .collect();
        self.apply(concerned)
    }

    /// Brings all routes in line with policy and hints.
    fn apply_all(&mut self) -> Result<(), HostError> {
        if self.incomplete {
            self.installed = by_place(self.kernel.routes()?);
            self.incomplete = false;
        }
        let mut prefixes: BTreeSet<IpNet> = self.protected.iter().map(|(p, _)| p).collect();
        if self.set {
            prefixes.extend(self.installed.keys().map(|(prefix, _)| *prefix));
        }
        self.apply_to(&prefixes)
    }

    /// Brings the routes of these prefixes in line with policy and hints, or all routes if an
    /// earlier change failed.
    fn apply(&mut self, prefixes: BTreeSet<IpNet>) -> Result<(), HostError> {
        if self.incomplete {
            return self.apply_all();
        }
        self.apply_to(&prefixes)
    }

    /// Adds new routes before removing old ones, so that protection has no gap.
    fn apply_to(&mut self, prefixes: &BTreeSet<IpNet>) -> Result<(), HostError> {
        let mut result = Ok(());
        let mut stale = Vec::new();
        for &prefix in prefixes {
            let policy = self.protected.get(prefix);
            let desired = policy.map_or_else(Vec::new, |policy| {
                routes::desired(prefix, *policy, &self.hints, self.metric)
            });
            for route in &desired {
                let key = (prefix, route.metric);
                if self.installed.get(&key) == Some(&route.target) {
                    continue;
                }
                match self.add(*route) {
                    Ok(added) => {
                        self.installed.insert(key, added.target);
                    }
                    Err(e) => result = result.and(Err(refused(&describe(route), e))),
                }
            }
            let there = self.installed.range((prefix, 0)..=(prefix, u32::MAX));
            stale.extend(
                there
                    .filter(|((_, metric), _)| desired.iter().all(|d| d.metric != *metric))
                    .map(|(&(prefix, metric), &target)| KernelRoute {
                        prefix,
                        metric,
                        target,
                    }),
            );
        }
        for route in stale {
            match self.kernel.remove_route(&route) {
                Ok(()) => {
                    self.installed.remove(&(route.prefix, route.metric));
                }
                Err(e) => {
                    result = result.and(Err(refused(&format!("remove {}", describe(&route)), e)));
                }
            }
        }
        self.incomplete |= result.is_err();
        result
    }

    /// Adds a route. If the host does not currently have its source address, adds it without one.
    fn add(&mut self, route: KernelRoute) -> io::Result<KernelRoute> {
        let Err(error) = self.kernel.add_route(&route) else {
            return Ok(route);
        };
        let RouteTarget::Tun(Some(source)) = route.target else {
            return Err(error);
        };
        tracing::debug!(prefix = %route.prefix, %source, %error, "adding the route without its source address");
        let plain = KernelRoute {
            target: RouteTarget::Tun(None),
            ..route
        };
        self.kernel.add_route(&plain)?;
        Ok(plain)
    }

    /// Restores everything that other programs have removed.
    pub fn restore(&mut self) -> Restored {
        let mut restored = Restored::default();
        if self.open {
            return restored;
        }
        // Rules first, since nothing is protected without them. Then the prerequisites of routes.
        let rules = self.kernel.add_missing_rules();
        restored.note(
            rules.map(|n| n > 0),
            "the rule that leads to the protected routes",
        );
        let leak_filter = self.kernel.restore_leak_filter(&self.protected);
        restored.note(leak_filter, "the rules for protected packets in nf_tables");
        let device = self.kernel.raise_device();
        restored.deviceless = device.as_ref().is_err_and(is_absent);
        restored.note(device, "the state of the tunnel device");
        for address in self.addresses.clone() {
            let added = self.kernel.add_address(address);
            restored.note(added, &format!("the address {address}"));
        }
        let there = match self.kernel.routes() {
            Ok(routes) => by_place(routes),
            Err(e) => {
                restored.failed.push(e);
                return restored;
            }
        };
        let before = std::mem::replace(&mut self.installed, there);
        let is_lost = |(place, target): &(&(IpNet, u32), &RouteTarget)| {
            self.installed.get(*place) != Some(*target)
        };
        let lost = before.iter().filter(is_lost).count();
        if lost > 0 || self.installed.len() != before.len() || self.incomplete {
            let what = format!("{lost} of {} protected routes", before.len());
            let applied = self.apply_all();
            restored.note(applied.map(|()| lost > 0), &what);
        }
        restored
    }

    /// Assigns an address to the device, and updates routes that lacked it as their source.
    ///
    /// # Errors
    /// If the kernel rejects a change.
    pub fn assign(&mut self, address: IpAddr) -> Result<(), HostError> {
        self.kernel.add_address(address)?;
        self.addresses.insert(address);
        self.apply_all()
    }

    /// Releases an address. The kernel removes the routes with that source, and with the device's
    /// last IPv4 address all its IPv4 routes, so they are added again.
    ///
    /// # Errors
    /// If the kernel rejects a change.
    pub fn release(&mut self, address: IpAddr) -> Result<(), HostError> {
        self.addresses.remove(&address);
        self.kernel.remove_address(address)?;
        self.incomplete = true;
        self.apply_all()
    }
}

/// Whether there is no such device.
fn is_absent(error: &HostError) -> bool {
    error.source.raw_os_error() == Some(libc::ENODEV)
}

fn by_place(routes: Vec<KernelRoute>) -> InstalledRoutes {
    let placed = routes.into_iter().map(|r| ((r.prefix, r.metric), r.target));
    placed.collect()
}

fn describe(route: &KernelRoute) -> String {
    let kind = match route.target {
        RouteTarget::Tun(_) => "route into the tunnel for",
        RouteTarget::Blackhole => "blackhole for",
        RouteTarget::Bypass => "bypass for",
    };
    format!("{kind} {}", route.prefix)
}

#[cfg(test)]
mod tests;
