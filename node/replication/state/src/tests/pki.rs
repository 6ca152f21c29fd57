//! The users' CA in the state.

use super::*;
use crate::{CertifiedKey, Issuer, PkiChange, Refusal};

/// Adds a CA to this revision.
pub(super) fn add(revision: u8) -> Command {
    let issuer = Issuer {
        own: CertifiedKey {
            certificate: vec![revision],
            key: Secret::new(vec![7]),
        },
        crl: Vec::new(),
        issued: Vec::new(),
    };
    Command::ChangePki(revision.into(), Box::new(PkiChange::Add(issuer)))
}

#[test]
fn a_ca_has_one_successor_and_outlasts_snapshots_and_generations() {
    let mut state = State::new();
    assert_eq!(apply(&mut state, add(0)), Outcome::Applied);
    assert_eq!(
        apply(&mut state, add(0)),
        Outcome::Refused(Refusal::StalePki)
    );
    assert_eq!(apply(&mut state, add(1)), Outcome::Applied);
    assert!(matches!(
        apply(&mut state, add(2)),
        Outcome::Refused(Refusal::Limit(_))
    ));
    apply(
        &mut state,
        Command::ChangePki(2, Box::new(PkiChange::Retire)),
    );
    assert_eq!(state.pki().retired, [[0]]);
    apply_at(&mut state, 5, Command::NoteBackup(UnixMillis(100)));

    let read = restored(&state);
    let age = |state: &State, date| {
        state
            .backup_age(UnixMillis(7), UnixMillis(date))
            .map(|age| age.as_millis())
    };
    assert_eq!([age(&read, 0), age(&read, 150)], [Some(2), Some(50)]);
    let next = read.next_generation();
    assert_eq!(next.pki(), state.pki());
    assert_eq!(age(&next, 150), None);
}
