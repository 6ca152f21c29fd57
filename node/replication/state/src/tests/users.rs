//! Users of the administration API, beside those of the policy.

use super::*;
use crate::{
    Bar, Refusal,
    limits::{MAX_REMOVED_USERS, MAX_USERS},
};
use evergate_ike::policy::User;

fn user(group: &str) -> User {
    User {
        groups: vec![group.to_owned()],
        ..User::default()
    }
}

fn set(state: &mut State, name: &str, expected: Option<&str>, group: Option<&str>) -> Outcome {
    let command = Command::SetUser {
        name: name.to_owned(),
        expected: expected.map(user).map(Box::new),
        user: group.map(user).map(Box::new),
    };
    apply(state, command)
}

#[test]
fn a_change_needs_the_user_as_it_is() {
    let mut state = State::default();
    let stale = Outcome::Refused(Refusal::StaleUser("carol".into()));
    assert_eq!(set(&mut state, "carol", None, Some("a")), Outcome::Applied);
    assert_eq!(set(&mut state, "carol", None, Some("b")), stale);
    assert_eq!(set(&mut state, "carol", Some("b"), None), stale);
    assert_eq!(
        set(&mut state, "carol", Some("a"), Some("b")),
        Outcome::Applied
    );
    assert_eq!(state.next_generation().user("carol"), Some(&user("b")));
    assert_eq!(set(&mut state, "carol", Some("b"), None), Outcome::Applied);
    assert_eq!(state.user_entry("carol"), None);
}

#[test]
fn a_user_of_the_policy_hides_one_that_was_added() {
    let mut state = State::default();
    for name in ["a", "c", "e"] {
        set(&mut state, name, None, Some("added"));
    }
    let users = ["b", "c", "d"].map(|name| (name.to_owned(), user("configured")));
    let command = Command::SetPolicy {
        author: String::new(),
        expected: state.policy_version(),
        policy: Arc::new(Policy {
            users: users.into_iter().collect(),
            ..Policy::default()
        }),
    };
    assert_eq!(apply(&mut state, command), Outcome::Applied);
    let after = |name| {
        let all = state.users_after(name);
        all.map(|(name, user)| format!("{name} {}", user.groups[0]))
            .collect::<Vec<_>>()
    };
    assert_eq!(
        after(Some("b")),
        ["c configured", "d configured", "e added"]
    );
    assert_eq!(after(None)[..2], ["a added", "b configured"]);
    assert_eq!(state.user("c"), Some(&user("configured")));
    assert_eq!(state.added_user("c"), Some(&user("added")));
}

#[test]
fn users_are_limited_but_can_still_be_changed() {
    let mut state = State::default();
    state.body.users = (0..MAX_USERS).map(|n| (n.to_string(), user("a"))).collect();
    let full = Outcome::Refused(Refusal::Limit("users"));
    assert_eq!(set(&mut state, "carol", None, Some("a")), full);
    assert_eq!(set(&mut state, "0", Some("a"), Some("b")), Outcome::Applied);
}

fn configure(state: &mut State, names: &[&str]) -> Outcome {
    let users = names.iter().map(|name| ((*name).to_owned(), user("a")));
    let command = Command::SetPolicy {
        author: String::new(),
        expected: state.policy_version(),
        policy: Arc::new(Policy {
            users: users.collect(),
            ..Policy::default()
        }),
    };
    apply(state, command)
}

#[test]
fn a_removed_user_stays_barred_until_it_is_added_again() {
    let mut state = State::default();
    set(&mut state, "added", None, Some("a"));
    set(&mut state, "hidden", None, Some("a"));
    configure(&mut state, &["configured", "hidden"]);
    set(&mut state, "added", Some("a"), None);
    set(&mut state, "unknown", None, None);
    configure(&mut state, &[]);
    let restored = restored(&state);
    let mut state = restored.next_generation();
    let names = ["added", "configured", "hidden", "unknown"];
    assert!(state.users_after(None).map(|(name, _)| name).eq(names));
    assert!(names.iter().all(|name| state.is_barred(name)));
    assert_eq!(state.bar("hidden"), Some(Bar::Removed));
    set(&mut state, "added", None, Some("a"));
    configure(&mut state, &["configured"]);
    apply(&mut state, Command::LiftBar("unknown".into()));
    assert_eq!(
        names.map(|n| state.is_barred(n)),
        [false, false, true, false]
    );
}

#[test]
fn too_many_removed_users_stop_new_names_but_no_removal() {
    let mut state = State::default();
    set(&mut state, "carol", None, Some("a"));
    state.body.bars.removed = (0..MAX_REMOVED_USERS).map(|n| n.to_string()).collect();
    let full = Outcome::Refused(Refusal::Limit("removed users"));
    assert_eq!(set(&mut state, "dave", None, Some("a")), full);
    assert_eq!(configure(&mut state, &["dave"]), full);
    assert_eq!(set(&mut state, "carol", Some("a"), None), Outcome::Applied);
    assert!(state.is_barred("carol") && state.is_barred("0"));
}

#[test]
fn no_policy_readmits_a_user_whom_an_operator_has_suspended() {
    let mut state = State::default();
    configure(&mut state, &["uma"]);
    apply(&mut state, Command::SuspendUser("uma".into()));
    for names in [&["uma"][..], &[], &["uma"]] {
        configure(&mut state, names);
        assert!(state.is_barred("uma"));
    }
    apply(&mut state, Command::LiftBar("uma".into()));
    configure(&mut state, &["uma"]);
    assert!(!state.is_barred("uma"));
}
