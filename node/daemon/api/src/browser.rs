//! The browser for which the console or the portal makes a call.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use tonic::codegen::http::HeaderMap;

/// The header in which the console names the address of its client.
const CLIENT_HEADER: &str = "x-evergate-client";

/// Stands for the client's address if the console names none.
pub const UNKNOWN_CLIENT: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0));

/// The address of the console's client.
pub fn client_address(headers: &HeaderMap) -> SocketAddr {
    let named = headers.get(CLIENT_HEADER).and_then(|v| v.to_str().ok());
    let named = named.and_then(|text| text.parse().ok());
    named.unwrap_or(UNKNOWN_CLIENT)
}
