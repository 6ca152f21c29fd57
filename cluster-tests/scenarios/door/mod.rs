//! A change of the policy gets the same verdict at every entrance (invariant 18).

mod calls;
mod origins;

use evergate_cluster_tests::bad_changes::BadChange;
use evergate_config::{Config, parse};
use evergate_ike::policy::Policy;

fn parsed(text: &str) -> Config {
    parse(text, ".".as_ref()).expect("a valid document")
}

/// The entry of a bad change, in a document that is valid by itself.
fn alone(change: &BadChange) -> Config {
    parsed(&format!("[interfaces.nowhere]\n{}", change.toml()))
}

/// A policy with the entry of a bad change, although no document may have both.
fn with_entry(present: &Policy, change: &BadChange) -> Policy {
    let mut policy = present.clone();
    policy.take_entries(&alone(change).policy, |table, name| {
        (table, name) == (change.kind, change.name)
    });
    policy
}
