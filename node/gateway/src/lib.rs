//! Serves one virtual gateway: its IKE SAs, their Child SAs, and peers that have none yet.
//!
//! A [`GatewayService`](service::GatewayService) serves one gateway in one epoch. It is built from
//! process-wide components ([`ServiceParts`](service::ServiceParts)), including the replicated log
//! and the authenticator, both behind traits. [`serve`] takes over its SAs and starts its workers,
//! [`routing`] delivers messages to them, [`operations`] delivers operator commands, and [`events`]
//! reports what happens.

pub mod acquire;
pub mod admission;
pub mod authenticator;
pub mod children;
pub mod clock;
pub mod counters;
pub mod cover;
pub mod destinations;
pub mod dhcp;
pub mod endings;
pub mod events;
pub mod exchanges;
pub mod half_open;
pub mod hooks;
mod inactivity;
mod initiation;
mod initiator;
mod inits;
pub mod local;
pub mod log;
mod log_events;
mod logins;
mod mailbox;
pub mod missing;
mod narrowed;
mod one_sided;
pub mod operations;
mod outer;
pub mod protection;
pub mod rate;
pub mod redirect;
mod replay_edges;
mod replay_sync;
pub mod reservations;
pub mod responder;
mod resumption;
pub mod routing;
pub mod serve;
pub mod service;
pub mod sessions;
pub mod standby;
mod standing;
mod strays;
pub mod trace;
mod transport;
pub mod uncovered;
pub mod unresponsive;
mod volume;
mod walk;
pub mod wireshark;
mod worker;
