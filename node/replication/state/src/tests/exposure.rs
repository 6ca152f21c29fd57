//! The declaration of a compromise, and the secrets that stay exposed.

use super::*;
use crate::{
    Compromise, KeyId, SaKey,
    SecretKind::{self, *},
};
use evergate_ike::policy::{self, SharedSecret, User};

pub(super) fn declare() -> Command {
    Command::DeclareCompromise(Box::new(Compromise {
        member: "stolen".into(),
        date: UnixMillis(7),
        secrets: [(); 3].map(|()| secret("fresh")),
    }))
}

fn secret(text: &str) -> Secret {
    Secret::new(text.into())
}

fn with_password(password: &str) -> User {
    User {
        nt_hash: Some(secret(password)),
        ..User::default()
    }
}

/// A policy with these pre-shared keys, a PPK and a user.
fn policy(keys: &[(&str, &str)]) -> Policy {
    let keys = keys.iter().map(|(name, key)| SharedSecret {
        name: (*name).into(),
        ids: vec![],
        secret: secret(key),
    });
    Policy {
        secrets: keys.collect(),
        ppks: vec![policy::Ppk {
            name: "ppk".into(),
            ids: vec![],
            secret: secret("ppk"),
        }],
        users: [("bob".to_owned(), with_password("of bob"))]
            .into_iter()
            .collect(),
        ..Policy::default()
    }
}

fn set(state: &mut State, policy: Policy) {
    let set = Command::SetPolicy {
        expected: state.policy_version(),
        policy: Arc::new(policy),
        author: String::new(),
    };
    assert_eq!(apply(state, set), Outcome::Applied);
}

fn set_password(state: &mut State, password: &str) -> Outcome {
    let set = Command::SetUser {
        name: "alice".into(),
        expected: state.added_user("alice").cloned().map(Box::new),
        user: Some(Box::new(with_password(password))),
    };
    apply(state, set)
}

/// A state whose key "a" was "first" in an earlier version.
fn in_use() -> State {
    let mut state = taken();
    set(&mut state, policy(&[("a", "first")]));
    set(&mut state, policy(&[("a", "second")]));
    set_password(&mut state, "of alice");
    for command in [
        pki::add(0),
        keys::announce("a", 1, &[KeyId([1; 8])]),
        rotate(SecretPurpose::Tickets, 0, 1),
        administration::token("t", 1000),
        enrolments::invite("new", 1000),
        console::code(),
        put(1, vec![established(1, 1, "peer", vec![], vec![])]),
    ] {
        assert_eq!(apply(&mut state, command), Outcome::Applied);
    }
    state
}

fn compromised() -> State {
    let mut state = in_use();
    assert!(state.secrets_in_use().is_none());
    assert_eq!(apply(&mut state, declare()), Outcome::Applied);
    state
}

fn exposed(state: &State) -> Vec<(SecretKind, String)> {
    let secrets = state.secrets_in_use().unwrap();
    let all = secrets.exposed().into_iter();
    all.map(|(kind, name)| (kind, name.to_owned())).collect()
}

#[test]
fn a_compromise_voids_what_the_cluster_has_made() {
    let state = compromised();
    assert!(state.ending(SaKey::Ike(SaId(1))).is_some());
    assert_eq!(state.api_tokens().count() + state.enrolments().count(), 0);
    assert_eq!(state.body.console, crate::ConsoleSessions::default());
    for purpose in SecretPurpose::ALL {
        let valid = Vec::from_iter(state.secrets().of(purpose).valid());
        assert_eq!(valid, [&secret("fresh")]);
    }
}

#[test]
fn a_secret_is_listed_until_it_is_replaced() {
    let mut state = compromised();
    let all = [
        (ClusterKey, "a"),
        (UsersCa, ""),
        (PreSharedKey, "a"),
        (Ppk, "ppk"),
        (Password, "alice"),
        (Password, "bob"),
    ];
    let all = all.map(|(kind, name)| (kind, name.to_owned()));
    assert_eq!(exposed(&state), all);
    let restored = restored(&state);
    assert_eq!(exposed(&restored.next_generation()), all[1..]);

    let [old, new] = [1, 2].map(|byte| KeyId([byte; 8]));
    apply(&mut state, keys::announce("a", 1, &[new, old]));
    assert_eq!(exposed(&state), all);
    apply(&mut state, keys::announce("a", 1, &[new]));
    set_password(&mut state, "another");
    set(&mut state, policy(&[("a", "third")]));
    assert_eq!(exposed(&state), [1, 3, 5].map(|n| all[n].clone()));
}

#[test]
fn no_exposed_secret_comes_back() {
    let state = compromised();
    let exposure = state.exposure().unwrap();
    let revived = |before: &[_], after: &[_]| {
        let after = policy(after);
        exposure.revived(&policy(before), &after).map(str::to_owned)
    };
    for known in ["first", "second", "second\0"] {
        assert_eq!(revived(&[("a", "third")], &[("a", known)]).unwrap(), "a");
    }
    let old = ("a", "second");
    assert_eq!(revived(&[old], &[old, ("b", "second")]).unwrap(), "b");
    // A secret that is still to be replaced blocks no other change.
    assert_eq!(revived(&[old], &[old, ("b", "third")]), None);
    assert_eq!(revived(&[old], &[("renamed", "second")]), None);
}
