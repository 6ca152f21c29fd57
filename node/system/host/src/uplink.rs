//! Whether peers can be reached from this host: there is a route, and its next hop answers.
//!
//! The kernel sends the probes, by ARP or neighbour discovery. By default it would trust an entry
//! for up to 45 s, and not probe at all on a host that sends nothing.

use crate::{
    netlink::{family, ip},
    route_lookup::route_query,
    rtnl::Rtnl,
};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::{
    RouteNetlinkMessage as Message,
    neighbour::{
        NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
    },
    route::{RouteAttribute, RouteType},
};
use std::{
    collections::{BTreeSet, HashMap, HashSet},
    io,
    net::IpAddr,
    time::{Duration, Instant},
};

/// Interval between probes of a neighbour that answers.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which a neighbour that is no longer checked is forgotten.
const FORGET: Duration = Duration::from_secs(60);

/// A neighbour on a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Neighbour {
    /// The link's index.
    pub device: u32,
    /// The neighbour's address.
    pub address: IpAddr,
}

/// The next hop towards a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextHop {
    /// There is no route.
    None,
    /// Packets go to this neighbour, which may be the peer itself.
    Neighbour(Neighbour),
    /// There is a route, but no neighbour to probe, or the lookup gave no result.
    Other,
}

/// Looks up routes and probes neighbours, in the network namespace in which it was opened.
pub struct UplinkProbe {
    rtnl: Rtnl,
    /// The mark of outer packets: routes may depend on it.
    mark: u32,
    probed: HashMap<Neighbour, Instant>,
    /// The probed neighbours that have ever answered.
    answered: HashSet<Neighbour>,
}

impl UplinkProbe {
    /// Opens the netlink socket.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn open(mark: u32) -> io::Result<Self> {
        Ok(Self {
            rtnl: Rtnl::open()?,
            mark,
            probed: HashMap::new(),
            answered: HashSet::new(),
        })
    }

    /// Returns the next hop of outer packets to a peer, from an address of this host or from any.
    pub fn next_hop(&mut self, from: Option<IpAddr>, to: IpAddr) -> NextHop {
        let route = match self.rtnl.get(route_query(from, to, self.mark)) {
            Ok(Some(Message::NewRoute(route))) => route,
            // Each kind of route that discards packets has an error number of its own.
            Err(e) if e.raw_os_error().is_some() => return NextHop::None,
            _ => return NextHop::Other,
        };
        let mut device = None;
        let mut address = Some(to);
        for attribute in &route.attributes {
            match attribute {
                RouteAttribute::Oif(index) => device = Some(*index),
                RouteAttribute::Gateway(gateway) => address = ip(gateway),
                RouteAttribute::Encap(_) | RouteAttribute::Via(_) => return NextHop::Other,
                _ => {}
            }
        }
        match (route.header.kind, device.zip(address)) {
            (RouteType::Unicast, Some((device, address))) => {
                NextHop::Neighbour(Neighbour { device, address })
            }
            _ => NextHop::Other,
        }
    }

    /// Whether a neighbour has stopped answering. Also triggers a new probe. The kernel takes three
    /// seconds to declare a neighbour failed. Calls for the same neighbour must be far enough apart
    /// for it to answer.
    pub fn is_silent(&mut self, neighbour: Neighbour, now: Instant) -> bool {
        use NeighbourState::{
            Delay, Failed, Incomplete, Noarp, Permanent, Probe, Reachable, Stale,
        };
        let state = match self.rtnl.get(Message::GetNeighbour(message(neighbour))) {
            Ok(Some(Message::NewNeighbour(found))) => found.header.state,
            _ => NeighbourState::None,
        };
        self.probed.retain(|_, at| now.duration_since(*at) < FORGET);
        self.answered
            .retain(|known| self.probed.contains_key(known));
        self.answered
            .extend((state == Reachable).then_some(neighbour));
        let is_due = |at: &Instant| now.duration_since(*at) >= PROBE_INTERVAL;
        let mut request = message(neighbour);
        match state {
            Noarp | Permanent | Probe => return false,
            Incomplete => return true,
            Reachable | Stale | Delay if !self.probed.get(&neighbour).is_none_or(is_due) => {
                return false;
            }
            // The entry stays in use while it is probed.
            Reachable | Stale | Delay => request.header.state = Probe,
            _ => request.header.flags = NeighbourFlags::Use,
        }
        self.probed.insert(neighbour, now);
        let request = Message::NewNeighbour(request);
        if let Err(error) = self.rtnl.request(request, NLM_F_CREATE | NLM_F_REPLACE) {
            tracing::debug!(address = %neighbour.address, %error, "cannot probe a neighbour");
        }
        state == Failed
    }

    /// Whether a neighbour has answered at any call of [`Self::is_silent`].
    pub fn has_answered(&self, neighbour: Neighbour) -> bool {
        self.answered.contains(&neighbour)
    }

    /// The addresses in the kernel's cache of a link's neighbours, the confirmed ones first.
    pub fn cached_neighbours(&mut self, device: u32) -> Vec<IpAddr> {
        let all = self
            .rtnl
            .dump(Message::GetNeighbour(NeighbourMessage::default()));
        let entry = |message| match message {
            Message::NewNeighbour(entry) if entry.header.ifindex == device => Some(entry),
            _ => None,
        };
        let mut entries: Vec<_> = all.into_iter().flatten().filter_map(entry).collect();
        entries.retain(|entry| entry.header.state != NeighbourState::Noarp);
        entries.sort_by_key(|entry| match entry.header.state {
            NeighbourState::Reachable => 0,
            NeighbourState::Failed | NeighbourState::Incomplete => 2,
            _ => 1,
        });
        let address = |attribute| match attribute {
            NeighbourAttribute::Destination(NeighbourAddress::Inet(a)) => Some(IpAddr::V4(a)),
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(a)) => Some(IpAddr::V6(a)),
            _ => None,
        };
        entries
            .into_iter()
            .flat_map(|entry| entry.attributes)
            .filter_map(address)
            .collect()
    }

    /// The routers that this host's routes name.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn routers(&mut self) -> io::Result<BTreeSet<IpAddr>> {
        let mut routers = BTreeSet::new();
        self.rtnl.each_route(None, |route| {
            routers.extend(
                route
                    .attributes
                    .iter()
                    .filter_map(|attribute| match attribute {
                        RouteAttribute::Gateway(gateway) => ip(gateway),
                        _ => None,
                    }),
            );
        })?;
        Ok(routers)
    }
}

fn message(Neighbour { device, address }: Neighbour) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = family(address.is_ipv4());
    message.header.ifindex = device;
    message.attributes = vec![NeighbourAttribute::Destination(match address {
        IpAddr::V4(a) => NeighbourAddress::Inet(a),
        IpAddr::V6(a) => NeighbourAddress::Inet6(a),
    })];
    message
}
