//! Tokens that are bound to keys, and CAs that are no longer trusted.

use super::{apply_at, user_records::upgraded};
use crate::{Command, Enrolment, EnrolmentStage, Outcome, Refusal, TokenClaim};
use evergate_model::{KeyDigest, MemberKey, UnixMillis};

fn invite(name: &str, token: u8) -> Command {
    let digest = [token; 32];
    let until = UnixMillis(u64::MAX);
    let enrolment = Enrolment {
        address: String::new(),
        learner: false,
        replaces: None,
        stage: EnrolmentStage::Invited { digest, until },
    };
    let member = name.to_owned();
    Command::Invite { member, enrolment }
}

fn claim(token: u8, key: u8, is_arbiter: bool) -> Command {
    let digest = KeyDigest([key; 32]);
    Command::ClaimTokenWithKey(Box::new(TokenClaim {
        member: "m4".into(),
        address: "192.0.2.4:4510".into(),
        digest: [token; 32],
        key: MemberKey { digest, is_arbiter },
    }))
}

#[test]
fn a_token_works_for_the_key_and_the_role_of_its_first_use() {
    let state = &mut upgraded();
    let refused = Outcome::Refused(Refusal::TokenOfOtherKey);
    let keyless = Command::ClaimToken {
        member: "m4".into(),
        address: "192.0.2.4:4510".into(),
        digest: [1; 32],
    };
    for (command, expected) in [
        (invite("token:1", 1), &Outcome::Applied),
        (claim(1, 7, true), &Outcome::Applied),
        (claim(1, 7, true), &Outcome::Applied),
        (claim(1, 8, true), &refused),
        (claim(1, 7, false), &refused),
        (keyless, &refused),
        // Another token for the name is free again.
        (invite("m4", 2), &Outcome::Applied),
        (claim(2, 8, false), &Outcome::Applied),
    ] {
        assert_eq!(
            apply_at(state, 0, command.clone()),
            *expected,
            "{command:?}"
        );
        *state = super::restored(state);
    }
    assert_eq!(state.bound_key("m4").unwrap().digest, KeyDigest([8; 32]));
}
