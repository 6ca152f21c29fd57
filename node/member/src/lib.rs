//! A member of a cluster: a process that serves the virtual gateways which it has a lease for.
//!
//! [`start`] assembles the components and returns them as a [`Running`](running::Running).
//! [`machine`] abstracts the host, so that the simulation can substitute its own.

mod abilities;
pub mod cluster;
mod cookies;
pub mod credentials;
pub mod decorator;
mod dispatch;
pub mod founding;
mod front;
pub mod gateways;
mod handovers;
pub mod health;
mod kernel;
mod keys;
pub mod machine;
mod network;
mod own;
pub mod policy;
pub mod ports;
mod process;
pub mod reach;
mod registration;
pub mod reload;
pub mod running;
pub mod start;
mod time;
