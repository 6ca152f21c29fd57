//! Members' data plane capabilities.

use super::*;
use crate::{MemberCapabilities, Refusal};

fn describe(member: &str, incarnation: u128, capabilities: MemberCapabilities) -> Command {
    Command::DescribePlane {
        member: member.into(),
        incarnation,
        capabilities,
    }
}

#[test]
fn only_what_all_members_can_do_counts() {
    let no_tcp = MemberCapabilities::ALL.without(MemberCapabilities::TCP);
    let mut state = State::new();
    assert_eq!(state.capabilities(), MemberCapabilities::ALL);
    for (member, incarnation) in [("a", 1), ("b", 2)] {
        apply(&mut state, register(member, incarnation));
    }
    assert_eq!(
        apply(&mut state, describe("b", 2, no_tcp)),
        Outcome::Applied
    );
    assert_eq!(state.capabilities(), no_tcp);
    let kept = restored(&state);
    assert_eq!(kept.capabilities(), no_tcp);
    // Announcements from a superseded process are refused.
    apply(&mut state, register("b", 3));
    assert_eq!(
        apply(&mut state, describe("b", 2, MemberCapabilities::ALL)),
        Outcome::Refused(Refusal::Superseded("b".into()))
    );
    assert_eq!(state.capabilities(), no_tcp);
    assert!(matches!(
        apply(&mut state, describe("c", 1, no_tcp)),
        Outcome::Refused(Refusal::UnknownMember(_))
    ));
    // A removed member no longer counts.
    apply(
        &mut state,
        Command::RemoveMember {
            member: "b".into(),
            incarnation: 3,
        },
    );
    assert_eq!(state.capabilities(), MemberCapabilities::ALL);
}

#[test]
fn what_only_a_newer_program_can_name_is_kept() {
    let mut state = State::new();
    apply(&mut state, register("a", 1));
    let unknown: MemberCapabilities =
        postcard::from_bytes(&postcard::to_vec(&(1u32 << 30 | 4)).unwrap()).unwrap();
    apply(&mut state, describe("a", 1, unknown));
    let kept = restored(&state);
    assert_eq!(kept.capabilities(), unknown);
    assert!(unknown.has(MemberCapabilities::TCP) && !unknown.has(MemberCapabilities::IMPLICIT_IV));
}

#[test]
fn the_addresses_of_a_member_outlast_its_process_and_are_bounded() {
    let report = |incarnation, count: u16| Command::ReportAddresses {
        member: "a".into(),
        incarnation,
        addresses: (1..=count).map(|n| ip(&format!("fd00::{n:x}"))).collect(),
        ports: crate::MemberPorts::default(),
    };
    let mut state = State::new();
    apply(&mut state, register("a", 1));
    assert_eq!(apply(&mut state, report(1, 2)), Outcome::Applied);
    apply(&mut state, register("a", 2));
    for refused in [report(1, 1), report(2, 257)] {
        assert!(matches!(apply(&mut state, refused), Outcome::Refused(_)));
    }
    assert!(state.is_member_address(ip("fd00::2")));
    apply(&mut state, report(2, 1));
    assert!(state.member_addresses().eq([("a", ip("fd00::1"))]));
}

#[test]
fn the_lease_terms_of_an_owner_count_until_its_gateway_has_another() {
    let longest = |state: &State| state.longest_lease_terms().grant.as_millis();
    let mut state = State::new();
    apply(&mut state, register("a", 1));
    apply(&mut state, declare("a", 1, 2000));
    assert_eq!(longest(&state), 0, "it owns nothing");
    apply(&mut state, assign(GW, "a", 1, 0));
    assert_eq!(longest(&state), 2000);
    apply(&mut state, register("a", 2));
    apply(&mut state, declare("a", 2, 150));
    assert_eq!(longest(&state), 2000, "its host may still answer");
    assert_eq!(longest(&state.next_generation()), 2000);
    apply(&mut state, assign(GW, "a", 2, 1));
    assert_eq!(longest(&state), 150);
    apply(&mut state, declare("a", 2, 900));
    assert_eq!(longest(&state), 900, "the owner has lengthened its lease");
}
