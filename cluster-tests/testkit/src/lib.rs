//! What the drills, the demo and the benchmarks have in common: they look at gateways from outside.
//!
//! Nothing of the gateway is in here, so that a change of it compiles no drill anew.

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
