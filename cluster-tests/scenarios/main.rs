//! Scenarios: directed tests of real members and their admin API, in one process and in virtual
//! time (`docs/internals/simulation.md`).

mod access;
mod cuts;
mod doctor;
mod door;
mod harness;
mod leases;
mod membership;
mod operators;
mod placement;
mod policy;
mod shared;
mod splits;
mod takeover;
