//! IKE between one member and its peers: handshakes, rekeys, mobility and refusals.

mod algorithms;
mod datagrams;
mod decryption;
pub(crate) mod establish;
pub(crate) mod flood;
pub(crate) mod fragments;
mod ikev1;
mod initiation;
mod key_exchange;
pub(crate) mod liveness;
pub(crate) mod mobike;
mod nat;
mod outages;
mod reauthentication;
mod redirect;
pub(crate) mod refusals;
mod rekey;
mod replay_sync;
mod resumption;
pub(crate) mod tcp;
mod three_addresses;
mod unique;
