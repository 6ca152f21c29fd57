//! Addresses, routes and rules, by rtnetlink.

use crate::{
    HostError, ProtectionConfig, refused,
    routes::{KernelRoute, RouteTarget, SINK_METRIC},
    rtnl::Rtnl,
};
use ipnet::IpNet;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage,
    address::{AddressAttribute, AddressFlags, AddressHeaderFlags, AddressMessage},
    link::{AfSpecInet6, AfSpecUnspec, In6AddrGenMode, LinkAttribute, LinkFlags, LinkMessage},
    route::{
        RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope,
        RouteType,
    },
    rule::{RuleAction, RuleAttribute, RuleFlags, RuleMessage},
};
use std::{io, net::IpAddr};

/// The protocol number of our routes and rules.
pub(crate) const ROUTE_PROTOCOL: u8 = 182;

/// A device's traffic counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeviceCounters {
    /// Packets received.
    pub packets_in: u64,
    /// Bytes received.
    pub bytes_in: u64,
    /// Packets sent.
    pub packets_out: u64,
    /// Bytes sent.
    pub bytes_out: u64,
}

/// An rtnetlink socket, with the parameters of our rules and routes.
pub struct Netlink {
    rtnl: Rtnl,
    table: u32,
    rule_priority: u32,
    mark: u32,
    mark_mask: u32,
    protocol: RouteProtocol,
}

impl Netlink {
    /// Opens the socket in the network namespace of the calling thread.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn open(config: &ProtectionConfig) -> Result<Self, HostError> {
        let rtnl = Rtnl::open().map_err(|source| refused("open netlink socket", source))?;
        Ok(Self {
            rtnl,
            table: config.route_table,
            rule_priority: config.rule_priority,
            mark: config.mark,
            mark_mask: config.mark_mask,
            protocol: ROUTE_PROTOCOL.into(),
        })
    }

    /// Returns the socket's netlink port.
    pub(crate) fn port(&self) -> u32 {
        self.rtnl.port()
    }

    /// Brings a device back up, and returns whether it was down.
    pub(crate) fn raise(&mut self, index: u32) -> Result<bool, HostError> {
        let what = "bring up the tunnel device";
        let mut link = LinkMessage::default();
        link.header.index = index;
        let there = self.rtnl.get(RouteNetlinkMessage::GetLink(link.clone()));
        let there = there.map_err(|e| refused(what, e))?;
        if matches!(&there, Some(RouteNetlinkMessage::NewLink(l)) if l.header.flags.contains(LinkFlags::Up))
        {
            return Ok(false);
        }
        link.header.flags = LinkFlags::Up;
        link.header.change_mask = LinkFlags::Up;
        let raised = self.rtnl.request(RouteNetlinkMessage::SetLink(link), 0);
        raised.map(|()| true).map_err(|e| refused(what, e))
    }

    /// Returns a device's counters, or zeros if it is gone.
    pub fn counters(&mut self, index: u32) -> DeviceCounters {
        let mut question = LinkMessage::default();
        question.header.index = index;
        let answer = self.rtnl.get(RouteNetlinkMessage::GetLink(question));
        let Ok(Some(RouteNetlinkMessage::NewLink(link))) = answer else {
            return DeviceCounters::default();
        };
        let counts = link.attributes.iter().find_map(|a| match a {
            LinkAttribute::Stats64(s) => Some(DeviceCounters {
                packets_in: s.rx_packets,
                bytes_in: s.rx_bytes,
                packets_out: s.tx_packets,
                bytes_out: s.tx_bytes,
            }),
            _ => None,
        });
        counts.unwrap_or_default()
    }

    /// Removes a device; a missing device is not an error.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn remove_device(&mut self, index: u32) -> Result<(), HostError> {
        let mut link = LinkMessage::default();
        link.header.index = index;
        match self.rtnl.request(RouteNetlinkMessage::DelLink(link), 0) {
            Err(e) if e.raw_os_error() != Some(libc::ENODEV) => {
                Err(refused("remove the tunnel device", e))
            }
            _ => Ok(()),
        }
    }

    /// Sets a device's MTU, brings it up and returns its index. The device gets no link-local
    /// address, from which the kernel would send packets.
    ///
    /// # Errors
    /// If there is no such device, or the kernel rejects the MTU.
    pub fn bring_up(&mut self, name: &str, mtu: u32) -> Result<u32, HostError> {
        let index = nix::net::if_::if_nametoindex(name)
            .map_err(|e| refused(&format!("find device {name}"), e.into()))?;
        let mut quiet = LinkMessage::default();
        quiet.header.index = index;
        quiet
            .attributes
            .push(LinkAttribute::AfSpecUnspec(vec![AfSpecUnspec::Inet6(
                vec![AfSpecInet6::AddrGenMode(In6AddrGenMode::None)],
            )]));
        if let Err(e) = self.rtnl.request(RouteNetlinkMessage::SetLink(quiet), 0) {
            tracing::debug!(device = name, error = %e, "device keeps its link-local address");
        }
        let mut link = LinkMessage::default();
        link.header.index = index;
        link.header.flags = LinkFlags::Up;
        link.header.change_mask = LinkFlags::Up;
        link.attributes.push(LinkAttribute::Mtu(mtu));
        self.rtnl
            .request(RouteNetlinkMessage::SetLink(link), 0)
            .map_err(|e| refused(&format!("bring up {name} with MTU {mtu}"), e))?;
        Ok(index)
    }

    /// Adds any missing rules for the protection table, and removes those for another mark.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn add_rules(&mut self) -> Result<(), HostError> {
        self.add_missing_rules()?;
        self.remove_rules_of_other_marks()
    }

    /// Removes an earlier process's rules for a different mark, which would catch our outer
    /// packets.
    fn remove_rules_of_other_marks(&mut self) -> Result<(), HostError> {
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let mut question = RuleMessage::default();
            question.header.family = family;
            let found = match self.rtnl.dump(RouteNetlinkMessage::GetRule(question)) {
                Ok(found) => found,
                Err(e) if family == AddressFamily::Inet6 && is_absent_family(&e) => continue,
                Err(e) => return Err(refused("list rules", e)),
            };
            for answer in found {
                if let RouteNetlinkMessage::NewRule(rule) = answer
                    && self.is_of_another_mark(&rule)
                {
                    let removed = self.rtnl.request(RouteNetlinkMessage::DelRule(rule), 0);
                    removed.map_err(|e| refused("remove the rule of a former mark", e))?;
                }
            }
        }
        Ok(())
    }

    fn is_of_another_mark(&self, rule: &RuleMessage) -> bool {
        let has = |attribute: &RuleAttribute| rule.attributes.contains(attribute);
        let ours = has(&RuleAttribute::Protocol(self.protocol))
            && has(&RuleAttribute::Table(self.table))
            && has(&RuleAttribute::Priority(self.rule_priority));
        let same =
            has(&RuleAttribute::FwMark(self.mark)) && has(&RuleAttribute::FwMask(self.mark_mask));
        ours && !same
    }

    /// Adds the missing rules and returns their number.
    pub(crate) fn add_missing_rules(&mut self) -> Result<usize, HostError> {
        let mut missing = 0;
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let rule = RouteNetlinkMessage::NewRule(self.rule(family));
            match self.rtnl.request(rule, NLM_F_CREATE | NLM_F_EXCL) {
                Ok(()) => missing += 1,
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
                Err(e) if family == AddressFamily::Inet6 && is_absent_family(&e) => {}
                Err(e) => return Err(refused("add rule for the protection table", e)),
            }
        }
        Ok(missing)
    }

    /// Removes the rules, ignoring missing ones.
    pub(crate) fn remove_rules(&mut self) -> Result<(), HostError> {
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let rule = RouteNetlinkMessage::DelRule(self.rule(family));
            match self.rtnl.request(rule, 0) {
                Ok(()) => {}
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) if family == AddressFamily::Inet6 && is_absent_family(&e) => {}
                Err(e) => return Err(refused("remove rule for the protection table", e)),
            }
        }
        Ok(())
    }

    /// Removes our routes, and our rules for any mark. The tunnel device must be gone.
    pub(crate) fn remove_protection(&mut self) -> Result<(), HostError> {
        for route in self.own_routes()? {
            let removed = self.remove_route(&route, 0);
            removed.map_err(|e| refused(&format!("remove the route for {}", route.prefix), e))?;
        }
        self.remove_rules()?;
        self.remove_rules_of_other_marks()
    }

    fn rule(&self, family: AddressFamily) -> RuleMessage {
        let mut rule = RuleMessage::default();
        rule.header.family = family;
        rule.header.action = RuleAction::ToTable;
        rule.header.flags = RuleFlags::Invert;
        rule.header.table = u8::try_from(self.table).unwrap_or(0);
        rule.attributes = vec![
            RuleAttribute::Table(self.table),
            RuleAttribute::Priority(self.rule_priority),
            RuleAttribute::FwMark(self.mark),
            RuleAttribute::FwMask(self.mark_mask),
            RuleAttribute::Protocol(self.protocol),
        ];
        rule
    }

    /// Lists our routes, including any left by an earlier process.
    pub(crate) fn own_routes(&mut self) -> Result<Vec<KernelRoute>, HostError> {
        let mut found = Vec::new();
        let table = self.table;
        let keep = |message: &RouteMessage| found.extend(Self::own_route(table, message));
        let listed = self.rtnl.each_route(Some(self.protocol), keep);
        listed.map_err(|e| refused("list routes", e))?;
        Ok(found)
    }

    fn own_route(own_table: u32, message: &RouteMessage) -> Option<KernelRoute> {
        let header = &message.header;
        let mut table = u32::from(header.table);
        let mut address = match header.address_family {
            AddressFamily::Inet => IpAddr::from([0; 4]),
            _ => IpAddr::from([0; 16]),
        };
        let mut metric = 0;
        let mut source = None;
        for attribute in &message.attributes {
            match attribute {
                RouteAttribute::Table(t) => table = *t,
                RouteAttribute::Priority(p) => metric = *p,
                RouteAttribute::Destination(a) => address = ip(a)?,
                RouteAttribute::PrefSource(a) => source = ip(a),
                _ => {}
            }
        }
        if table != own_table {
            return None;
        }
        let target = match header.kind {
            RouteType::Unicast if metric >= SINK_METRIC => RouteTarget::Sink(source),
            RouteType::Unicast => RouteTarget::Tun(source),
            RouteType::BlackHole => RouteTarget::Blackhole,
            RouteType::Throw => RouteTarget::Bypass,
            _ => return None,
        };
        let prefix = IpNet::new(address, header.destination_prefix_length).ok()?;
        Some(KernelRoute {
            prefix,
            metric,
            target,
        })
    }

    /// Adds a route, replacing one with the same prefix and metric.
    pub(crate) fn add_route(&mut self, route: &KernelRoute, device: u32) -> io::Result<()> {
        let message = self.route_message(route, device);
        self.rtnl.request(
            RouteNetlinkMessage::NewRoute(message),
            NLM_F_CREATE | NLM_F_REPLACE,
        )
    }

    /// Removes a route; a missing route is not an error.
    pub(crate) fn remove_route(&mut self, route: &KernelRoute, device: u32) -> io::Result<()> {
        let message = self.route_message(route, device);
        match self.rtnl.request(RouteNetlinkMessage::DelRoute(message), 0) {
            Err(e) if e.raw_os_error() == Some(libc::ESRCH) => Ok(()),
            other => other,
        }
    }

    fn route_message(&self, route: &KernelRoute, device: u32) -> RouteMessage {
        let ipv4 = route.prefix.addr().is_ipv4();
        let mut message = RouteMessage::default();
        message.header.address_family = family(ipv4);
        message.header.destination_prefix_length = route.prefix.prefix_len();
        message.header.protocol = self.protocol;
        message.header.table = u8::try_from(self.table).unwrap_or(RouteHeader::RT_TABLE_UNSPEC);
        message.attributes = vec![
            RouteAttribute::Table(self.table),
            RouteAttribute::Destination(RouteAddress::from(route.prefix.network())),
            RouteAttribute::Priority(route.metric),
        ];
        message.header.scope = RouteScope::Universe;
        message.header.kind = match route.target {
            RouteTarget::Tun(source) | RouteTarget::Sink(source) => {
                if ipv4 {
                    message.header.scope = RouteScope::Link;
                }
                message.attributes.push(RouteAttribute::Oif(device));
                if let Some(source) = source {
                    let source = RouteAddress::from(source);
                    message.attributes.push(RouteAttribute::PrefSource(source));
                }
                RouteType::Unicast
            }
            RouteTarget::Blackhole => RouteType::BlackHole,
            RouteTarget::Bypass => RouteType::Throw,
        };
        message
    }

    /// Adds an address to the device and returns whether it was new.
    pub(crate) fn add_address(&mut self, address: IpAddr, device: u32) -> Result<bool, HostError> {
        let message = address_message(address, device);
        match self.rtnl.request(
            RouteNetlinkMessage::NewAddress(message),
            NLM_F_CREATE | NLM_F_EXCL,
        ) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => {
                Err(refused(&format!("add address {address}"), e))
            }
            added => Ok(added.is_ok()),
        }
    }

    /// Removes an address from the device, if present.
    pub(crate) fn remove_address(&mut self, address: IpAddr, device: u32) -> Result<(), HostError> {
        let message = address_message(address, device);
        match self
            .rtnl
            .request(RouteNetlinkMessage::DelAddress(message), 0)
        {
            Err(e) if e.raw_os_error() != Some(libc::EADDRNOTAVAIL) => {
                Err(refused(&format!("remove address {address}"), e))
            }
            _ => Ok(()),
        }
    }
}

fn address_message(address: IpAddr, device: u32) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = family(address.is_ipv4());
    message.header.prefix_len = if address.is_ipv4() { 32 } else { 128 };
    message.header.index = device;
    message.attributes = vec![
        AddressAttribute::Local(address),
        AddressAttribute::Address(address),
    ];
    if address.is_ipv6() {
        // Skip duplicate address detection: no other host is on this device, and the address is
        // needed now.
        message.header.flags = AddressHeaderFlags::Nodad;
        let flags = AddressAttribute::Flags(AddressFlags::Nodad);
        message.attributes.push(flags);
    }
    message
}

pub(crate) fn family(ipv4: bool) -> AddressFamily {
    if ipv4 {
        AddressFamily::Inet
    } else {
        AddressFamily::Inet6
    }
}

pub(crate) fn ip(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(a) => Some((*a).into()),
        RouteAddress::Inet6(a) => Some((*a).into()),
        _ => None,
    }
}

pub(crate) fn is_absent_family(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EAFNOSUPPORT | libc::EOPNOTSUPP)
    )
}
