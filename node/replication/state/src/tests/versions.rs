//! Format versions: when they are raised, and that older ones stay readable.

use super::*;
use crate::{FormatVersion, Refusal};

fn raise(state: &mut State, version: u16) -> Outcome {
    apply(state, Command::RaiseFormatVersion(FormatVersion(version)))
}

fn unsupported(version: u16, members: &[&str]) -> Outcome {
    Outcome::Refused(Refusal::FormatUnsupported {
        version: FormatVersion(version),
        members: members.iter().map(|name| (*name).to_owned()).collect(),
    })
}

#[test]
fn the_version_rises_on_request_if_all_members_support_it() {
    let mut state = State::new();
    let policy = Command::SetPolicy {
        expected: 0,
        policy: Arc::default(),
        author: "root".into(),
    };
    apply(&mut state, policy);
    for (member, incarnation) in [("a", 1), ("b", 2), ("c", 3)] {
        apply(&mut state, register(member, incarnation));
    }
    apply(&mut state, announce("a", 1, 4));
    assert_eq!(raise(&mut state, 3), unsupported(3, &["b", "c"]));
    apply(&mut state, announce("b", 2, 3));
    apply(&mut state, announce("c", 3, 4));
    assert_eq!(state.format_version(), FormatVersion(2));
    // A new process may be the earlier release again.
    apply(&mut state, register("b", 5));
    assert_eq!(raise(&mut state, 3), unsupported(3, &["b"]));
    assert_eq!(
        apply(&mut state, announce("b", 2, 9)),
        Outcome::Refused(Refusal::Superseded("b".into()))
    );
    let removal = Command::RemoveMember {
        member: "b".into(),
        incarnation: 5,
    };
    apply(&mut state, removal);
    assert_eq!(state.format_version(), FormatVersion(2));
    for version in [4, 4, 3] {
        assert_eq!(raise(&mut state, version), Outcome::Applied);
        assert_eq!(state.format_version(), FormatVersion(4));
    }
}

#[test]
fn a_new_cluster_starts_at_the_version_of_its_first_member() {
    let mut state = State::new();
    apply(&mut state, register("a", 1));
    apply(&mut state, announce("a", 1, 3));
    assert_eq!(state.format_version(), FormatVersion(3));
}

#[test]
fn a_state_of_a_later_version_is_refused_with_words() {
    let mut state = State::new();
    apply(&mut state, register("a", 1));
    apply(&mut state, announce("a", 1, FormatVersion::LATEST.0 + 1));
    let error = State::from_snapshot(&state.to_snapshot()).unwrap_err();
    let text = error.to_string();
    assert!(
        text.contains(&state.format_version().to_string()) && text.contains("knows up to"),
        "{text}"
    );
}

#[test]
fn who_knows_a_later_version_reads_what_is_written_in_it() {
    let mut state = State::new();
    apply(&mut state, register("a", 1));
    let later = FormatVersion(FormatVersion::LATEST.0 + 1);
    apply(&mut state, announce("a", 1, later.0));
    let read = State::from_snapshot_up_to(&state.to_snapshot(), later);
    assert_eq!(read, Ok(state));
}
