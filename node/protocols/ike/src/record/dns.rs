//! The name servers that a peer has given us.

use crate::wire::EncryptedResolver;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// DNS servers behind a tunnel, and what they are for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsSettings {
    /// The servers, in order of preference.
    pub servers: Vec<IpAddr>,
    /// Encrypted DNS servers (RFC 9464), in order of preference. They are preferred to the plain
    /// servers.
    pub encrypted: Vec<EncryptedResolver>,
    /// The domains that they resolve (RFC 8598); all, if there is none. Each is a valid host name,
    /// so it is safe in a command line.
    pub domains: Vec<String>,
}
