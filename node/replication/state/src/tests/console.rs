//! Sign-in codes and sessions of the console.

use super::{administration, apply, apply_at};
use crate::{
    ApiRole, ApiToken, Command, ConsoleSession, ConsoleSessionCommand,
    ConsoleSessionKind::{self, Code, Person, Token},
    MAX_CONSOLE_SESSIONS, MAX_CONSOLE_SESSIONS_EACH, Outcome, Refusal, State,
};
use evergate_model::UnixMillis;
use std::collections::BTreeSet;

const UNTIL: u64 = 10_000;
const ENDED: Outcome = Outcome::Refused(Refusal::ConsoleSessionEnded);

pub(super) fn digest(id: usize) -> [u8; 32] {
    let mut digest = [0; 32];
    digest[..8].copy_from_slice(&(id as u64).to_be_bytes());
    digest
}

pub(super) fn session(id: usize, kind: ConsoleSessionKind, name: &str) -> ConsoleSession {
    ConsoleSession {
        kind,
        name: name.into(),
        created: UnixMillis(id as u64),
        token: ApiToken {
            digest: digest(id),
            role: ApiRole::Administrator,
            until: UnixMillis(UNTIL),
            creator: "uid 0".into(),
            parent: None,
            chain: Vec::new(),
        },
        credential_until: None,
        provider: None,
        inviters: BTreeSet::new(),
    }
}

pub(super) fn add(new: ConsoleSession, source: Option<usize>) -> Command {
    let source = source.map(digest);
    Command::ChangeConsole(Box::new(ConsoleSessionCommand::Add { new, source }))
}

pub(super) fn code() -> Command {
    add(session(1, Code, "alice"), None)
}

fn has(state: &State, id: usize) -> bool {
    state.console_sessions().get(&digest(id)).is_some()
}

#[test]
fn a_code_works_once_and_only_in_time() {
    let mut state = State::new();
    let sign_in = |id| add(session(id, Person, "alice"), Some(1));
    apply(&mut state, code());
    assert_eq!(apply_at(&mut state.clone(), UNTIL, sign_in(2)), ENDED);
    assert_eq!(apply(&mut state, sign_in(2)), Outcome::Applied);
    assert_eq!(apply(&mut state, sign_in(3)), ENDED);
    assert_eq!([1, 2, 3].map(|id| has(&state, id)), [false, true, false]);
}

#[test]
fn a_nonce_gives_one_session() {
    let mut state = State::new();
    let sign_in = |id| {
        let new = session(id, Person, "alice");
        let nonce = ([9; 32], UnixMillis(UNTIL));
        Command::ChangeConsole(Box::new(ConsoleSessionCommand::AddOnce(
            Box::new(new),
            nonce,
        )))
    };
    assert_eq!(apply(&mut state, sign_in(1)), Outcome::Applied);
    assert_ne!(apply(&mut state, sign_in(2)), Outcome::Applied);
    assert_eq!([1, 2].map(|id| has(&state, id)), [true, false]);
}

#[test]
fn a_session_ends_with_its_token() {
    let mut state = State::new();
    let of_token = |id| {
        let mut new = session(id, Token, "t");
        new.token.parent = Some([3; 32]);
        add(new, None)
    };
    apply(&mut state, administration::token("t", UNTIL));
    assert_eq!(apply(&mut state, of_token(1)), Outcome::Applied);
    assert_eq!(state.api_tokens().count(), 1);
    apply(&mut state, Command::RevokeApiToken("t".into()));
    assert!(!has(&state, 1));
    assert_eq!(apply(&mut state, of_token(2)), ENDED);
}

#[test]
fn an_invitation_outlasts_a_sign_out_but_not_a_revocation() {
    let mut state = State::new();
    let invite = |id| {
        let mut new = session(id, Code, "bob");
        new.inviters.insert("alice".into());
        add(new, Some(1))
    };
    let change = |change| Command::ChangeConsole(Box::new(change));
    apply(&mut state, add(session(1, Person, "alice"), None));
    apply(&mut state, add(session(2, Person, "carol"), None));
    apply(&mut state, invite(3));
    assert!(has(&state, 1));
    apply(&mut state, change(ConsoleSessionCommand::End(digest(1))));
    assert_eq!([1, 2, 3].map(|id| has(&state, id)), [false, true, true]);
    apply(
        &mut state,
        change(ConsoleSessionCommand::Revoke("alice".into())),
    );
    // This call was admitted before the revocation.
    assert_eq!(apply(&mut state, invite(4)), ENDED);
    assert_eq!([2, 3, 4].map(|id| has(&state, id)), [true, false, false]);
}

#[test]
fn readers_neither_displace_nor_lock_out_an_administrator() {
    let mut state = State::new();
    let reader = |id, name: &str| {
        let mut new = session(id, Person, name);
        new.token.role = ApiRole::Reader;
        add(new, None)
    };
    apply(&mut state, add(session(0, Person, "alice"), None));
    for id in 1..=MAX_CONSOLE_SESSIONS_EACH + 1 {
        apply(&mut state, reader(id, "alice"));
    }
    assert_eq!([0, 1, 2].map(|id| has(&state, id)), [true, false, true]);
    for id in 1000..1000 + MAX_CONSOLE_SESSIONS {
        apply(&mut state, reader(id, &id.to_string()));
    }
    let full = apply(&mut state, reader(5000, "dave"));
    assert!(matches!(full, Outcome::Refused(Refusal::Limit(_))));
    assert_eq!(apply(&mut state, code()), Outcome::Applied);
    apply_at(&mut state, UNTIL, reader(5000, "dave"));
    assert!(has(&state, 5000) && !has(&state, 2));
}

#[test]
fn sessions_are_in_snapshots_but_not_in_the_next_generation() {
    let mut state = State::new();
    apply(&mut state, code());
    assert!(has(&super::restored(&state), 1));
    assert!(!has(&state.next_generation(), 1));
}
