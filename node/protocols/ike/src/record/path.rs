//! The transport and addresses of an IKE SA and its Child SAs.

use evergate_model::{Endpoints, Transport};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// The network path of an SA: transport, addresses and NAT status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Path {
    /// UDP or TCP.
    pub transport: Transport,
    /// Our address and port.
    pub local: SocketAddr,
    /// The peer's address and port.
    pub remote: SocketAddr,
    /// We are behind a NAT.
    pub nat_local: bool,
    /// The peer is behind a NAT.
    pub nat_remote: bool,
}

impl Path {
    /// The endpoints for IKE messages.
    pub fn ends(&self) -> Endpoints {
        Endpoints {
            local: self.local,
            remote: self.remote,
            transport: self.transport,
        }
    }

    /// Whether ESP is encapsulated in UDP (RFC 7296 §2.23).
    pub fn encapsulated(&self) -> bool {
        self.transport == Transport::Udp && (self.nat_local || self.nat_remote)
    }

    /// Whether our NAT mapping needs keepalives. TCP mappings last longer and do not (RFC
    /// 9329 §6.6).
    pub fn wants_keepalives(&self) -> bool {
        self.transport == Transport::Udp && self.nat_local
    }
}
