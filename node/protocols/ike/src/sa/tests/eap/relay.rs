//! Logins that a RADIUS server decides.

use super::*;
use crate::{
    eap::{EapAnswer, EapQuestion, RelayAnswer, RelayRequest},
    policy::RadiusGroup,
    record::Entitlements,
    sa::Question,
};
use evergate_eap::{EapType, Server, ServerEvent};

/// A RADIUS server for MSCHAPv2, whose State is its whole conversation.
fn radius(request: &RelayRequest) -> RelayAnswer {
    let response = request.packet.expose();
    let bytes = format!("{response:?}");
    assert!(!format!("{request:?}").contains(&bytes));
    let mut server: Server =
        postcard::from_bytes(&request.state).unwrap_or(Server::start(response[1]).0);
    // A Nak in place of the identity is taken like one.
    let packet = match server.receive(response, [0; 16]).unwrap() {
        ServerEvent::Identity(_) => server.offer(&[Mschapv2], [7; 16]).unwrap(),
        ServerEvent::Password(response) => match response.verify(&nt_hash("right")) {
            Some(proof) => server.accept_password(proof),
            None => return RelayAnswer::Reject,
        },
        ServerEvent::Success(msk) => {
            return RelayAnswer::Accept {
                msk: Secret::new(msk.expose()[..32].to_vec()),
                user: Some("carol".into()),
                grant: Entitlements {
                    groups: vec!["staff".into()],
                    ..Entitlements::default()
                },
            };
        }
        other => panic!("{other:?}"),
    };
    let state = postcard::to_vec(&server).unwrap();
    RelayAnswer::Challenge {
        packet: packet.into(),
        state,
    }
}

/// Runs a relayed login for half a minute. `change` may replace the server's nth answer.
fn relayed(change: impl Fn(usize, RelayAnswer) -> RelayAnswer) -> Pair {
    relayed_between(pair(Mschapv2), change)
}

fn relayed_between(pair: Pair, change: impl Fn(usize, RelayAnswer) -> RelayAnswer) -> Pair {
    relayed_while(pair, |_, n, answer| change(n, answer))
}

/// The same, where `change` may also change the ends.
fn relayed_while(
    mut pair: Pair,
    change: impl Fn(&mut Pair, usize, RelayAnswer) -> RelayAnswer,
) -> Pair {
    wanted(&mut pair, 0).server = EapServer::Radius("r".into());
    pair.b.policy.radius.push(RadiusGroup {
        name: "r".into(),
        methods: vec![EapType::MSCHAPV2],
        ..RadiusGroup::default()
    });
    for end in [&mut pair.a, &mut pair.b] {
        // Only with such a PRF does the length of the MSK matter.
        end.policy.connections[0].proposals =
            parse_ike("aes128gcm16-prfaesxcbc-x25519").unwrap().into();
    }
    pair.b.answers = false;
    pair.start();
    let mut answers = 0;
    for _ in 0..30 {
        pair.settle();
        let now = pair.now;
        let Some((id, question)) = pair.b.questions.pop() else {
            pair.pass(Duration::from_secs(1));
            continue;
        };
        let sent = match &question {
            Question::Eap(asked) => {
                let EapQuestion::Relay(request) = &**asked else {
                    panic!("{asked:?}")
                };
                answers += 1;
                let answer = EapAnswer::Relayed(change(&mut pair, answers, radius(request)));
                pair.b.step(id, Input::Eap(Box::new(answer)), now)
            }
            other => pair.b.answer(id, other, now),
        };
        sent.into_iter()
            .for_each(|bytes| pair.transmit(true, bytes));
    }
    pair
}

#[test]
fn a_relayed_login_outlasts_a_silent_or_lost_server() {
    for failure in [RelayAnswer::Silence, RelayAnswer::Restart] {
        for nth in 1..=3 {
            let pair = relayed(|n, answer| if n == nth { failure.clone() } else { answer });
            pair.check_agreement();
            assert_eq!(login(&pair).radius.as_deref(), Some("r"));
            assert!(failures(&pair.a.events).is_empty());
        }
    }
}

#[test]
fn a_relayed_login_needs_a_key() {
    let pair = relayed(|_, answer| match answer {
        RelayAnswer::Accept { user, grant, .. } => RelayAnswer::Accept {
            msk: Secret::default(),
            user,
            grant,
        },
        other => other,
    });
    let said = failures(&pair.b.events);
    assert!(matches!(said[..], [Failure::Login { why, .. }] if **why == LoginFailure::WeakMethod));
}

#[test]
fn a_method_that_is_not_listed_never_reaches_the_peer() {
    // MD5, PEAP, and an expanded type.
    for kind in [4, 25, 254] {
        let unlisted = || RelayAnswer::Challenge {
            packet: vec![1, 9, 0, 6, kind, 0].into(),
            state: Vec::new(),
        };
        let pair = relayed(|n, answer| if n == 1 { unlisted() } else { answer });
        pair.check_agreement();
        assert_eq!((&*login(&pair).user, exchanges(&pair)), ("carol", 5));
        // The server insists, or changes the method halfway.
        for at in [1..=2, 2..=2] {
            let pair = relayed(|n, answer| if at.contains(&n) { unlisted() } else { answer });
            let said = failures(&pair.b.events);
            let refused = LoginFailure::NotRelayed(vec![kind]);
            assert!(matches!(said[..], [Failure::Login { why, .. }] if **why == refused));
        }
    }
}

#[test]
fn an_accept_without_a_method_proves_nothing() {
    let pair = relayed(|_, _| RelayAnswer::Accept {
        msk: Secret::new(vec![1; 64]),
        user: None,
        grant: Entitlements::default(),
    });
    let said = failures(&pair.b.events);
    assert!(matches!(said[..], [Failure::Login { why, .. }] if **why == LoginFailure::WeakMethod));
}

#[test]
fn a_user_of_radius_is_judged_again_by_what_the_server_has_granted() {
    use crate::sa::{
        Withdrawal,
        tests::standing::{ends, stays},
    };
    let gateway = relayed(|_, answer| answer).b;
    stays(&gateway, |w| w.eap().groups = vec!["staff".into()]);
    ends(&gateway, Withdrawal::NotAdmitted, |w| {
        w.eap().groups = vec!["admins".into()];
    });
    ends(&gateway, Withdrawal::Method, |w| {
        w.eap().server = EapServer::Radius("others".into());
    });
    ends(&gateway, Withdrawal::Method, |w| {
        w.policy.radius[0].methods.clear();
    });
}

#[test]
fn a_barred_user_gets_in_by_no_spelling_that_the_server_accepts() {
    for name in ["carol", "CORP\\Carol", "carol@corp.example"] {
        let mut pair = pair(Mschapv2);
        bar(&mut pair, true, "carol");
        let pair = relayed_between(pair, |_, mut answer| {
            if let RelayAnswer::Accept { user, .. } = &mut answer {
                *user = Some(name.into());
            }
            answer
        });
        let said = failures(&pair.b.events);
        let is_barred = |why: &LoginFailure| *why == LoginFailure::Disabled;
        assert!(matches!(said[..], [Failure::Login { why, .. }] if is_barred(why)));
        assert!(pair.b.plane.is_empty());
    }
}

#[test]
fn a_relayed_password_never_stands_in_for_the_gateways_signature() {
    let mut pair = eap_only();
    own(&mut pair).methods = vec![Mschapv2];
    let pair = relayed_while(pair, |pair, _, answer| {
        // Our own client would decline the method, if it knew that the gateway has not signed.
        pair.a.policy.connections[0].auth.remote = pubkey();
        answer
    });
    let said = failures(&pair.b.events);
    assert!(matches!(said[..], [Failure::Login { why, .. }] if **why == LoginFailure::WeakMethod));
}
