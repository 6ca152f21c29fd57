//! Unsolicited events from a data plane.

use evergate_model::{Endpoints, InterfaceId, Transport};
use std::net::{IpAddr, SocketAddr};

/// An event reported by the plane through a bounded queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlaneEvent {
    /// An IKE message, without the non-ESP marker. Dropped and counted if the queue is full.
    Ike {
        /// The message's destination, source and transport.
        ends: Endpoints,
        /// The message.
        bytes: Vec<u8>,
    },
    /// A Child SA will soon be out of sequence numbers. Reported once until
    /// [`extend`](crate::DataPlane::extend).
    LowReservation {
        /// Inbound SPI of the Child SA.
        spi_in: u32,
        /// Number of sequence numbers left.
        remaining: u64,
        /// Peak rate so far, in packets per second.
        rate: u64,
    },
    /// An authentic ESP packet came by UDP or TCP from another address than the Child SA's. It is
    /// repeated every few seconds while such packets come. Advisory: nothing was changed.
    PeerMoved {
        /// Inbound SPI of the Child SA.
        spi_in: u32,
        /// The packet's source address.
        remote: SocketAddr,
        /// The transport it arrived on.
        transport: Transport,
    },
    /// An outgoing TCP connection was established or re-established.
    Connected {
        /// The nominal local endpoint.
        local: SocketAddr,
        /// The peer's endpoint.
        remote: SocketAddr,
    },
    /// ESP arrived with an unknown SPI. Rate-limited.
    UnknownSpi {
        /// The SPI.
        spi: u32,
        /// Destination address; port 0 for plain ESP.
        local: SocketAddr,
        /// Source address; port 0 for plain ESP.
        remote: SocketAddr,
    },
    /// A router has reported that a packet from this address exceeds the path MTU. Another member
    /// may have sent the packet. Rate-limited.
    TooBig {
        /// The source of the packet.
        local: IpAddr,
        /// The ICMP or ICMPv6 message, for [`report_too_big`](crate::DataPlane::report_too_big).
        message: Vec<u8>,
    },
    /// A protected packet had no sending Child SA. Rate-limited.
    NoChild {
        /// Inner source.
        src: IpAddr,
        /// Inner destination.
        dst: IpAddr,
        /// IP protocol.
        protocol: u8,
        /// Source and destination port, where they are known.
        ports: Option<(u16, u16)>,
        /// The tunnel interface that the packet was routed into.
        interface: Option<InterfaceId>,
    },
}

impl PlaneEvent {
    /// The interval in milliseconds at which [`Self::PeerMoved`] is repeated. The event may be
    /// lost, or reach an IKE SA that cannot move yet or is about to be replaced.
    pub(crate) const PEER_MOVED_AGAIN_MS: u64 = 3000;
}
