//! HTTP/1 with one request for each connection, and bounds on all that the other end controls; and
//! the connections of [`grpc`].
//!
//! No server or client here is generic, so hyper's connections are compiled once for all callers.

pub mod client;
pub mod grpc;
pub mod server;
