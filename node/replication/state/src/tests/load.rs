//! The load of members and gateways.

use super::*;
use crate::{MemberLoad, Refusal};

const BUSY: MemberLoad = MemberLoad {
    setups: 3,
    megabits: 800,
    cpu: 40,
};

pub(super) fn report(member: &str, incarnation: u128) -> Command {
    Command::ReportLoad {
        member: member.into(),
        incarnation,
        load: BUSY,
    }
}

#[test]
fn a_load_ends_with_its_process() {
    let mut state = State::new();
    apply(&mut state, register("a", 1));
    apply(&mut state, report("a", 1));
    assert_eq!(state.load("a"), BUSY);
    apply(&mut state, register("a", 2));
    let late = apply(&mut state, report("a", 1));
    assert_eq!(late, Outcome::Refused(Refusal::Superseded("a".into())));
    assert_eq!(state.load("a"), MemberLoad::default());
}

#[test]
fn idle_and_steady_members_have_nothing_to_report() {
    let idle = MemberLoad::default();
    assert!(!MemberLoad { cpu: 3, ..idle }.differs_from(idle));
    assert!(
        !MemberLoad {
            megabits: 900,
            ..BUSY
        }
        .differs_from(BUSY)
    );
    assert!(
        MemberLoad {
            megabits: 1000,
            ..BUSY
        }
        .differs_from(BUSY)
    );
    assert!(MemberLoad { setups: 0, ..BUSY }.differs_from(BUSY));
}

#[test]
fn only_established_sas_are_counted() {
    let mut state = taken();
    let sa = |id, revision| established(id, revision, "p", vec![], vec![]);
    apply(&mut state, put(1, vec![sa(1, 1), sa(2, 1), closed(3, 1)]));
    assert_eq!(state.established(GW), 2);
    apply(&mut state, put(1, vec![sa(1, 2), closed(2, 2)]));
    assert_eq!(state.established(GW), 1);
    apply(&mut state, put(1, vec![closed(1, 3)]));
    assert_eq!(state.established(GW), 0);
    assert_eq!(restored(&state), state);
}
