//! Member-local state, shared by the virtual gateways the member serves.

use crate::clock::Clock;
use arc_swap::ArcSwap;
use std::{net::IpAddr, sync::Arc};

/// A member's ports, addresses and clock.
pub struct Local {
    /// Our UDP ports.
    pub ports: Ports,
    /// Addresses of this host that a peer could use.
    pub addresses: ArcSwap<Vec<IpAddr>>,
    /// The clock.
    pub clock: Arc<Clock>,
}

/// UDP ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ports {
    /// The IKE port.
    pub ike: u16,
    /// The NAT traversal port, for IKE and ESP.
    pub nat: u16,
}
