//! A member of a cluster: a process that serves the virtual gateways which it has a lease for.
//!
//! [`start`] puts its parts together, and yields them as one [`Running`](running::Running).
//! [`machine`] is what a member has of the machine that it runs on: the simulation puts one of its
//! own there.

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
