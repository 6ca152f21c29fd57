//! Tests of login throttling after failed logins.

use super::{unique::half_open, *};
use crate::{LoginAttempt, LoginScope, MAX_LOGIN_COUNTS, Refusal};
use evergate_ike::record::{AnyPhase, HalfOpenStep, Login};

fn attempt(user: &str, address: &str) -> LoginAttempt {
    LoginAttempt {
        user: user.into(),
        address: address.parse().ok(),
        hides_name: false,
    }
}

/// The command for the second revision of a half-open SA.
pub(super) fn step(sa: u64) -> Command {
    let before = half_open(sa);
    let mut after = half_open(sa);
    after.revision = 2;
    after.inbound.answer(1, vec![vec![7]]);
    let step = Box::new(HalfOpenStep::between(&before, &after).unwrap());
    Command::AdvanceHalfOpen { epoch: 1, step }
}

/// Whether an attempt at this time in milliseconds learns its result.
fn tries(state: &mut State, at: u64, attempt: LoginAttempt, failed: bool) -> bool {
    let outcome = apply_at(state, at, Command::AttemptLogin { attempt, failed });
    outcome != Outcome::Refused(Refusal::Throttled)
}

/// Counts how many of a thousand guesses, one every 100 ms, learn their result.
fn guesses(state: &mut State, of: impl Fn(u64) -> LoginAttempt) -> usize {
    (0..1000)
        .filter(|n| tries(state, n * 100, of(*n), true))
        .count()
}

#[test]
fn guesses_are_slowed_for_a_name_a_source_and_both() {
    let one = |_| attempt("carol", "203.0.113.1");
    let many_sources = |n| attempt("carol", &format!("10.0.{}.{}", n / 256, n % 256));
    let many_names = |n| attempt(&format!("u{n}"), &format!("2001:db8:0:{:x}::{n}", n % 256));
    assert_eq!(guesses(&mut State::new(), one), 5 + 3);
    assert_eq!(guesses(&mut State::new(), many_sources), 20 + 16);
    assert_eq!(guesses(&mut State::new(), many_names), 30 + 33);
    assert_eq!(
        guesses(&mut State::new(), |_| attempt("carol", "shared")),
        20 + 16
    );
}

#[test]
fn a_right_guess_waits_like_a_wrong_one_but_not_for_good() {
    let mut state = State::new();
    let there = || attempt("carol", "203.0.113.1");
    let answered = (0..50).filter(|_| tries(&mut state, 0, there(), true));
    assert_eq!(answered.count(), 5);
    assert!(!tries(&mut state, 29_000, there(), false));
    assert!(tries(
        &mut state,
        29_000,
        attempt("carol", "203.0.113.2"),
        false
    ));
    assert!(tries(&mut state, 30_000, there(), false));
}

#[test]
fn no_attack_keeps_a_user_out_of_a_familiar_place() {
    let mut state = taken();
    let mut record = established(1, 2, "carol", vec![], vec![]);
    record.phase.established_mut().unwrap().login = Some(Box::new(Login {
        user: "carol".into(),
        device: identity("laptop"),
        radius: None,
        account: None,
        session: 1,
        grant: Default::default(),
    }));
    let home = record.path.remote.ip().to_string();
    assert_eq!(
        apply(&mut state, put(1, vec![half_open(1)])),
        Outcome::Applied
    );
    assert_eq!(apply(&mut state, put(1, vec![record])), Outcome::Applied);
    for n in 0..100 {
        tries(
            &mut state,
            0,
            attempt("carol", &format!("10.0.0.{n}")),
            true,
        );
    }
    assert!(!tries(
        &mut state,
        0,
        attempt("carol", "203.0.113.9"),
        false
    ));
    assert!(tries(&mut state, 0, attempt("carol", &home), false));
}

#[test]
fn an_operator_ends_the_wait_of_a_name_or_a_network() {
    let scope = |user: Option<&str>, source: &str| LoginScope {
        user: user.map(Into::into),
        source: source.parse().ok(),
    };
    for (of, is_over) in [
        (scope(Some("carol"), ""), true),
        (scope(None, "203.0.113.0/24"), true),
        (scope(Some("dave"), "198.51.100.0/24"), false),
    ] {
        let mut state = State::new();
        let there = || attempt("carol", "203.0.113.1");
        (0..5).for_each(|_| assert!(tries(&mut state, 0, there(), true)));
        apply_at(&mut state, 0, Command::ForgetLoginFailures(of));
        assert_eq!(tries(&mut state, 0, there(), false), is_over);
    }
}

#[test]
fn a_flood_of_names_is_bounded_and_frees_nobody() {
    let mut state = State::new();
    let there = || attempt("carol", "203.0.113.1");
    (0..5).for_each(|_| assert!(tries(&mut state, 0, there(), true)));
    for n in 0..MAX_LOGIN_COUNTS * 3 / 2 {
        tries(&mut state, 0, attempt(&format!("{n:05}"), "shared"), true);
    }
    assert!(state.to_snapshot().len() < MAX_LOGIN_COUNTS * 11);
    assert!(!tries(&mut state, 0, there(), false));
}

#[test]
fn a_step_applies_once_and_only_to_its_record() {
    let mut state = taken();
    let is_stale = |outcome| matches!(outcome, Outcome::Refused(Refusal::StaleRevision { .. }));
    assert!(is_stale(apply(&mut state, step(1))));
    apply(&mut state, put(1, vec![half_open(1)]));
    assert_eq!(apply(&mut state, step(1)), Outcome::Applied);
    let response = state.sa(SaId(1)).unwrap().inbound.response(1);
    assert_eq!(response, Some(&vec![vec![7]]));
    assert!(is_stale(apply(&mut state, step(1))));
}

#[test]
fn a_refund_returns_its_own_attempt_and_no_failure() {
    let mut state = State::new();
    let there = || attempt("carol", "203.0.113.1");
    (0..4).for_each(|_| assert!(tries(&mut state, 0, there(), true)));
    for n in 0..1000 {
        for attempt in [there(), attempt(&format!("u{n}"), "203.0.113.1")] {
            assert!(tries(&mut state, 0, attempt.clone(), true));
            apply_at(&mut state, 0, Command::RefundLogin { attempt, count: 1 });
        }
    }
    assert!(tries(&mut state, 0, there(), true) && !tries(&mut state, 0, there(), true));
}

#[test]
fn an_outer_name_is_counted_only_with_its_source() {
    let outer = |user: &str, address: &str| LoginAttempt {
        hides_name: true,
        ..attempt(user, address)
    };
    let many_names = |n| outer(&format!("u{n}"), "203.0.113.1");
    assert_eq!(guesses(&mut State::new(), many_names), 30 + 33);
    let one_name = |_| outer("anonymous", "203.0.113.1");
    assert_eq!(guesses(&mut State::new(), one_name), 30 + 33);
    let mut state = State::new();
    let others = |n| outer("anonymous", &format!("10.0.0.{}", n % 99));
    guesses(&mut state, others);
    assert!(tries(
        &mut state,
        99_999,
        outer("anonymous", "203.0.113.1"),
        true
    ));
}

#[test]
fn a_few_guessing_addresses_keep_no_user_out_of_a_new_place() {
    let mut state = State::new();
    for second in 0..600 {
        for n in 0..8 {
            let guesser = attempt("carol", &format!("10.0.0.{n}"));
            tries(&mut state, second * 1000, guesser, true);
        }
        let user = attempt("carol", "203.0.113.1");
        assert!(tries(&mut state, second * 1000, user, false), "at {second}");
    }
}
