//! Format versions: when they are raised, and that older ones stay readable.

use super::*;
use crate::{FormatVersion, Refusal};

fn announce(member: &str, incarnation: u128, version: u16) -> Command {
    Command::AnnounceFormatVersion {
        member: member.into(),
        incarnation,
        version: FormatVersion(version),
    }
}

#[test]
fn the_version_is_what_all_members_understand() {
    let mut state = State::new();
    for (member, incarnation) in [("a", 1), ("b", 2), ("c", 3)] {
        apply(&mut state, register(member, incarnation));
    }
    apply(&mut state, announce("a", 1, 3));
    apply(&mut state, announce("b", 2, 2));
    assert_eq!(
        state.format_version(),
        FormatVersion(1),
        "c has said nothing"
    );
    apply(&mut state, announce("c", 3, 4));
    assert_eq!(state.format_version(), FormatVersion(2));
    // A new process may be another release. The format version never drops.
    apply(&mut state, register("b", 5));
    assert_eq!(state.format_version(), FormatVersion(2));
    assert_eq!(
        apply(&mut state, announce("b", 2, 9)),
        Outcome::Refused(Refusal::Superseded("b".into()))
    );
    // Removing the outdated member unblocks the upgrade.
    apply(
        &mut state,
        Command::RemoveMember {
            member: "b".into(),
            incarnation: 5,
        },
    );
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
