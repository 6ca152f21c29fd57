//! Decisions that SAs end.

use super::*;
use crate::SaKey;

fn ending(state: &State, id: u64) -> Option<UnixMillis> {
    state
        .ending(SaKey::Ike(SaId(id)))
        .map(|deadline| deadline.at)
}

fn terminate(state: &mut State, at: u64, sa: SaKey) {
    apply_at(state, at, Command::Terminate(vec![sa]));
}

fn replaced(id: u64, revision: u64, by: u64) -> Record {
    let mut old = established(id, revision, "a", vec![], vec![]);
    if let Phase::Established(e) = &mut old.phase {
        e.replaced_by = Some(SaId(by));
    }
    old
}

#[test]
fn a_deadline_follows_rekeys_and_never_moves_back() {
    let mut state = taken();
    let new = |id| established(id, 1, "a", vec![], vec![]);
    apply(&mut state, put(1, vec![new(1)]));
    apply(&mut state, put(1, vec![replaced(1, 2, 2), new(2)]));
    let now = state.clock().0;
    terminate(&mut state, now + 5000, SaKey::Ike(SaId(1)));
    let deadline = Some(UnixMillis(now + 6000));
    assert_eq!(ending(&state, 2), deadline, "the proposer missed a rekey");
    terminate(&mut state, now + 5500, SaKey::Ike(SaId(2)));
    // After a collision, an IKE SA is replaced and closed in one step.
    apply(&mut state, put(1, vec![closed(2, 2), new(3)]));
    assert_eq!([2, 3].map(|id| ending(&state, id)), [None, deadline]);
    apply(&mut state, put(1, vec![closed(1, 3)]));
    apply(&mut state, put(1, vec![closed(3, 2)]));
    terminate(&mut state, now + 7000, SaKey::Ike(SaId(3)));
    terminate(&mut state, now + 7000, SaKey::Ike(SaId(99)));
    assert!(state.body.endings.is_empty());
}

#[test]
fn the_deadline_of_a_child_sa_follows_its_rekey() {
    let mut state = taken();
    let with = |revision, children| put(1, vec![established(1, revision, "a", children, vec![])]);
    apply(&mut state, with(1, vec![child(300, false)]));
    terminate(&mut state, 0, SaKey::Child(300));
    let heir = ChildRecord {
        replaces: Some(300),
        ..child(301, false)
    };
    apply(&mut state, with(2, vec![child(300, false), heir]));
    apply(&mut state, with(3, vec![child(301, false)]));
    let ending: Vec<SaKey> = state.endings().map(|(key, ..)| key).collect();
    assert_eq!(ending, [SaKey::Child(301)]);
    apply(&mut state, with(4, vec![]));
    assert!(state.body.endings.is_empty());
}
