//! The networks against which limits count an address. In IPv4 both are the address itself.

use ipnet::IpNet;
use std::net::IpAddr;

/// The addresses that one host may have: in IPv6, a /64.
pub fn host(address: IpAddr) -> IpNet {
    network(address, 64)
}

/// The addresses that a provider may give to one customer: in IPv6, a /56.
pub fn site(address: IpAddr) -> IpNet {
    network(address, 56)
}

fn network(address: IpAddr, ipv6_prefix_len: u8) -> IpNet {
    match address.to_canonical() {
        v6 @ IpAddr::V6(_) => IpNet::new_assert(v6, ipv6_prefix_len).trunc(),
        v4 @ IpAddr::V4(_) => v4.into(),
    }
}
