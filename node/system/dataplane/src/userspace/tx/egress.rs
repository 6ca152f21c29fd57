//! Egress of sealed packets: socket or connection, destination and size limit.

use crate::{
    Encapsulation,
    sockets::SocketRole,
    userspace::{
        child::UserspaceChild,
        context::{BatchTime, PlaneContext},
        path::PeerPath,
        tcp::TcpEndpoints,
        wesp,
    },
};
use evergate_esp::{packet::InnerPacket, protocol, tunnel, wesp::Carrier};
use evergate_host::hop::Hop;
use evergate_model::TcpEnd;
use std::net::{IpAddr, SocketAddr};

/// The parameters for sending one packet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct TxDestination {
    pub(crate) egress: Egress,
    pub(crate) remote: SocketAddr,
    pub(crate) local: IpAddr,
    pub(crate) traffic_class: u8,
    /// The firewall mark, if it is not just the plane's.
    pub(crate) mark: Option<u32>,
    /// The packet exceeds the path MTU and may be fragmented.
    pub(crate) fragmentable: bool,
    /// The next hop, if the fast path may send the packet in place of its socket.
    pub(crate) hop: Option<Hop>,
    /// The carrier of the packet, if it is wrapped.
    pub(crate) wesp: Option<Carrier>,
}

/// The socket or connection that a packet is sent on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Egress {
    /// One of the worker's outer sockets.
    Socket(usize),
    /// A TCP connection.
    Tcp(TcpEndpoints, TcpEnd),
}

/// Returns the destination for an inner packet of this traffic class, or `None` if there is no
/// socket for the address family.
pub(crate) fn destination(
    shared: &PlaneContext,
    worker: usize,
    child: &UserspaceChild,
    path: &PeerPath,
    class: u8,
    clock: &BatchTime,
) -> Option<TxDestination> {
    let outer = &path.outer;
    let mut remote = outer.remote;
    let set = child.steering().marks.set_mark_out;
    let mark = (!set.is_none()).then_some(shared.config.protection.mark | set.value);
    let socket = |role| {
        shared
            .sockets
            .of(worker)
            .index(role, outer.remote.is_ipv4())
    };
    let egress = match outer.encapsulation {
        Encapsulation::Udp => Egress::Socket(socket(SocketRole::Nat)?),
        Encapsulation::None if child.wesp => {
            remote.set_port(0);
            Egress::Socket(socket(SocketRole::Wesp)?)
        }
        Encapsulation::None => {
            // A raw socket would interpret the port as a protocol.
            remote.set_port(0);
            Egress::Socket(socket(SocketRole::Esp)?)
        }
        Encapsulation::Tcp(end) => Egress::Tcp(
            TcpEndpoints {
                local: outer.local,
                remote,
            },
            end,
        ),
    };
    // Next hops are looked up for the plane's own mark.
    let is_simple = match outer.encapsulation {
        Encapsulation::Udp => remote.port() != 0,
        Encapsulation::None => !child.wesp,
        Encapsulation::Tcp(_) => false,
    } && mark.is_none();
    let fast_path = shared.fast_path.as_ref().filter(|_| is_simple);
    let hop = fast_path.and_then(|fast_path| fast_path.hop(path, clock.ms));
    Some(TxDestination {
        egress,
        remote,
        local: outer.local.ip(),
        traffic_class: match child.transport {
            None => tunnel::outwards(child.headers, class),
            // Transport mode keeps the packet's own header.
            Some(_) => class,
        },
        mark,
        fragmentable: false,
        hop,
        wesp: wesp::outbound(child, outer),
    })
}

impl TxDestination {
    /// Adapts the destination so that the IP stack can fragment the packet.
    pub(crate) fn fragmentable(self) -> Self {
        Self {
            fragmentable: true,
            hop: None,
            ..self
        }
    }
}

/// Whether a packet is one of this path's own outer packets. If the route to the peer leads into
/// the peer's tunnel, such a packet would loop and grow with each pass.
pub(crate) fn is_own(shared: &PlaneContext, path: &PeerPath, packet: &InnerPacket) -> bool {
    let outer = &path.outer;
    let packet = &packet.selectors;
    let is_ours = |(port, _)| port == outer.local.port() || port == shared.config.nat_port;
    (packet.source, packet.destination) == (outer.local.ip(), outer.remote.ip())
        && match packet.protocol {
            protocol::ESP | protocol::WESP => true,
            // Later fragments have no ports.
            protocol::UDP => packet.ports.is_none_or(is_ours),
            _ => false,
        }
}

/// Queries the kernel for the path MTU. Falls back to the standard Ethernet MTU; the next error
/// triggers a new query.
pub(crate) fn query_path_mtu(shared: &PlaneContext, path: &PeerPath) -> u32 {
    let from = path.outer.local.ip();
    let to = path.outer.remote.ip();
    shared.sockets.path_mtu(from, to).unwrap_or_else(|error| {
        tracing::debug!(%to, %error, "path MTU is not known");
        1500
    })
}
