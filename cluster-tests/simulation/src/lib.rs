//! Whole clusters, their peers and the network in one process, in virtual time, from one seed.
//!
//! - `conductor`: runs the threads of all processes one at a time, in an order determined by the
//!   seed.
//! - `host`, `plane`, `packet`, `wire`, `network`, `fencer`, `probes`: the parts of a simulated
//!   machine. `world`, `routing`, `traffic`: connect the machines.
//! - `layout`, `config`, `script`: the participants and the faults. `trial`: single faults whose
//!   cost is bounded. `resistance`: a peer that resists the end of its SAs.
//! - `checks`, `answers`, `holdover`, `secrecy`, `agreement`, `relaying`: the invariants.
//! - `links`, `splits`, `availability`: faults of the outer, inner and members' networks, and the
//!   oracle that says what must work during them.
//! - `directed`: runs in which a test decides what happens.
//! - `scaling`: figures for clusters of any size.

// The output is meant for humans, and bugs in the simulation itself panic.
#![allow(clippy::print_stdout)]

mod agreement;
mod answers;
mod availability;
mod checks;
mod conductor;
mod config;
pub mod directed;
mod fencer;
mod holdover;
mod host;
mod layout;
mod links;
mod network;
mod packet;
mod plane;
mod play;
mod probes;
mod relaying;
mod resistance;
mod routing;
pub mod scaling;
mod script;
mod secrecy;
pub mod seeds;
mod splits;
mod tokens;
mod trace;
mod traffic;
mod trial;
mod wire;
mod world;

/// Exit status of a simulation with a finding.
const FOUND: i32 = 1;

/// Ends the process without touching anything of the simulation.
#[allow(unsafe_code)]
fn leave(code: i32) -> ! {
    // SAFETY: it does not return.
    unsafe { libc::_exit(code) }
}
