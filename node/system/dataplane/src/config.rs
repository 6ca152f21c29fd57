//! Data plane configuration.

use evergate_host::ProtectionConfig;
use ipnet::IpNet;

/// Configuration of a data plane.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlaneConfig {
    /// The device for protected prefixes, and the routing that leads to it.
    pub protection: ProtectionConfig,
    /// The device's MTU: the largest inner packet. At least 1280 where IPv6 is to pass.
    pub tun_mtu: u32,
    /// Port of IKE.
    pub ike_port: u16,
    /// Port of IKE and ESP in UDP.
    pub nat_port: u16,
    /// TCP port to listen on for peers (RFC 9329); `None` disables listening.
    pub tcp_port: Option<u16>,
    /// Maximum number of TCP connections.
    pub tcp_connections: usize,
    /// Maximum number of TCP connections per peer address.
    pub tcp_connections_per_address: usize,
    /// Addresses that many peers share. They are exempt from the per-address limit.
    pub shared_addresses: Vec<IpNet>,
    /// Interfaces on which the user-space plane exchanges ESP by AF_XDP. This is faster, and
    /// bypasses the host's firewall.
    pub fast_path: Vec<String>,
    /// Interfaces on which it exchanges the packets of tunnels in the same way.
    pub fast_path_inner: Vec<String>,
    /// Capacity of the event queue.
    pub event_queue: usize,
    /// Threads in each direction that packets are spread over, by flow; at least 1 and at most
    /// [`MAX_WORKERS`]: clamped.
    pub workers: usize,
    /// Whether workers have helpers all the time, and not only while they are saturated. For tests.
    pub always_spreads: bool,
}

evergate_catalog::limits! {
    /// Workers of the data plane. This is more than one device and one port can keep busy.
    pub const MAX_WORKERS: usize = 64;
    /// Maximum default number of workers. Each has buffers of some megabytes.
    const MAX_DEFAULT_WORKERS: usize = 16;
}

impl Default for PlaneConfig {
    fn default() -> Self {
        Self {
            protection: ProtectionConfig::default(),
            tun_mtu: 1400,
            ike_port: 500,
            nat_port: 4500,
            tcp_port: None,
            tcp_connections: 4096,
            tcp_connections_per_address: 64,
            shared_addresses: Vec::new(),
            fast_path: Vec::new(),
            fast_path_inner: Vec::new(),
            event_queue: 4096,
            always_spreads: false,
            workers: std::thread::available_parallelism()
                .map_or(1, |n| n.get().min(MAX_DEFAULT_WORKERS)),
        }
    }
}
