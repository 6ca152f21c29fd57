//! A prefix whose traffic must not leave unprotected.

use ipnet::IpNet;
use std::net::IpAddr;

/// A destination prefix and its policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProtectedPrefix {
    /// The prefix.
    pub prefix: IpNet,
    /// Preferred source address of this host's own packets to the prefix.
    pub source: Option<IpAddr>,
    /// Exempts the prefix from a shorter protected one that contains it. Needed for local networks
    /// when the peer's side is everything (`0.0.0.0/0`), or packets to them would be routed back
    /// into the tunnel.
    pub bypass: bool,
}
