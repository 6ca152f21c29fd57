//! Configuration for routing protected prefixes to the tunnel device.

/// The tunnel device, and the rule and table that lead to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProtectionConfig {
    /// Name of the device that protected prefixes are routed to.
    pub tun_name: String,
    /// The non-zero mark that keeps outer packets from being routed into the tunnel.
    pub mark: u32,
    /// The bits that this mark uses. The rest are free for other programs.
    pub mark_mask: u32,
    /// Routing table for protected prefixes.
    pub route_table: u32,
    /// Priority of the rule that leads to the table.
    pub rule_priority: u32,
    /// Whether firewall rules clamp the TCP MSS in tunnels, because the data plane does not.
    pub clamps_mss: bool,
}

impl Default for ProtectionConfig {
    fn default() -> Self {
        Self {
            tun_name: "evergate0".into(),
            mark: 0xE6,
            mark_mask: u32::MAX,
            route_table: 220,
            rule_priority: 220,
            clamps_mss: false,
        }
    }
}
