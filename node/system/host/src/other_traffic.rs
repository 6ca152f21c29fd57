//! What the host needs for the packets of a protected prefix that may travel in the clear.
//!
//! The prefix is routed into the tunnel like any other, and the leak filter marks those packets for
//! the host's routes. But a socket asks for its route before a filter sees a packet. So that route
//! must have the source that the host's own route would give, and must not be a blackhole while the
//! member is stopped. It then leads to the *sink*, a TUN device that nobody reads.

use crate::{
    HostError,
    local::local_address_within,
    netlink::Netlink,
    refused, reverse_path,
    route_lookup::{ELSEWHERE, RouteLookup},
    sys,
};
use ipnet::IpNet;
use nix::net::if_::if_nametoindex;
use std::{collections::BTreeMap, fs::File, io, net::IpAddr, os::fd::AsFd};

/// That of Ethernet, which the host's routes usually have.
const SINK_MTU: u32 = 1500;

/// The name of the sink of the member with this tunnel device.
fn sink_name(tun: &str) -> String {
    format!("{tun:.12}off")
}

/// The index of the sink, or 0 if there is none.
pub(crate) fn sink_index(tun: &str) -> u32 {
    if_nametoindex(&sink_name(tun)[..]).unwrap_or(0)
}

/// Creates the sink unless it exists, brings it up, and returns its index.
pub(crate) fn raise_sink(netlink: &mut Netlink, tun: &str) -> Result<u32, HostError> {
    let name = sink_name(tun);
    let create = || -> io::Result<()> {
        let file = File::options()
            .read(true)
            .write(true)
            .open("/dev/net/tun")?;
        sys::create_tun(file.as_fd(), &name)?;
        sys::persist_tun(file.as_fd())
    };
    if sink_index(tun) == 0 {
        create().map_err(|e| refused(&format!("create TUN device {name}"), e))?;
    }
    netlink.bring_up(&name, SINK_MTU)
}

/// Removes the sink and its routes, if there is one.
pub(crate) fn remove_sink(netlink: &mut Netlink, tun: &str) -> Result<(), HostError> {
    match sink_index(tun) {
        0 => Ok(()),
        index => netlink.remove_device(index),
    }
}

/// The host's own routes, in the network namespace of the thread that opened it.
pub(crate) struct HostRoutes {
    routes: RouteLookup,
    mark: u32,
    /// The links on which cleartext from protected prefixes arrives, each with one of its senders.
    senders: BTreeMap<u32, IpAddr>,
}

impl HostRoutes {
    /// `mark` is that of the packets that pass the tunnels' routes.
    pub(crate) fn open(mark: u32) -> io::Result<Self> {
        Ok(Self {
            routes: RouteLookup::open()?,
            mark,
            senders: BTreeMap::new(),
        })
    }

    /// Loosens the reverse path filters that another program has made strict again.
    pub(crate) fn restore(&self) {
        reverse_path::let_in(&Vec::from_iter(self.senders.values().copied()), self.mark);
    }

    /// Lets cleartext from a prefix through the reverse path filter, and returns the source for the
    /// host's own packets to it. An address within `protected` is preferred, so that they use the
    /// tunnel if they can.
    pub(crate) fn prepare(&mut self, prefix: IpNet, protected: &[IpNet]) -> Option<IpAddr> {
        let host = match prefix.prefix_len() {
            0 => ELSEWHERE[usize::from(prefix.addr().is_ipv6())],
            _ => prefix.hosts().next()?,
        };
        let route = self.routes.route(host, self.mark);
        if host.is_ipv4()
            && route.is_some_and(|route| self.senders.insert(route.device, host).is_none())
        {
            reverse_path::let_in(&[host], self.mark);
        }
        let narrow = protected.iter().filter(|net| net.prefix_len() > 0);
        let ranges = Vec::from_iter(narrow.map(|net| net.network()..=net.broadcast()));
        local_address_within(&ranges, host.is_ipv6()).or(route?.source)
    }
}
