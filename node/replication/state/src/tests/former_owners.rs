//! A former owner is remembered for as long as it may forward.

use super::*;
use crate::{Owner, Tenure};
use std::time::Duration;

/// Gives the first owner of [`GW`] a holdover of this many seconds.
fn note(seconds: u64) -> Command {
    let owner = Owner {
        member: "a".into(),
        incarnation: 1,
    };
    let tenure = Tenure {
        gateway: GW,
        epoch: 1,
        owner,
    };
    Command::NoteFormerOwner(tenure, Duration::from_secs(seconds))
}

fn taken_over() -> State {
    let mut state = taken();
    apply(&mut state, note(60));
    assert!(
        !state.has_former_owner(GW, UnixMillis(0)),
        "still the owner"
    );
    for command in [register("b", 2), assign(GW, "b", 2, 1), note(60)] {
        apply(&mut state, command);
    }
    restored(&state)
}

#[test]
fn a_former_owner_counts_until_its_holdover_is_over() {
    let counts = |at| taken_over().has_former_owner(GW, UnixMillis(at));
    assert_eq!([59_999, 60_000].map(counts), [true, false]);
}

#[test]
fn a_former_owner_that_has_stopped_restarted_or_was_removed_does_not_count() {
    let removal = Command::RemoveMember {
        member: "a".into(),
        incarnation: 1,
    };
    for command in [note(0), register("a", 3), removal] {
        let mut state = taken_over();
        apply(&mut state, command);
        assert!(!state.has_former_owner(GW, UnixMillis(0)));
    }
}
