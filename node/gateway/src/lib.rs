//! Serves one virtual gateway: its IKE SAs, their Child SAs, and peers that have none yet.
//!
//! A [`Service`](service::Service) serves one gateway in one epoch. It is built from process-wide
//! components ([`Parts`](service::Parts)), including the replicated log and the authenticator, both
//! behind traits. [`serve`] takes over its SAs and starts its workers, [`routing`] delivers
//! messages to them, [`operations`] delivers operator commands, and [`events`] reports what
//! happens.

pub mod admission;
pub mod authenticator;
pub mod children;
pub mod clock;
pub mod counters;
pub mod cover;
pub mod events;
pub mod exchanges;
mod further;
pub mod half_open;
pub mod hooks;
mod initiation;
mod inits;
pub mod lacking;
pub mod local;
pub mod log;
mod mailbox;
pub mod newcomers;
mod one_sided;
pub mod operations;
mod outer;
pub mod protection;
mod rate;
mod received;
pub mod reservations;
pub mod routing;
pub mod serve;
pub mod service;
mod starter;
mod transport;
pub mod trap;
mod volume;
pub mod wireshark;
mod worker;
