//! Tools for observing gateways from outside, shared by the drills, the demo and the benchmarks.
//!
//! This crate does not depend on the gateway, so changing the gateway does not rebuild the drills.

#[cfg(feature = "full")]
pub mod checker;
#[cfg(feature = "full")]
pub mod packet;
#[cfg(feature = "full")]
pub mod promise;
#[cfg(feature = "full")]
pub mod sa;
pub mod seen;
#[cfg(feature = "full")]
pub mod streams;
#[cfg(feature = "full")]
pub mod strongswan;
#[cfg(feature = "full")]
pub mod usage;
