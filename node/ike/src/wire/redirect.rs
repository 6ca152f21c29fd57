//! The data of REDIRECT and REDIRECTED_FROM (RFC 5685 §9.2, §9.3).

use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// The gateway that a redirect names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GatewayIdentity {
    /// Its address.
    Address(IpAddr),
    /// Its host name, which the client resolves.
    Name(String),
}
