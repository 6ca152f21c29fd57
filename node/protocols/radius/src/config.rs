//! The settings of a client.

use crate::{attribute::Attributes, tls::TlsConfig};
use evergate_model::Secret;
use std::{net::IpAddr, time::Duration};

/// The servers of a client, and how long it waits for them.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// The servers, the preferred one first.
    pub servers: Vec<ServerConfig>,
    /// The addresses to send from: the first of a server's family that this host has. Without one
    /// of that family, the routes choose.
    pub sources: Vec<IpAddr>,
    /// Set if requests go over TLS instead of UDP.
    pub tls: Option<TlsConfig>,
    /// The wait for an answer after each transmission.
    pub timeout: Duration,
    /// Transmissions to one server before the next is asked.
    pub tries: u32,
    /// The wait for a server that has answered before in the same conversation, and may be waiting
    /// for a person.
    pub conversation_timeout: Duration,
    /// The time for which an unresponsive server is tried last, if Status-Server is not available.
    pub dead_time: Duration,
    /// The attributes of Status-Server requests (RFC 5997); `None` to send none.
    pub status: Option<Attributes>,
}

/// One server.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// The server's address or host name.
    pub host: String,
    /// The server's port.
    pub port: u16,
    /// The shared secret.
    pub secret: Secret,
}
