//! The names of the leak filter's table, and of its sets and counters.

use super::layout::family_of;
use ipnet::IpNet;

/// What the names of all such tables begin with. The tunnel device follows, since a host may have
/// several members.
pub(super) const TABLE_PREFIX: &str = "evergate-clear-";

/// The interval sets, each for IPv4 and IPv6: the protected prefixes that no hash set has.
pub(super) const NETS: [&str; 2] = ["nets4", "nets6"];
/// The same without a default route, whether that is one prefix or two.
pub(super) const NARROW: [&str; 2] = ["narrow4", "narrow6"];
/// The networks of exclusive interfaces.
pub(super) const ROUTED: [&str; 2] = ["routed4", "routed6"];
/// Our side of the tunnels.
pub(super) const DESTINATIONS: [&str; 2] = ["local4", "local6"];
/// The parts of it that lie within remote networks.
pub(super) const EXCEPTIONS: [&str; 2] = ["own4", "own6"];
/// The addresses of the virtual gateways.
pub(super) const GATEWAYS: [&str; 2] = ["gateways4", "gateways6"];

/// The counter of the packets that have arrived outside their tunnel.
pub(super) const UNPROTECTED: &str = "unprotected";

/// The hash set for the protected prefixes of a length.
pub(super) fn hash_set(length: IpNet) -> String {
    format!("{}_{}", NETS[family_of(length)], length.prefix_len())
}

/// A counter that counts nothing. By it, a member knows its table after `tun` has changed.
pub(super) fn label(route_table: u32) -> String {
    format!("route_table_{route_table}")
}
