//! Two planes in network namespaces, with real packets between them.

#![allow(clippy::disallowed_methods, reason = "tests start plain tasks")]
#![allow(clippy::unwrap_used)]

mod alias;
mod control;
mod fast_path;
mod gateways;
mod guard;
mod handover;
mod headers;
mod helpers;
mod iptfs;
mod packets;
mod policy;
mod rights;
mod sizes;
mod streams;
mod wesp;
mod workers;
