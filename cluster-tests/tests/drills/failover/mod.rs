//! A member dies, and its tunnels go on with each feature that they use.

mod connections;
mod crash_detection;
mod eap;
pub(crate) mod exchanges;
mod features;
mod fencer;
mod fragments;
mod hooks;
mod hybrid;
mod impatience;
mod kernel;
mod kills;
mod many;
mod ppk;
mod reauthentication;
mod restart;
mod resumption;
mod roaming;
pub(crate) mod takeover;
mod tcp;
mod translation;
mod transport;
mod unique;
mod volume;
mod window;
