//! Serves one virtual gateway: its IKE SAs, their Child SAs, and peers that have none yet.
//!
//! A [`GatewayService`](service::GatewayService) serves one gateway in one epoch. [`serve`] takes
//! over the gateway's SAs and starts its tasks; begin reading there.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

// The service, and what it needs from its process.
pub mod clock;
pub mod log;
pub mod serve;
pub mod service;

// The path of an IKE message: to the responder if it has no SA yet, or else to the SA's worker.
pub mod admission;
pub mod redirect;
pub mod responder;
pub mod rights;
pub mod routing;
mod worker;

// Exchanges that we start: for the policy, and for an operator.
pub mod initiator;
pub mod operations;

// Established SAs.
pub mod accounting;
pub mod children;
pub mod dhcp;
pub mod lifetimes;
pub mod moves;
mod sweep;
pub mod takeover;

// Reports to operators.
pub mod events;
pub mod hooks;
mod log_events;
pub mod wireshark;
