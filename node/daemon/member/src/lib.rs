//! A member of a cluster: a process that serves the virtual gateways which it has a lease for.
//!
//! [`start`] assembles the components and returns them as a
//! [`RunningMember`](running::RunningMember). [`machine`] abstracts the host, so that the
//! simulation can substitute its own.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod addresses;
pub mod arbiter;
mod balance;
mod capabilities;
mod certificate_periods;
pub mod cleanup;
pub mod cluster;
mod conflicts;
mod connections;
pub mod decorator;
mod dispatch;
pub mod error;
pub mod failure;
pub mod fencer;
mod founding;
pub mod gateways;
mod guard;
pub mod health;
mod hooks;
mod kernel;
pub mod key_file;
mod keys;
mod log_events;
pub mod machine;
pub mod marked;
pub mod members_file;
mod network;
mod own_addresses;
pub mod own_certificate;
pub mod policy;
pub mod policy_file;
mod pools;
pub mod privileges;
mod process;
pub mod progress;
pub mod reach;
pub mod readiness;
pub mod recovery;
mod registration;
pub mod relay;
pub mod reload;
pub mod resolver;
mod routed;
pub mod running;
mod secrets;
pub mod start;
pub mod streamed;
pub mod time;
mod translation;
pub mod uplinks;
pub mod waiting;

pub use secrets::generate_secret;
