//! Tunnel interfaces, for route-based tunnels.

use super::ChildConfig;
use evergate_model::InterfaceId;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// A device for the children that name it. The host's routes decide what enters it, and their
/// selectors protect no prefixes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelInterface {
    /// The device's name.
    pub name: String,
    /// The interface's addresses, with their prefix lengths.
    pub addresses: Vec<IpNet>,
    /// The interface's MTU in bytes.
    pub mtu: u16,
    /// Networks that are routed into it.
    pub routes: Vec<IpNet>,
    /// Networks that are dropped while there is no better route to them.
    pub blackholes: Vec<IpNet>,
    /// The routing table for `routes` and `blackholes`.
    pub table: u32,
    /// Whether packets to `routes` and `blackholes` may leave only through tunnels, regardless of
    /// the host's routes.
    #[serde(default)]
    pub exclusive: bool,
}

impl ChildConfig {
    /// The ID of its interface, if it is route-based.
    pub fn interface_id(&self) -> Option<InterfaceId> {
        self.interface.as_deref().map(InterfaceId::of)
    }
}
