//! The drills: what a person would try on a lab bench, against real processes.

#[macro_use]
extern crate evergate_drill_attribute;

mod administration;
mod cluster;
mod combinations;
mod credentials;
mod data_plane;
mod failover;
mod harness;
mod ike;
mod installed;
mod kubernetes;
mod monitoring;
mod people;
mod scaling;
mod sites;

use evergate_cluster_tests::suite;

fn main() -> std::process::ExitCode {
    let mut drills = suite::declared();
    drills.extend(combinations::drills());
    suite::main(drills)
}
