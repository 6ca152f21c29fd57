//! The devices of route-based tunnels, with their addresses, routes and blackholes.
//!
//! All of this state outlives the process, so that a routing daemon keeps its interface and nothing
//! leaks after a kill. The next process adopts what it needs, and recognises the rest by an alias
//! on the devices and by protocol and metric on the routes. The data plane creates the devices
//! themselves.

mod kernel;

use crate::{HostError, ProtectionConfig, netlink::Netlink, protection::Restored, refused};
use ipnet::IpNet;
use kernel::{InterfaceRoute, Kernel};
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// The protocol number of our routes, and the origin of our addresses.
pub(crate) const PROTOCOL: u8 = 183;
/// The lowest metric of routes into an interface. Routing daemons use lower metrics, so their
/// routes win.
const METRIC: u32 = 1000;
/// The lowest metric of blackholes, which ranks them behind any other route to the same network.
const BLACKHOLE_METRIC: u32 = 4_000_000_000;
/// A placeholder address for a device that needs no address. On a device without any address, even
/// a loose reverse path filter drops all incoming packets.
const PLACEHOLDER: Ipv4Addr = Ipv4Addr::new(127, 230, 230, 230);

/// The alias of our devices, before the name of the plane's own.
const ALIAS: &str = "tunnel of ";

/// The desired state of a tunnel interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InterfaceSpec {
    /// The device's name.
    pub name: String,
    /// The interface's MTU in bytes.
    pub mtu: u32,
    /// The interface's addresses, with their prefix lengths.
    pub addresses: Vec<IpNet>,
    /// Networks that are routed into the interface. Each network gets a blackhole too.
    pub routes: Vec<IpNet>,
    /// Networks that are dropped while there is no better route to them.
    pub blackholes: Vec<IpNet>,
    /// The routing table for `routes` and `blackholes`.
    pub table: u32,
    /// Whether packets to and from `routes` and `blackholes` may travel only through tunnels,
    /// regardless of the routing tables.
    pub exclusive: bool,
}

impl InterfaceSpec {
    /// The link-local address that OSPFv3 needs, unless `addresses` has one. It is the same on all
    /// members, so that routes through it survive a takeover. It depends on the other addresses,
    /// since the far end may be an interface of the same name; without them it could be equal.
    fn link_local(&self) -> Option<IpNet> {
        let is_one = |net: &IpNet| matches!(net.addr(), IpAddr::V6(a) if a.is_unicast_link_local());
        if self.addresses.iter().any(is_one) {
            return None;
        }
        let host = match self.addresses.first()?.addr() {
            IpAddr::V4(address) => u128::from(address.to_bits()),
            IpAddr::V6(address) => address.to_bits() & u128::from(u64::MAX),
        };
        let address = Ipv6Addr::from_bits(0xfe80 << 112 | 1 << 63 | host);
        IpNet::new(address.into(), 64).ok()
    }
}

/// Creates the device of this name, or checks and adopts the one that is there.
pub type Attach<'a> = &'a mut dyn FnMut(&str) -> Result<(), HostError>;

/// The tunnel interfaces of a member.
pub struct Interfaces {
    kernel: Kernel,
    netlink: Netlink,
    /// The alias of the devices that this member created.
    alias: String,
    /// Added to the metrics, to distinguish our routes from those of another member on this host.
    offset: u32,
    /// `None` until the interfaces are set. An earlier process's interfaces stay until then.
    wanted: Option<Vec<InterfaceSpec>>,
    incomplete: bool,
}

impl Interfaces {
    /// Opens the sockets in the network namespace of the calling thread, and changes nothing.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn open(config: &ProtectionConfig) -> Result<Self, HostError> {
        Ok(Self {
            kernel: Kernel::open().map_err(|e| refused("open netlink socket", e))?,
            netlink: Netlink::open(config)?,
            alias: format!("{ALIAS}{}", config.tun_name),
            offset: config.route_table % 1000,
            wanted: None,
            incomplete: false,
        })
    }

    /// Sets up these interfaces, and removes all others of ours.
    ///
    /// # Errors
    /// The first change that the kernel refused. The other changes are made, and [`Self::restore`]
    /// tries again.
    pub fn set(&mut self, wanted: &[InterfaceSpec], attach: Attach<'_>) -> Result<(), HostError> {
        if self.wanted.as_deref() == Some(wanted) && !self.incomplete {
            return Ok(());
        }
        self.wanted = Some(wanted.to_vec());
        let done = self.reconcile(wanted, attach);
        if let Err(error) = self.remove_other_devices(wanted) {
            tracing::debug!(%error, "cannot remove former tunnel interfaces");
        }
        done.failed.into_iter().next().map_or(Ok(()), Err)
    }

    /// Restores what other programs have removed.
    pub fn restore(&mut self, attach: Attach<'_>) -> Restored {
        match self.wanted.clone() {
            Some(wanted) if !wanted.is_empty() || self.incomplete => {
                self.reconcile(&wanted, attach)
            }
            _ => Restored::default(),
        }
    }

    /// Whether something has failed, so that [`Self::restore`] is due.
    pub fn is_incomplete(&self) -> bool {
        self.incomplete
    }

    /// Brings up a device that only represents firewall marks, and that no route leads to.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn raise_unrouted(&mut self, name: &str, mtu: u32) -> Result<(), HostError> {
        let index = self.netlink.bring_up(name, mtu)?;
        let address = IpNet::V4(PLACEHOLDER.into());
        let added = self.kernel.add_address(address, index);
        added.map_err(|e| refused(&format!("add an address to {name}"), e))?;
        // Replies take another device, which a strict filter would not allow.
        let path = format!("/proc/sys/net/ipv4/conf/{name}/rp_filter");
        let for_all = std::fs::read_to_string("/proc/sys/net/ipv4/conf/all/rp_filter");
        let is_off = for_all.is_ok_and(|value| value.trim() == "0");
        if let Err(error) = std::fs::write(&path, if is_off { "0" } else { "2" }) {
            tracing::debug!(path, %error, "cannot loosen the reverse path filter");
        }
        Ok(())
    }

    /// Adds blackholes first and removes routes last, so that there is no gap.
    fn reconcile(&mut self, wanted: &[InterfaceSpec], attach: Attach<'_>) -> Restored {
        let mut done = Restored::default();
        let metrics = [METRIC + self.offset, BLACKHOLE_METRIC + self.offset];
        let there = self.kernel.routes(metrics).unwrap_or_else(|e| {
            done.failed.push(refused("list routes", e));
            BTreeSet::new()
        });
        let route = |spec: &InterfaceSpec, prefix: &IpNet, device: Option<u32>| InterfaceRoute {
            table: spec.table,
            prefix: *prefix,
            metric: metrics[usize::from(device.is_none())],
            device,
        };
        let closed = wanted.iter().flat_map(|spec| {
            let networks = spec.blackholes.iter().chain(&spec.routes);
            networks.map(move |prefix| route(spec, prefix, None))
        });
        let mut routes: BTreeSet<InterfaceRoute> = closed.collect();
        for missing in routes.difference(&there) {
            self.add_route(missing, &mut done);
        }
        for spec in wanted {
            match self.device(spec, attach, &mut done) {
                Ok(index) => {
                    for open in spec.routes.iter().map(|net| route(spec, net, Some(index))) {
                        if routes.insert(open) && !there.contains(&open) {
                            self.add_route(&open, &mut done);
                        }
                    }
                }
                Err(error) => done.failed.push(error),
            }
        }
        for stale in there.difference(&routes) {
            let removed = self.kernel.remove_route(stale);
            let failed = removed.map_err(|e| refused(&format!("remove {stale}"), e));
            done.failed.extend(failed.err());
        }
        self.incomplete = !done.failed.is_empty();
        done
    }

    fn add_route(&mut self, route: &InterfaceRoute, done: &mut Restored) {
        let added = self.kernel.add_route(route);
        let what = route.to_string();
        let added = added.map_err(|e| refused(&format!("add {what}"), e));
        done.note(added.map(|()| true), &what);
    }

    /// Sets up a device with its addresses, and returns its index.
    fn device(
        &mut self,
        spec: &InterfaceSpec,
        attach: Attach<'_>,
        done: &mut Restored,
    ) -> Result<u32, HostError> {
        let name = spec.name.as_str();
        let failed = |e| refused(&format!("set up interface {name}"), e);
        let is_new = nix::net::if_::if_nametoindex(name).is_err();
        attach(name)?;
        let link = self.kernel.link(name).map_err(failed)?;
        // The device of the plane may have had another name.
        if is_new || (link.alias.starts_with(ALIAS) && link.alias != self.alias) {
            self.kernel
                .set_alias(link.index, &self.alias)
                .map_err(failed)?;
        }
        if !link.is_up || link.mtu != spec.mtu {
            self.netlink.bring_up(name, spec.mtu)?;
            done.back.push(format!("the interface {name}"));
        }
        let there = self.kernel.addresses(link.index).map_err(failed)?;
        let link_local = spec.link_local();
        for (address, is_ours) in &there {
            if *is_ours && !spec.addresses.contains(address) && link_local != Some(*address) {
                self.kernel
                    .remove_address(*address, link.index)
                    .map_err(failed)?;
            }
        }
        // Removing an address may have removed other addresses of its network too, so add them all.
        for address in &spec.addresses {
            let what = format!("the address {address} of {name}");
            let added = self.kernel.add_address(*address, link.index);
            done.note(added.map_err(|e| refused(&format!("add {what}"), e)), &what);
        }
        // A host without IPv6 refuses it, and nobody has asked for it.
        if let Some(Err(error)) = link_local.map(|own| self.kernel.add_address(own, link.index)) {
            tracing::debug!(interface = name, %error, "the interface has no link-local address");
        }
        Ok(link.index)
    }

    pub(crate) fn remove_other_devices(
        &mut self,
        wanted: &[InterfaceSpec],
    ) -> Result<(), HostError> {
        for link in self.kernel.links().map_err(|e| refused("list links", e))? {
            if link.alias == self.alias && wanted.iter().all(|spec| spec.name != link.name) {
                self.netlink.remove_device(link.index)?;
            }
        }
        Ok(())
    }
}
