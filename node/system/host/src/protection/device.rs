//! The real kernel, as [`RouteProtection`] uses it.

use super::{MAIN_TABLE, METRIC, RouteBackend, RouteProtection};
use crate::{
    Exemptions, HostError, ProtectionConfig,
    forwarders::Forwarders,
    interfaces::InterfaceSpec,
    leak_filter::LeakFilter,
    leftovers::remove_renamed,
    local,
    netlink::Netlink,
    nftables::{LastingTable, TablePurpose},
    other_traffic::{HostRoutes, raise_sink, remove_sink, sink_index},
    refused,
    routes::{KernelRoute, PrefixPolicy, RouteTarget},
    rule_set::{RuleChange, RuleSet},
};
use evergate_catalog::log;
use evergate_model::prefix::PrefixMap;
use ipnet::IpNet;
use std::{io, net::IpAddr};

/// The real kernel backend, bound to the tunnel device.
pub struct TunnelDevice {
    /// The netlink socket.
    pub netlink: Netlink,
    /// The device's index.
    pub index: u32,
    config: ProtectionConfig,
    /// The sink's index, once this process has raised it.
    sink: Option<u32>,
    host_routes: HostRoutes,
    forwarders: Forwarders,
    /// `None` if the leak filter is unavailable.
    leak_filter: Option<LeakFilter>,
    /// The reason for that.
    lacks_leak_filter: Option<String>,
}

impl TunnelDevice {
    /// Whether the leak filter enforces the prefixes and the rules. A routing rule after the main
    /// table's means that the host's routes should apply.
    fn is_enforcing(&self) -> bool {
        self.config.rule_priority < MAIN_TABLE
    }

    fn with_filter(&mut self, change: impl FnOnce(&mut LeakFilter) -> io::Result<()>) {
        if let Some(Err(error)) = self.leak_filter.as_mut().map(change) {
            log!(LeakFilterFailed, %error, "nf_tables refused the rules: only routes prevent cleartext leaks");
        }
    }

    fn device_of(&self, route: &KernelRoute) -> u32 {
        match route.target {
            RouteTarget::Sink(_) => self
                .sink
                .unwrap_or_else(|| sink_index(&self.config.tun_name)),
            _ => self.index,
        }
    }
}

impl RouteBackend for TunnelDevice {
    fn add_route(&mut self, route: &KernelRoute) -> io::Result<()> {
        self.netlink.add_route(route, self.device_of(route))
    }

    fn remove_route(&mut self, route: &KernelRoute) -> io::Result<()> {
        self.netlink.remove_route(route, self.device_of(route))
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
        // The next route raises the sink again.
        self.sink = None;
        self.host_routes.restore();
        self.netlink.raise(self.index)
    }

    fn prepare_other_traffic(&mut self, prefix: IpNet, local: &[IpNet]) -> (Option<IpAddr>, bool) {
        if self.sink.is_none() {
            let raised = raise_sink(&mut self.netlink, &self.config.tun_name);
            self.sink = Some(raised.unwrap_or_else(|error| {
                tracing::debug!(%error, "a stopped member will block the host's other traffic too");
                0
            }));
        }
        (
            self.host_routes.prepare(prefix, local),
            self.sink != Some(0),
        )
    }

    fn filter_prefixes(
        &mut self,
        changed: Option<&[IpNet]>,
        all: (&PrefixMap<PrefixPolicy>, &RuleSet),
    ) {
        let nothing = (&PrefixMap::default(), &RuleSet::default());
        let all = if self.is_enforcing() { all } else { nothing };
        self.with_filter(|filter| filter.change_prefixes(changed, all));
    }

    fn filter_rules(&mut self, change: &RuleChange) {
        if self.is_enforcing() {
            self.with_filter(|filter| filter.change_rules(change));
        }
    }

    fn restore_leak_filter(
        &mut self,
        all: (&PrefixMap<PrefixPolicy>, &RuleSet),
    ) -> Result<bool, HostError> {
        let nothing = (&PrefixMap::default(), &RuleSet::default());
        let (prefixes, rules) = if self.is_enforcing() { all } else { nothing };
        let filter = self.leak_filter.as_mut();
        let Some(filter) = filter.and_then(|filter| filter.is_gone().then_some(filter)) else {
            return Ok(false);
        };
        let made = filter.replace(prefixes, rules).map(|()| true);
        made.map_err(|e| refused("restore the rules for protected packets", e))
    }

    fn remove_predecessors(&mut self, needs_sink: bool) -> Result<(), HostError> {
        let former = self.leak_filter.as_mut().map(LeakFilter::former_devices);
        remove_renamed(&self.config, &former.unwrap_or_default())?;
        LastingTable::new(TablePurpose::Routed, &self.config.tun_name).remove();
        if !needs_sink {
            self.sink = None;
            remove_sink(&mut self.netlink, &self.config.tun_name)?;
        }
        Ok(())
    }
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
        let leak_filter = LeakFilter::open(config);
        let lacks_leak_filter = leak_filter.as_ref().err().map(ToString::to_string);
        if let Some(error) = &lacks_leak_filter {
            log!(LeakFilterUnavailable, %error, "nf_tables is unavailable: only routes prevent cleartext leaks");
        }
        let unopened = |e| refused("open netlink socket", e);
        let kernel = TunnelDevice {
            netlink,
            index: device,
            config: config.clone(),
            sink: None,
            host_routes: HostRoutes::open(config.mark).map_err(unopened)?,
            forwarders: Forwarders::open(config.mark).map_err(unopened)?,
            leak_filter: leak_filter.ok(),
            lacks_leak_filter,
        };
        Ok(Self::over(kernel, routes, METRIC))
    }

    /// Returns the reason if protection relies on routes alone.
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
        let leak_filter = self.kernel.leak_filter.as_mut();
        leak_filter.is_some_and(LeakFilter::is_gone)
    }

    /// The packets that have arrived outside their tunnel, and were dropped.
    pub fn unprotected_drops(&mut self) -> u64 {
        let leak_filter = self.kernel.leak_filter.as_mut();
        leak_filter.map_or(0, LeakFilter::drops)
    }

    /// Sets the packets that need no tunnel. In a cluster, call it regularly: the link addresses of
    /// the members may change.
    pub fn exempt(&mut self, exemptions: &Exemptions) {
        let forwarders = self.kernel.forwarders.find(&exemptions.members);
        self.kernel
            .with_filter(|filter| filter.set_exemptions(exemptions, forwarders));
    }

    /// Sets the interfaces of route-based tunnels. Call it before they carry packets.
    pub fn set_interfaces(&mut self, interfaces: &[InterfaceSpec]) {
        self.kernel
            .with_filter(|filter| filter.set_interfaces(interfaces));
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
        (self.open, self.rules) = (true, RuleSet::default());
        self.protect(&[])?;
        if let Some(Err(error)) = self.kernel.leak_filter.take().map(|mut old| old.remove()) {
            tracing::debug!(%error, "cannot remove the rules for protected packets");
        }
        remove_sink(&mut self.kernel.netlink, &self.kernel.config.tun_name)?;
        self.kernel.netlink.remove_rules()
    }
}
