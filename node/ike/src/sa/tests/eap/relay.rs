//! Logins that a RADIUS server decides.

use super::*;
use crate::{
    eap::{EapAnswer, EapQuestion, RelayAnswer, RelayRequest},
    record::Entitlements,
    sa::Question,
};
use evergate_eap::{Server, ServerEvent};

/// A RADIUS server for MSCHAPv2, whose State is its whole conversation.
fn radius(request: &RelayRequest) -> RelayAnswer {
    let response = request.packet.expose();
    let bytes = format!("{response:?}");
    assert!(!format!("{request:?}").contains(&bytes));
    let mut server: Server =
        postcard::from_bytes(&request.state).unwrap_or(Server::start(response[1]).0);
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
    let state = postcard::to_allocvec(&server).unwrap();
    RelayAnswer::Challenge {
        packet: packet.into(),
        state,
    }
}

/// Runs a relayed login for half a minute. `change` may replace the server's nth answer.
fn relayed(change: impl Fn(usize, RelayAnswer) -> RelayAnswer) -> Pair {
    let mut pair = pair(Mschapv2);
    wanted(&mut pair, 0).server = EapServer::Radius("r".into());
    for end in [&mut pair.a, &mut pair.b] {
        // Only with such a PRF does the length of the MSK matter.
        end.policy.connections[0].proposals = parse_ike("aes128gcm16-prfaesxcbc-x25519").unwrap();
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
                let answer = EapAnswer::Relayed(change(answers, radius(request)));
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
    for trouble in [RelayAnswer::Silence, RelayAnswer::Restart] {
        for nth in 1..=3 {
            let pair = relayed(|n, answer| if n == nth { trouble.clone() } else { answer });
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
