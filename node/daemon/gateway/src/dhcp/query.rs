//! A query to DHCP servers, and its results.

use evergate_ike::policy::DhcpServers;
use std::{io, net::Ipv4Addr, time::Duration};

/// A request to the DHCP servers of a pool.
pub struct DhcpQuery {
    /// The servers, with the relay address if the policy gives one.
    pub servers: DhcpServers,
    /// The name by which the servers know the client. The name is the same on all members.
    pub client: String,
    /// The address to extend, and the server that has leased it; `None` for a new lease.
    pub extends: Option<(Ipv4Addr, Ipv4Addr)>,
    /// Tests whether a peer already has an address. A server that has lost its leases may offer
    /// such an address.
    pub is_in_use: Box<dyn Fn(Ipv4Addr) -> bool + Send + Sync>,
}

/// A server's acknowledgement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DhcpGrant {
    /// The leased address.
    pub address: Ipv4Addr,
    /// The server's identifier.
    pub server: Ipv4Addr,
    /// The DNS servers in the acknowledgement.
    pub dns: Vec<Ipv4Addr>,
    /// The time after which the lease should be renewed (T1).
    pub renewal: Duration,
    /// The duration of the lease.
    pub lifetime: Duration,
}

/// The reason why there is no lease.
#[derive(Debug, thiserror::Error)]
pub enum DhcpError {
    /// No server has answered.
    #[error(
        "no server answers: the DHCP server is down, has no address left, or does not serve the relay address"
    )]
    Silent,
    /// The server has sent DHCPNAK, with this message.
    #[error("the server refuses the request{}", if .0.is_empty() { String::new() } else { format!(" ({:?})", .0) })]
    Refused(String),
    /// The servers keep offering an address that another peer has.
    #[error("the server offers {0}, which another peer has: the server may have lost its leases")]
    InUse(Ipv4Addr),
    /// The request could not be sent.
    #[error("cannot send from port 67 of {0}: {1}")]
    Socket(Ipv4Addr, io::Error),
    /// The host has no address in the servers' network.
    #[error("the pool needs dhcp.relay_address, or the address of a server in dhcp.servers")]
    NoRelayAddress,
}
