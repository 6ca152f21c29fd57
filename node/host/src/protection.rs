//! Brings routes and inner addresses into the kernel, remembers what is there, and puts back what
//! others take away.

use crate::{
    HostError, ProtectionConfig, local,
    netlink::Netlink,
    prefix::PrefixMap,
    refused,
    routes::{self, Hints, Installed, Route, Said, Target},
    shield::Shield,
};
use ipnet::IpNet;
use std::{collections::BTreeSet, io, net::IpAddr, ops::RangeInclusive};

/// The priority of the rule for the main table: with ours behind it the host's own routes count
/// first.
pub const MAIN_TABLE: u32 = 32_766;
/// The metric of routes into the device.
const METRIC: u32 = 100;

/// A destination prefix, and what policy says of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Protected {
    /// The prefix.
    pub prefix: IpNet,
    /// Preferred source address of this host's own packets to it.
    pub source: Option<IpAddr>,
    /// The opposite: the prefix is *not* protected though a shorter one that contains it is. Needed
    /// for our own side's networks where the peer's side is everything (`0.0.0.0/0`), else packets
    /// to them would be led back into the tunnel.
    pub bypass: bool,
}

/// What others had taken away from the kernel.
#[derive(Debug, Default)]
pub struct Restored {
    /// What is there again, in words.
    pub back: Vec<String>,
    /// What is not.
    pub failed: Vec<HostError>,
    /// The device of the tunnels is no more: they carry nothing.
    pub deviceless: bool,
}

impl Restored {
    /// Notes what became of one thing: whether it had been missing.
    fn note(&mut self, done: Result<bool, HostError>, what: &str) {
        match done {
            Ok(true) => self.back.push(what.to_owned()),
            Ok(false) => {}
            Err(e) => self.failed.push(e),
        }
    }
}

/// The kernel's side: makes and removes routes and addresses.
pub trait Kernel {
    /// Makes a route, in place of another with the same prefix and metric.
    fn add_route(&mut self, route: &Route) -> io::Result<()>;
    /// Removes a route; one that is not there is no error.
    fn remove_route(&mut self, route: &Route) -> io::Result<()>;
    /// Takes an address. One that is there is no error; whether it was new.
    fn add_address(&mut self, address: IpAddr) -> Result<bool, HostError>;
    /// Gives an address up; one that is not there is no error.
    fn remove_address(&mut self, address: IpAddr) -> Result<(), HostError>;
    /// The routes of ours that are there.
    fn routes(&mut self) -> Result<Vec<Route>, HostError>;
    /// Makes the rules that are missing; how many there were.
    fn add_missing_rules(&mut self) -> Result<usize, HostError>;
    /// Brings the device up; whether it was down.
    fn raise_device(&mut self) -> Result<bool, HostError>;
    /// Sets the second line behind the routes: these prefixes have changed, or all.
    fn shield(&mut self, changed: Option<&[IpNet]>, all: &PrefixMap<Said>);
    /// Makes that line again if others have taken it away; whether they had.
    fn restore_shield(&mut self, all: &PrefixMap<Said>) -> Result<bool, HostError> {
        let _ = all;
        Ok(false)
    }
}

/// The kernel, with the device of the tunnels.
pub struct Device {
    /// Whom the kernel is asked by.
    pub netlink: Netlink,
    /// The number of the device.
    pub index: u32,
    /// `None` where there is none.
    shield: Option<Shield>,
    /// Why there is none, though there should be.
    lacks_shield: Option<String>,
}

impl Kernel for Device {
    fn add_route(&mut self, route: &Route) -> io::Result<()> {
        self.netlink.add_route(route, self.index)
    }

    fn remove_route(&mut self, route: &Route) -> io::Result<()> {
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

    fn routes(&mut self) -> Result<Vec<Route>, HostError> {
        self.netlink.own_routes()
    }

    fn add_missing_rules(&mut self) -> Result<usize, HostError> {
        self.netlink.add_missing_rules()
    }

    fn raise_device(&mut self) -> Result<bool, HostError> {
        self.netlink.raise(self.index)
    }

    fn shield(&mut self, changed: Option<&[IpNet]>, all: &PrefixMap<Said>) {
        let Some(shield) = &mut self.shield else {
            return;
        };
        let set = match changed {
            Some(changed) => shield.change(changed, all),
            None => shield.set(all),
        };
        if let Err(error) = set {
            tracing::warn!(%error, "only routes keep protected packets in: nf_tables does not take the rules");
        }
    }

    fn restore_shield(&mut self, all: &PrefixMap<Said>) -> Result<bool, HostError> {
        let gone = self
            .shield
            .as_mut()
            .and_then(|shield| shield.is_gone().then_some(shield));
        let Some(shield) = gone else {
            return Ok(false);
        };
        let made = shield.restore(all).map(|()| true);
        made.map_err(|e| refused("make the rules for protected packets again", e))
    }
}

/// What the kernel has for us.
pub struct Protection<K = Device> {
    kernel: K,
    metric: u32,
    protected: PrefixMap<Said>,
    hints: Hints,
    installed: Installed,
    /// The inner addresses that are ours.
    addresses: BTreeSet<IpAddr>,
    /// What a former process left stays until protection is first set.
    set: bool,
    /// Everything was taken away, for good.
    open: bool,
    /// Something failed: the next change tries everything again.
    incomplete: bool,
}

impl Protection {
    /// Takes over what a former process left.
    ///
    /// # Errors
    /// If the kernel does not tell which routes there are.
    pub fn new(
        mut netlink: Netlink,
        device: u32,
        config: &ProtectionConfig,
    ) -> Result<Self, HostError> {
        let routes = netlink.own_routes()?;
        // Whose rule is behind that of the main table wants others' routes to count.
        let shield = (config.rule_priority < MAIN_TABLE).then(|| Shield::make(config));
        let (shield, error) = match shield.transpose() {
            Ok(shield) => (shield, None),
            Err(error) => (None, Some(error)),
        };
        if let Some(error) = &error {
            tracing::info!(%error, "only routes keep protected packets in: there is no nf_tables");
        }
        let kernel = Device {
            netlink,
            index: device,
            shield,
            lacks_shield: error.map(|e| e.to_string()),
        };
        Ok(Self::over(kernel, routes, METRIC))
    }

    /// Packets from these networks do not leave to protected prefixes but by the device, whatever
    /// routes say.
    pub fn protect_from(&mut self, sources: &[IpNet]) {
        if let Some(shield) = &mut self.kernel.shield
            && let Err(error) = shield.set_sources(sources)
        {
            tracing::warn!(%error, "only routes keep protected packets in: nf_tables does not take our networks");
        }
    }

    /// Why only routes keep protected packets in, if that is so and not meant.
    pub fn unshielded(&self) -> Option<String> {
        self.kernel.lacks_shield.clone()
    }

    /// Whether the second line is gone. The kernel does not tell of that, so somebody has to look.
    pub fn is_bare(&mut self) -> bool {
        self.kernel.shield.as_mut().is_some_and(Shield::is_gone)
    }

    /// Takes the second line away; the routes stay.
    pub fn lower_shield(&mut self) {
        if let Some(mut shield) = self.kernel.shield.take()
            && let Err(error) = shield.remove()
        {
            tracing::debug!(%error, "rules for protected packets stay");
        }
    }

    /// The device that prefixes are routed to.
    pub fn device(&mut self) -> &mut Device {
        &mut self.kernel
    }

    /// The port from which it changes rules and routes.
    pub fn port(&self) -> u32 {
        self.kernel.netlink.port()
    }

    /// Protects nothing any more, and removes the rules that lead here: first the routes, so that
    /// nothing is left for them to find.
    ///
    /// # Errors
    /// What the kernel refuses.
    pub fn open_up(&mut self) -> Result<(), HostError> {
        self.open = true;
        self.protect(&[])?;
        self.kernel.netlink.remove_rules()
    }
}

impl<K: Kernel> Protection<K> {
    fn over(kernel: K, left: Vec<Route>, metric: u32) -> Self {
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
    /// What the kernel refuses. What it does not stays.
    pub fn protect(&mut self, prefixes: &[Protected]) -> Result<(), HostError> {
        self.protected = routes::said(prefixes);
        self.set = true;
        self.kernel.shield(None, &self.protected);
        self.apply_all()
    }

    /// Says something of these prefixes, in place of what was said of them before.
    ///
    /// # Errors
    /// As [`Self::protect`].
    pub fn protect_more(&mut self, prefixes: &[Protected]) -> Result<(), HostError> {
        let said = routes::said(prefixes);
        for (prefix, said) in said.iter() {
            self.protected.insert(prefix, *said);
        }
        let changed: Vec<IpNet> = said.iter().map(|(prefix, _)| prefix).collect();
        self.kernel.shield(Some(&changed), &self.protected);
        self.apply(changed.into_iter().collect())
    }

    /// Says nothing of these prefixes any more.
    ///
    /// # Errors
    /// As [`Self::protect`]; they stay protected then.
    pub fn unprotect(&mut self, prefixes: &[IpNet]) -> Result<(), HostError> {
        for prefix in prefixes {
            self.protected.remove(*prefix);
        }
        let changed: Vec<IpNet> = prefixes.iter().map(IpNet::trunc).collect();
        self.kernel.shield(Some(&changed), &self.protected);
        self.apply(changed.into_iter().collect())
    }

    /// A tunnel wants this source for the host's own packets to its other side.
    ///
    /// # Errors
    /// As [`Self::protect`].
    pub fn add_hint(
        &mut self,
        remote: &[RangeInclusive<IpAddr>],
        source: IpAddr,
    ) -> Result<(), HostError> {
        let news = self.hints.add(remote, source);
        self.follow(&news)
    }

    /// It wants it no more.
    ///
    /// # Errors
    /// As [`Self::protect`].
    pub fn remove_hint(
        &mut self,
        remote: &[RangeInclusive<IpAddr>],
        source: IpAddr,
    ) -> Result<(), HostError> {
        let news = self.hints.remove(remote, source);
        self.follow(&news)
    }

    /// Lets routes follow changed hints.
    fn follow(&mut self, news: &[IpNet]) -> Result<(), HostError> {
        let concerned = news.iter().flat_map(|prefix| {
            let around = self.protected.around(*prefix);
            around.chain(self.protected.within(*prefix))
        });
        let concerned = concerned
            .filter(|(_, said)| **said == Said::Protect(None))
            .map(|(prefix, _)| prefix)
            .collect();
        self.apply(concerned)
    }

    /// Brings all routes in line with policy and hints.
    fn apply_all(&mut self) -> Result<(), HostError> {
        self.incomplete = false;
        let mut prefixes: BTreeSet<IpNet> = self.protected.iter().map(|(p, _)| p).collect();
        if self.set {
            prefixes.extend(self.installed.keys().map(|(prefix, _)| *prefix));
        }
        self.apply_to(&prefixes)
    }

    /// Brings the routes of these prefixes in line with policy and hints, and all if something
    /// failed before.
    fn apply(&mut self, prefixes: BTreeSet<IpNet>) -> Result<(), HostError> {
        if self.incomplete {
            return self.apply_all();
        }
        self.apply_to(&prefixes)
    }

    /// New routes come before old ones go: there is no moment without protection.
    fn apply_to(&mut self, prefixes: &BTreeSet<IpNet>) -> Result<(), HostError> {
        let mut result = Ok(());
        let mut stale = Vec::new();
        for &prefix in prefixes {
            let said = self.protected.get(prefix);
            let desired = said.map_or_else(Vec::new, |said| {
                routes::desired(prefix, *said, &self.hints, self.metric)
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
                    .map(|(&(prefix, metric), &target)| Route {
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

    /// A source that this host does not have (yet, or any more) must not keep the route away.
    fn add(&mut self, route: Route) -> io::Result<Route> {
        let Err(error) = self.kernel.add_route(&route) else {
            return Ok(route);
        };
        let Target::Tun(Some(source)) = route.target else {
            return Err(error);
        };
        tracing::debug!(prefix = %route.prefix, %source, %error, "route goes without its source address");
        let plain = Route {
            target: Target::Tun(None),
            ..route
        };
        self.kernel.add_route(&plain)?;
        Ok(plain)
    }

    /// Puts back what others have taken away.
    pub fn restore(&mut self) -> Restored {
        let mut restored = Restored::default();
        if self.open {
            return restored;
        }
        // Rules first: without them all is open. Then what routes need.
        let rules = self.kernel.add_missing_rules();
        restored.note(
            rules.map(|n| n > 0),
            "the rule that leads to the protected routes",
        );
        let shield = self.kernel.restore_shield(&self.protected);
        restored.note(shield, "the rules for protected packets in nf_tables");
        let device = self.kernel.raise_device();
        restored.deviceless = device.as_ref().is_err_and(is_absent);
        restored.note(device, "the state of the tunnels' device");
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
        let is_lost = |(place, target): &(&(IpNet, u32), &Target)| {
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

    /// Takes an address on the device. Routes that had to go without this source can have it now.
    ///
    /// # Errors
    /// What the kernel refuses.
    pub fn assign(&mut self, address: IpAddr) -> Result<(), HostError> {
        self.kernel.add_address(address)?;
        self.addresses.insert(address);
        self.apply_all()
    }

    /// Gives it up. The kernel removes routes whose source goes; they are made again without it.
    ///
    /// # Errors
    /// What the kernel refuses.
    pub fn release(&mut self, address: IpAddr) -> Result<(), HostError> {
        self.addresses.remove(&address);
        self.kernel.remove_address(address)?;
        self.installed
            .retain(|_, target| *target != Target::Tun(Some(address)));
        self.apply_all()
    }
}

/// Whether there is no such device.
fn is_absent(error: &HostError) -> bool {
    error.source.raw_os_error() == Some(libc::ENODEV)
}

fn by_place(routes: Vec<Route>) -> Installed {
    let placed = routes.into_iter().map(|r| ((r.prefix, r.metric), r.target));
    placed.collect()
}

fn describe(route: &Route) -> String {
    let kind = match route.target {
        Target::Tun(_) => "route into the tunnel for",
        Target::Blackhole => "blackhole for",
        Target::Bypass => "bypass for",
    };
    format!("{kind} {}", route.prefix)
}

#[cfg(test)]
mod tests;
