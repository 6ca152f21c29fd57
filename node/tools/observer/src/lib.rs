//! Observation of a gateway from outside: a checker for captured traffic, and a parser for
//! strongSwan's list of SAs. `evergate demo` bases its report on them, and so do the tests.
//!
//! This crate shares no code with the gateway, so a bug in the gateway cannot hide itself here.

pub mod checker;
pub mod packet;
pub mod sa;
pub mod seen;
pub mod streams;
pub mod strongswan;
