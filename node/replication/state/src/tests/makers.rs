//! Tokens end with the credentials that have made them (invariant 20).

use super::{
    apply, apply_at,
    console::{add, digest, session},
    restored,
    revocations::latest_format,
};
use crate::{
    ApiRole, ApiToken, Command, ConsoleSessionCommand, ConsoleSessionKind, Enrolment,
    EnrolmentStage, Maker, Outcome, Refusal, State,
};
use evergate_model::{KeyDigest, UnixMillis};

const JOIN: usize = 9;
const UNTIL: UnixMillis = UnixMillis(1_000_000);

fn api_token(name: &str, id: usize, parent: Option<usize>) -> Command {
    let token = ApiToken {
        digest: digest(id),
        role: ApiRole::Administrator,
        until: UNTIL,
        creator: String::new(),
        parent: parent.map(digest),
        chain: Vec::new(),
    };
    let name = name.to_owned();
    Command::AddApiToken { name, token }
}

fn console(change: ConsoleSessionCommand) -> Command {
    Command::ChangeConsole(Box::new(change))
}

/// Alice's session has made the token "first", which has made "second". A join token is open.
fn with_tokens() -> State {
    let mut state = latest_format();
    let alice = Maker {
        session: Some(digest(1)),
        people: ["alice".to_owned()].into(),
        ..Maker::default()
    };
    let enrolment = Enrolment {
        address: "192.0.2.4:7000".into(),
        learner: false,
        replaces: None,
        stage: EnrolmentStage::Invited {
            digest: digest(JOIN),
            until: UNTIL,
        },
    };
    let member = "m4".to_owned();
    for command in [
        add(session(1, ConsoleSessionKind::Person, "alice"), None),
        api_token("first", 2, None),
        Command::NoteMaker(digest(2), Box::new(alice)),
        api_token("second", 3, Some(2)),
        Command::Invite { member, enrolment },
    ] {
        assert_eq!(apply(&mut state, command), Outcome::Applied);
    }
    state
}

fn tie(maker: Maker) -> Command {
    Command::NoteMaker(digest(JOIN), Box::new(maker))
}

fn admits_host(state: &State, at: u64) -> bool {
    state.claimable("m4", &digest(JOIN), UnixMillis(at)).is_ok()
}

#[test]
fn a_join_token_ends_with_each_credential_of_its_maker() {
    let key = KeyDigest([4; 32]);
    let maker = Maker {
        token: Some(digest(3)),
        certificates: vec![[1; 16], [2; 16]],
        keys: vec![key],
        ..Maker::default()
    };
    for (revocation, ends) in [
        (Command::RevokeApiToken("second".into()), true),
        (Command::RevokeApiToken("first".into()), true),
        (console(ConsoleSessionCommand::Revoke("alice".into())), true),
        (Command::RevokeApiCertificates(vec![[2; 16]]), true),
        (Command::DistrustAuthority(key), true),
        (Command::RevokeApiCertificates(vec![[3; 16]]), false),
        (console(ConsoleSessionCommand::Revoke("bob".into())), false),
        (console(ConsoleSessionCommand::End(digest(1))), false),
    ] {
        let mut state = with_tokens();
        let mut overtaken = state.clone();
        apply(&mut state, tie(maker.clone()));
        let mut state = restored(&state);
        apply(&mut state, revocation.clone());
        assert_eq!(admits_host(&state, 0), !ends, "{revocation:?}");
        apply(&mut overtaken, revocation);
        let outcome = apply(&mut overtaken, tie(maker.clone()));
        assert_eq!(outcome == Outcome::Refused(Refusal::MakerRevoked), ends);
    }
}

#[test]
fn a_join_token_expires_with_its_maker() {
    let mut state = with_tokens();
    let until = Some(UnixMillis(500));
    apply(
        &mut state,
        tie(Maker {
            until,
            ..Maker::default()
        }),
    );
    assert_eq!([499, 500].map(|at| admits_host(&state, at)), [true, false]);
}

#[test]
fn an_api_token_outlasts_its_makers_session_but_not_her_revocation() {
    let mut state = with_tokens();
    apply_at(
        &mut state,
        20_000,
        console(ConsoleSessionCommand::End(digest(1))),
    );
    assert_eq!(
        (state.api_tokens().count(), state.tokens_made_by("alice")),
        (2, 1)
    );
    apply(
        &mut state,
        console(ConsoleSessionCommand::Revoke("alice".into())),
    );
    assert_eq!(state.api_tokens().count(), 0);
}
