//! Member-local state, shared by the virtual gateways the member serves.

use crate::clock::ClusterClock;
use arc_swap::ArcSwap;
use std::{net::IpAddr, sync::Arc};

/// A member's ports, addresses and clock.
pub struct LocalContext {
    /// Our UDP ports.
    pub ports: IkePorts,
    /// Addresses of this host that a peer could use.
    pub addresses: ArcSwap<Vec<IpAddr>>,
    /// The clock.
    pub clock: Arc<ClusterClock>,
}

/// UDP ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IkePorts {
    /// The IKE port.
    pub ike: u16,
    /// The NAT traversal port, for IKE and ESP.
    pub nat: u16,
}
