//! A model check of the code that decides who may send: `docs/internals/model-check.md`.

mod disturbance;
mod host;
mod invariants;
mod keeper;
mod leader;
mod link;
mod log;
mod member;
mod message;
mod properties;
mod search;
mod setup;
mod time;
mod world;

use invariants::{
    ABLE_SUCCESSOR, AVAILABLE, GONE, HOLDOVER_YIELDS, NO_IV_TWICE, ONE_LEASE, RESUMES,
};
use properties::INVARIANTS;
use search::{Bound, Search};
use setup::{Plant, Setup};
use stateright::{Checker, HasDiscoveries, Model};
use std::collections::BTreeSet;

/// The smallest cluster in which the owner does not lead.
const FLOATING: Setup = Setup {
    has_arbiter: true,
    is_routed: false,
    first_leader: 1,
    plant: None,
};
const ROUTED: Setup = Setup {
    is_routed: true,
    ..FLOATING
};

const WITH_ONE: [&str; 6] = [
    "election", "takeover", "handover", "fencing", "deadline", "holdover",
];
const IN_A_SPLIT: [&str; 4] = ["holdover", "abstention", "withdrawal", "resumption"];

#[test]
fn one_disturbance_in_any_order() {
    let setups = Setup::all().filter(|s| s.has_arbiter || (!s.is_routed && s.first_leader == 0));
    verify(Bound::AnyOrder(1), setups, &WITH_ONE);
}

#[test]
fn two_disturbances_of_a_routed_gateway() {
    verify(Bound::InOrder(2), [ROUTED], &["promises"]);
}

#[test]
fn one_disturbance_in_a_split() {
    verify(Bound::Split(1), Setup::all(), &IN_A_SPLIT);
}

#[test]
#[ignore = "takes minutes; `cluster-tests/run everything` runs it"]
fn the_large_bound_of_the_model() {
    verify(Bound::AnyOrder(1), Setup::all(), &WITH_ONE);
    verify(Bound::InOrder(2), Setup::all(), &["holdover", "promises"]);
    let followers = Setup::all().filter(|setup| setup.first_leader == 1);
    verify(Bound::Split(2), followers, &IN_A_SPLIT);
}

#[test]
fn planted_bugs_are_found() {
    use Bound::{InOrder, Split};
    let leading = Setup {
        first_leader: 0,
        ..FLOATING
    };
    for (plant, setup, bound, invariant) in [
        (Plant::Reservation, FLOATING, InOrder(1), NO_IV_TWICE),
        (Plant::Lease, ROUTED, InOrder(1), ONE_LEASE),
        (Plant::Fencer, FLOATING, InOrder(1), ONE_LEASE),
        (Plant::Inherited, leading, InOrder(1), ONE_LEASE),
        (Plant::Promise, ROUTED, InOrder(2), ONE_LEASE),
        (Plant::Deaf, FLOATING, InOrder(1), HOLDOVER_YIELDS),
        (Plant::Deadline, FLOATING, InOrder(1), GONE),
        (Plant::Holdover, FLOATING, Split(1), AVAILABLE),
        (Plant::Unfit, FLOATING, Split(1), ABLE_SUCCESSOR),
        (Plant::Withdrawal, FLOATING, Split(1), RESUMES),
        (Plant::Resumption, FLOATING, Split(1), RESUMES),
    ] {
        let plant = Some(plant);
        let setup = Setup { plant, ..setup };
        let run = explore(Search { setup, bound }).discovery(INVARIANTS);
        let broken = run.and_then(|run| run.last_state().observer.broken);
        assert_eq!(broken, Some(invariant), "{plant:?}");
    }
}

/// Explores all states, or those up to the first that breaks an invariant.
fn explore(search: Search) -> impl Checker<Search> {
    let checker = search.checker().finish_when(HasDiscoveries::AnyFailures);
    let checker = checker.spawn_dfs().join();
    eprintln!("{} states: {search:?}", checker.unique_state_count());
    checker
}

/// Asserts that the invariants hold in all clusters, and that each situation arises in some.
fn verify(bound: Bound, setups: impl IntoIterator<Item = Setup>, situations: &[&str]) {
    let mut reached = BTreeSet::new();
    for setup in setups {
        let search = Search { setup, bound };
        let mut found = explore(search).discoveries();
        if let Some(run) = found.remove(INVARIANTS) {
            let broken = run.last_state().observer.broken.unwrap_or_default();
            search.print_trace(run.into_actions());
            panic!("this run breaks invariant {broken}");
        }
        reached.extend(found.into_keys());
    }
    for situation in situations {
        assert!(reached.contains(situation), "{bound:?} has no {situation}");
    }
}
