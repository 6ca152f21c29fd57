//! Transports and endpoints of IKE and ESP.

use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// The transport for an IKE SA's messages and its Child SAs' packets.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum Transport {
    /// IKE over UDP; ESP over UDP or directly over IP.
    #[default]
    Udp,
    /// Both over one TCP connection (RFC 9329), with our role in it. The connection is not
    /// replicated: after a takeover, the originator opens a new one.
    Tcp(TcpEnd),
}

/// An end of a TCP connection. Rekeys do not change it (RFC 9329 §1.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TcpEnd {
    /// Opens the connection and reopens it when it breaks. Its port identifies the connection, and
    /// is used as the source port if possible.
    Originator,
    /// Accepts connections.
    Responder,
}

impl Transport {
    /// Whether it is TCP.
    pub fn is_tcp(self) -> bool {
        matches!(self, Self::Tcp(_))
    }
}

/// The addresses and transport of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Endpoints {
    /// Our address and port.
    pub local: SocketAddr,
    /// The peer's address and port.
    pub remote: SocketAddr,
    /// The transport protocol.
    pub transport: Transport,
}

impl Endpoints {
    /// Endpoints that use UDP.
    pub fn udp(local: SocketAddr, remote: SocketAddr) -> Self {
        Self {
            local,
            remote,
            transport: Transport::Udp,
        }
    }
}
