//! The rtnetlink requests for tunnel interfaces.

use super::PROTOCOL;
use crate::{local, netlink::family, routing_tables, rtnl::Rtnl};
use ipnet::IpNet;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::{
    RouteNetlinkMessage as Message,
    address::{AddressAttribute, AddressHeaderFlags, AddressMessage, AddressScope},
    link::{LinkAttribute, LinkFlags, LinkMessage},
    route::{RouteAttribute, RouteMessage, RouteType},
};
use std::{collections::BTreeSet, fmt, io};

/// A route into an interface, or a blackhole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct InterfaceRoute {
    pub(super) table: u32,
    pub(super) prefix: IpNet,
    pub(super) metric: u32,
    /// `None` for a blackhole.
    pub(super) device: Option<u32>,
}

impl fmt::Display for InterfaceRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.device.map_or("blackhole", |_| "route");
        write!(f, "the {kind} for {}", self.prefix)
    }
}

/// A device as the kernel lists it.
#[derive(Default)]
pub(super) struct Link {
    pub(super) index: u32,
    pub(super) name: String,
    pub(super) alias: String,
    pub(super) mtu: u32,
    pub(super) is_up: bool,
}

pub(super) struct Kernel(Rtnl);

impl Kernel {
    pub(super) fn open() -> io::Result<Self> {
        Rtnl::open().map(Self)
    }

    pub(super) fn link(&mut self, name: &str) -> io::Result<Link> {
        let mut question = LinkMessage::default();
        question.attributes = vec![LinkAttribute::IfName(name.to_owned())];
        let answer = self.0.get(Message::GetLink(question))?;
        let link = answer.and_then(parse_link);
        link.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub(super) fn links(&mut self) -> io::Result<Vec<Link>> {
        let answers = self.0.dump(Message::GetLink(LinkMessage::default()))?;
        Ok(answers.into_iter().filter_map(parse_link).collect())
    }

    pub(super) fn set_alias(&mut self, index: u32, alias: &str) -> io::Result<()> {
        let mut link = LinkMessage::default();
        link.header.index = index;
        link.attributes = vec![LinkAttribute::IfAlias(alias.to_owned())];
        self.0.request(Message::SetLink(link), 0)
    }

    /// The addresses of a device, each with whether we added it. That is known since Linux 5.18.
    pub(super) fn addresses(&mut self, index: u32) -> io::Result<Vec<(IpNet, bool)>> {
        let answers = self
            .0
            .dump(Message::GetAddress(AddressMessage::default()))?;
        let found = answers.into_iter().filter_map(|answer| match answer {
            Message::NewAddress(message) if message.header.index == index => {
                let address = message.attributes.iter().find_map(|a| match a {
                    AddressAttribute::Address(address) => Some(*address),
                    _ => None,
                });
                let ours = AddressAttribute::Protocol(PROTOCOL.into());
                let address = IpNet::new(address?, message.header.prefix_len).ok()?;
                Some((address, message.attributes.contains(&ours)))
            }
            _ => None,
        });
        Ok(found.collect())
    }

    /// Adds an address, and returns whether it was new.
    pub(super) fn add_address(&mut self, address: IpNet, index: u32) -> io::Result<bool> {
        let mut message = address_message(address, index);
        let origin = AddressAttribute::Protocol(PROTOCOL.into());
        message.attributes.push(origin);
        if address.addr().is_loopback() {
            message.header.scope = AddressScope::Host;
        }
        if address.addr().is_ipv6() {
            message.header.flags = AddressHeaderFlags::Nodad;
        }
        let request = Message::NewAddress(message);
        match self.0.request(request, NLM_F_CREATE | NLM_F_EXCL) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            added => added.inspect(|()| local::changed()).map(|()| true),
        }
    }

    pub(super) fn remove_address(&mut self, address: IpNet, index: u32) -> io::Result<()> {
        let request = Message::DelAddress(address_message(address, index));
        match self.0.request(request, 0) {
            Err(e) if e.raw_os_error() == Some(libc::EADDRNOTAVAIL) => Ok(()),
            removed => removed.inspect(|()| local::changed()),
        }
    }

    /// Our routes with these metrics, in all tables.
    pub(super) fn routes(&mut self, metrics: [u32; 2]) -> io::Result<BTreeSet<InterfaceRoute>> {
        let mut found = BTreeSet::new();
        self.0.each_route(Some(PROTOCOL.into()), |message| {
            found.extend(parse_route(message).filter(|route| metrics.contains(&route.metric)));
        })?;
        Ok(found)
    }

    pub(super) fn add_route(&mut self, route: &InterfaceRoute) -> io::Result<()> {
        let request = Message::NewRoute(route_message(route));
        self.0.request(request, NLM_F_CREATE | NLM_F_REPLACE)
    }

    /// Removes a route; a missing route is not an error.
    pub(super) fn remove_route(&mut self, route: &InterfaceRoute) -> io::Result<()> {
        match self.0.request(Message::DelRoute(route_message(route)), 0) {
            Err(e) if matches!(e.raw_os_error(), Some(libc::ESRCH | libc::ENODEV)) => Ok(()),
            removed => removed,
        }
    }
}

fn parse_link(answer: Message) -> Option<Link> {
    let Message::NewLink(message) = answer else {
        return None;
    };
    let mut link = Link {
        index: message.header.index,
        is_up: message.header.flags.contains(LinkFlags::Up),
        ..Link::default()
    };
    for attribute in message.attributes {
        match attribute {
            LinkAttribute::IfName(name) => link.name = name,
            LinkAttribute::IfAlias(alias) => link.alias = alias.trim_end_matches('\0').to_owned(),
            LinkAttribute::Mtu(mtu) => link.mtu = mtu,
            _ => {}
        }
    }
    Some(link)
}

fn address_message(address: IpNet, index: u32) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = family(address.addr().is_ipv4());
    message.header.prefix_len = address.prefix_len();
    message.header.index = index;
    message.attributes = vec![
        AddressAttribute::Local(address.addr()),
        AddressAttribute::Address(address.addr()),
    ];
    message
}

fn route_message(route: &InterfaceRoute) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = family(route.prefix.addr().is_ipv4());
    message.header.destination_prefix_length = route.prefix.prefix_len();
    message.header.protocol = PROTOCOL.into();
    message.header.kind = route
        .device
        .map_or(RouteType::BlackHole, |_| RouteType::Unicast);
    message.attributes = vec![
        RouteAttribute::Table(route.table),
        RouteAttribute::Destination(route.prefix.network().into()),
        RouteAttribute::Priority(route.metric),
    ];
    message
        .attributes
        .extend(route.device.map(RouteAttribute::Oif));
    message
}

fn parse_route(message: &RouteMessage) -> Option<InterfaceRoute> {
    let route = routing_tables::parse(message)?;
    Some(InterfaceRoute {
        table: route.to.0,
        prefix: route.to.1,
        metric: route.metric,
        device: route.hops.into_keys().next(),
    })
}
