//! The RADIUS protocol for a network access server (NAS). This crate is independent of IKE.
//!
//! A [`Client`] sends requests to a group of servers, with retransmission and failover. A
//! [`Listener`] receives the requests of dynamic authorization, which [`dynamic`] interprets. Both
//! exchange [`Packet`]s.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod attribute;
mod channel;
mod client;
mod config;
pub mod dynamic;
mod listener;
mod log_events;
pub mod mppe;
mod network;
mod outcome;
mod packet;
mod server;
#[cfg(test)]
mod tests;
mod tls;

pub use attribute::{Attribute, Attributes, MAX_VALUE, Microsoft};
pub use client::Client;
pub use config::{ClientConfig, ServerConfig};
pub use listener::{Datagram, Listener};
pub use network::{Network, is_local};
pub use outcome::{Answer, Discard, ExchangeError, ServerAddress};
pub use packet::{Code, Packet, PacketError};
pub use server::ServerStatus;
pub use tls::{TLS_SECRET, TlsConfig};
