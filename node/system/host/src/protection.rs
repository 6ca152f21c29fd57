//! Installs routes and inner addresses, tracks them, and restores those that other programs remove.

mod device;

pub use crate::protected_prefix::ProtectedPrefix;
pub use device::TunnelDevice;

use crate::{
    HostError, refused,
    routes::{self, Hints, InstalledRoutes, KernelRoute, PrefixPolicy, RouteTarget},
    rule_set::{RuleChange, RuleSet},
};
use evergate_model::{packet_rule::Action, prefix::PrefixMap};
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
    /// Prepares the host for the packets of a prefix that may travel in the clear. Returns the
    /// source for the host's own packets, within `local` if possible, and whether there is a sink.
    fn prepare_other_traffic(&mut self, prefix: IpNet, local: &[IpNet]) -> (Option<IpAddr>, bool);
    /// Updates the leak filter, which backs up the routes, for the changed prefixes or for
    /// all.
    fn filter_prefixes(
        &mut self,
        changed: Option<&[IpNet]>,
        all: (&PrefixMap<PrefixPolicy>, &RuleSet),
    );
    /// Updates the leak filter for a change of the rules.
    fn filter_rules(&mut self, change: &RuleChange);
    /// Recreates the leak filter if another program removed it, and returns whether that was the
    /// case.
    fn restore_leak_filter(
        &mut self,
        all: (&PrefixMap<PrefixPolicy>, &RuleSet),
    ) -> Result<bool, HostError>;
    /// Removes what earlier processes have left and this one has replaced.
    fn remove_predecessors(&mut self, needs_sink: bool) -> Result<(), HostError>;
}

/// The protection that we maintain in the kernel.
pub struct RouteProtection<K = TunnelDevice> {
    kernel: K,
    metric: u32,
    protected: PrefixMap<PrefixPolicy>,
    rules: RuleSet,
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

impl<K: RouteBackend> RouteProtection<K> {
    fn over(kernel: K, left: Vec<KernelRoute>, metric: u32) -> Self {
        Self {
            kernel,
            metric,
            protected: PrefixMap::default(),
            rules: RuleSet::default(),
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
        let is_first = !std::mem::replace(&mut self.set, true);
        self.filter(None);
        self.apply_all()?;
        if is_first {
            let needs_sink = self.rules.iter().next().is_some();
            self.kernel.remove_predecessors(needs_sink)?;
        }
        Ok(())
    }

    /// Changes the rules on five fields. The kernel gets none before the first [`Self::protect`].
    ///
    /// # Errors
    /// As [`Self::protect`].
    pub fn change_rules(&mut self, change: &RuleChange) -> Result<(), HostError> {
        self.rules.apply(change);
        self.kernel.filter_rules(change);
        let mut changed = change.added.iter().chain(&change.removed);
        let prefixes = changed.clone().map(|rule| rule.remote).collect();
        match self.set {
            true if changed.any(|rule| rule.action == Action::Pass) => self.apply_all(),
            true => self.apply(prefixes),
            false => Ok(()),
        }
    }

    fn filter(&mut self, changed: Option<&[IpNet]>) {
        let all = (&self.protected, &self.rules);
        self.kernel.filter_prefixes(changed, all);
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
        self.filter(Some(&changed));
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
        self.filter(Some(&changed));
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
        let mut concerned: BTreeSet<IpNet> = concerned
            .filter(|(_, policy)| **policy == PrefixPolicy::Protect(None))
            .map(|(prefix, _)| prefix)
            .collect();
        concerned.extend(affected.iter().flat_map(|net| self.rules.overlapping(*net)));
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
            prefixes.extend(self.rules.networks());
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
            let desired = self.desired(prefix);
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

    /// The routes that a prefix should have.
    fn desired(&mut self, prefix: IpNet) -> Vec<KernelRoute> {
        let whole = self.protected.get(prefix).copied();
        let of_rules = self
            .rules
            .has(prefix)
            .then_some(PrefixPolicy::Protect(None));
        let Some(policy) = whole.or(of_rules) else {
            return Vec::new();
        };
        let hints = match whole.is_some() || self.rules.wants_hint(prefix) {
            true => &self.hints,
            false => &Hints::default(),
        };
        let routes = routes::desired(prefix, policy, hints, self.metric);
        if policy == PrefixPolicy::Bypass || (whole.is_some() && !self.rules.passes_some_of(prefix))
        {
            return routes;
        }
        let local = Vec::from_iter(self.rules.sources_for(prefix));
        let (source, has_sink) = self.kernel.prepare_other_traffic(prefix, &local);
        routes::desired_with_other_traffic(routes, source, has_sink)
    }

    /// Adds a route. If the host does not currently have its source address, adds it without one.
    fn add(&mut self, route: KernelRoute) -> io::Result<KernelRoute> {
        let Err(error) = self.kernel.add_route(&route) else {
            return Ok(route);
        };
        let (source, target) = match route.target {
            RouteTarget::Tun(Some(source)) => (source, RouteTarget::Tun(None)),
            RouteTarget::Sink(Some(source)) => (source, RouteTarget::Sink(None)),
            _ => return Err(error),
        };
        tracing::debug!(prefix = %route.prefix, %source, %error, "adding the route without its source address");
        let plain = KernelRoute { target, ..route };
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
        let leak_filter = self
            .kernel
            .restore_leak_filter((&self.protected, &self.rules));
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
        RouteTarget::Sink(_) => "route into the sink for",
        RouteTarget::Blackhole => "blackhole for",
        RouteTarget::Bypass => "bypass for",
    };
    format!("{kind} {}", route.prefix)
}

#[cfg(test)]
mod tests;
