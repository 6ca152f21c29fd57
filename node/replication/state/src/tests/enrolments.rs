//! Adding and removing members.

use crate::{
    Command, Entry, Outcome, Refusal, State,
    enrolment::{Enrolment, EnrolmentStage, MemberPlacement},
    limits::{MAX_DISMISSED, MAX_INVITATIONS},
};
use evergate_model::{GatewayId, UnixMillis};

const DIGEST: [u8; 32] = [7; 32];

fn at(state: &mut State, at: u64, command: Command) -> Result<Outcome, Refusal> {
    let entry = Entry {
        at: UnixMillis(at),
        commands: vec![command],
    };
    match state.apply(&entry).remove(0) {
        Outcome::Refused(refusal) => Err(refusal),
        outcome => Ok(outcome),
    }
}

pub(super) fn invite(member: &str, until: u64) -> Command {
    Command::Invite {
        member: member.into(),
        enrolment: Enrolment {
            address: "198.51.100.4:4510".into(),
            learner: false,
            replaces: None,
            stage: EnrolmentStage::Invited {
                digest: DIGEST,
                until: UnixMillis(until),
            },
        },
    }
}

fn admit(member: &str, digest: [u8; 32], node: u64) -> Command {
    Command::Admit {
        member: member.into(),
        digest,
        node,
    }
}

#[test]
fn an_open_token_belongs_to_the_first_host_that_claims_it() {
    let claim = |member: &str, digest| Command::ClaimToken {
        member: member.into(),
        address: "198.51.100.4:4510".into(),
        digest,
    };
    let mut state = State::new();
    let mut open = invite("token:1", 100);
    if let Command::Invite { enrolment, .. } = &mut open {
        enrolment.address.clear();
    }
    at(&mut state, 1, open).unwrap();
    let wrong = at(&mut state, 2, claim("m4", [8; 32]));
    assert_eq!(wrong, Err(Refusal::UnknownToken));
    let long = at(&mut state, 2, claim(&"m".repeat(999), DIGEST));
    assert!(long.is_err() && state.enrolment("token:1").is_some());
    for _ in 0..2 {
        at(&mut state, 3, claim("m4", DIGEST)).unwrap();
    }
    assert!(state.enrolments().map(|(name, _)| name).eq(["m4"]));
    let mut twice = state.clone();
    let enrolment = Enrolment {
        address: String::new(),
        stage: EnrolmentStage::Invited {
            digest: [9; 32],
            until: UnixMillis(100),
        },
        ..state.enrolment("m4").unwrap().clone()
    };
    let member = "token:2".into();
    at(&mut twice, 4, Command::Invite { member, enrolment }).unwrap();
    let namesake = at(&mut twice, 4, claim("m4", [9; 32]));
    assert_eq!(namesake, Err(Refusal::ChangeUnderWay("m4".into())));
    let second = at(&mut state, 4, claim("m5", DIGEST));
    assert_eq!(second, Err(Refusal::TokenOfOther("m4".into())));
    let late = at(&mut state.clone(), 100, claim("m4", DIGEST));
    assert_eq!(late, Err(Refusal::TokenExpired("m4".into())));
    at(&mut state, 5, admit("m4", DIGEST, 9)).unwrap();
    let used = at(&mut state, 6, claim("m4", DIGEST));
    assert_eq!(used, Err(Refusal::UnknownToken));
}

#[test]
fn a_token_is_good_once_for_one_member_and_until_it_expires() {
    let mut state = State::new();
    let none = at(&mut state, 1, admit("m4", DIGEST, 9));
    assert_eq!(none, Err(Refusal::NotInvited("m4".into())));
    at(&mut state, 2, invite("m4", 100)).unwrap();
    let wrong = at(&mut state, 3, admit("m4", [8; 32], 9));
    assert_eq!(wrong, Err(Refusal::WrongToken("m4".into())));
    let foreign = at(&mut state, 4, admit("m5", DIGEST, 9));
    assert_eq!(foreign, Err(Refusal::NotInvited("m5".into())));
    let late = at(&mut state, 100, admit("m4", DIGEST, 9));
    assert_eq!(late, Err(Refusal::TokenExpired("m4".into())));

    at(&mut state, 101, invite("m4", 200)).unwrap();
    at(&mut state, 102, admit("m4", DIGEST, 9)).unwrap();
    // Its bearer may ask again, as long as it is the same node.
    at(&mut state, 500, admit("m4", DIGEST, 9)).unwrap();
    let used = at(&mut state, 103, admit("m4", DIGEST, 10));
    assert_eq!(used, Err(Refusal::TokenUsed("m4".into())));
    assert!(at(&mut state, 104, invite("m4", 300)).is_err());
    let done = Command::EndEnrolment {
        member: "m4".into(),
        node: Some(9),
    };
    at(&mut state, 105, done).unwrap();
    let used = at(&mut state, 106, admit("m4", DIGEST, 9));
    assert_eq!(used, Err(Refusal::NotInvited("m4".into())));
}

#[test]
fn one_member_comes_at_a_time_and_open_tokens_are_bounded() {
    let mut state = State::new();
    for n in 0..MAX_INVITATIONS {
        at(&mut state, 1, invite(&format!("m{n}"), 100)).unwrap();
    }
    let full = at(&mut state, 2, invite("more", 100));
    assert_eq!(full, Err(Refusal::Limit("open tokens")));
    at(&mut state, 3, invite("m0", 200)).unwrap();
    at(&mut state, 4, admit("m0", DIGEST, 1)).unwrap();
    let other = at(&mut state, 5, admit("m1", DIGEST, 2));
    assert_eq!(other, Err(Refusal::ChangeUnderWay("m0".into())));
    // Expired tokens make room; admitted members stay.
    at(&mut state, 100, invite("more", 200)).unwrap();
    let names: Vec<&str> = state.enrolments().map(|(name, _)| name).collect();
    assert_eq!(names, ["m0", "more"]);
}

#[test]
fn who_is_dismissed_is_forgotten_but_its_gateways_wait_for_its_lease() {
    let mut state = State::new();
    let register = |incarnation| Command::RegisterMember {
        member: "m1".into(),
        incarnation,
    };
    at(&mut state, 1, register(5)).unwrap();
    let placement = MemberPlacement {
        zone: "a".into(),
        weight: 50,
    };
    let placed = |incarnation| Command::PlaceMember {
        member: "m1".into(),
        incarnation,
        placement: placement.clone(),
    };
    assert!(at(&mut state, 2, placed(4)).is_err());
    at(&mut state, 2, placed(5)).unwrap();
    assert_eq!(state.placement("m1"), placement);
    // The empty policy has only the first of these gateways.
    for gateway in [GatewayId(0), GatewayId(1)] {
        let assigned = Command::AssignGateway {
            gateway,
            member: "m1".into(),
            incarnation: 5,
            expected_epoch: 0,
        };
        at(&mut state, 3, assigned).unwrap();
    }
    let dismiss = |node| Command::Dismiss {
        member: "m1".into(),
        node,
    };
    at(&mut state, 4, dismiss(77)).unwrap();
    assert_eq!(state.dismissed(77), Some("m1"));
    assert!(state.member("m1").is_none());
    assert_eq!(state.placement("m1"), MemberPlacement::default());
    assert_eq!(state.owned_by("m1"), [GatewayId(0)], "nobody took it yet");
    let release = Command::ReleaseGateway {
        gateway: GatewayId(1),
        epoch: 1,
    };
    assert!(at(&mut state, 5, release).is_err(), "it is heard no more");
    for node in 100..100 + MAX_DISMISSED as u64 {
        at(&mut state, 6, dismiss(node)).unwrap();
    }
    assert_eq!(state.dismissed(77), None, "the oldest is forgotten");
    let copy = super::restored(&state);
    assert!(copy == state);
}

#[test]
fn a_refused_invitation_keeps_expired_tokens() {
    let mut state = State::new();
    at(&mut state, 1, invite("m4", 100)).unwrap();
    at(&mut state, 2, invite("m5", 100)).unwrap();
    at(&mut state, 3, admit("m4", DIGEST, 9)).unwrap();
    let refused = at(&mut state, 100, invite("m4", 200));
    assert_eq!(refused, Err(Refusal::ChangeUnderWay("m4".into())));
    assert!(state.enrolment("m5").is_some());
}
