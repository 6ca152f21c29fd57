//! Post-quantum pre-shared keys in IKE_INTERMEDIATE (RFC 9867).

use super::{
    bench::{Packet, Pair},
    certificates::failures,
    downgrade::half_open,
    eap, ppk,
    resumption::with_ppk,
    rounds::{
        self,
        AuthKind::{Key, Psk},
    },
};
use crate::{
    crypto::{self, NoncesAndSpis},
    policy::{
        EapMethod,
        PpkIntermediate::{self, No, Require, Yes},
    },
    record::{Negotiated, Phase},
    sa::{Failure, SaCommand, context::notify},
    wire::{ExchangeType, Header, Message, NotifyType, Payload},
};
use evergate_model::Secret;
use std::time::Duration;

/// Without an additional key exchange, with one, and with two.
const GROUPS: [&str; 3] = ["", "-ke1_mlkem768", "-ke1_mlkem768-ke2_ecp256"];

/// Gives both ends the same key, which they require.
fn configured(mut pair: Pair, groups: &str, [a, b]: [PpkIntermediate; 2]) -> Pair {
    for (end, setting) in [(&mut pair.a, a), (&mut pair.b, b)] {
        with_ppk(&mut end.policy);
        let connection = &mut end.policy.connections[0];
        connection.auth.ppk.as_mut().unwrap().intermediate = setting;
        let proposal = format!("aes256gcm16-prfsha256-x25519{groups}");
        connection.proposals = vec![proposal.parse().unwrap()].into();
    }
    pair
}

fn requires(pair: &mut Pair, at_b: bool, required: bool) {
    let auth = &mut pair.end(at_b).policy.connections[0].auth;
    auth.ppk.as_mut().unwrap().required = required;
}

/// Initiates, and returns the responder's state when the first IKE_AUTH is on its way.
fn before_auth(pair: &mut Pair) -> Negotiated {
    pair.start();
    while pair.wire[0].exchange() != ExchangeType::IKE_AUTH {
        let packet = pair.wire.pop_front().unwrap();
        pair.deliver(&packet);
    }
    half_open(&pair.b)
}

/// Sends the responder an IKE_INTERMEDIATE request under its current keys, and returns the answer.
pub(super) fn inject(pair: &mut Pair, payloads: &[Payload]) -> Vec<Payload> {
    let negotiated = half_open(&pair.b);
    let record = pair.b.committed.values().next().unwrap();
    let header = Header {
        responder_spi: record.id.0,
        exchange: ExchangeType::IKE_INTERMEDIATE,
        message_id: record.inbound.next,
        ..Header::parse(&negotiated.init_request).unwrap()
    };
    let cipher = negotiated.suite.cipher();
    let keys = &negotiated.keys;
    let bytes = crypto::seal(cipher, &keys.ei, [0xee; 8], &header, payloads);
    pair.wire.clear();
    pair.deliver(&Packet { to_b: true, bytes });
    let response = pair.wire.pop_front().unwrap();
    let response = Message::parse(&response.bytes).unwrap();
    crypto::open(cipher, &keys.er, &response.protected.unwrap()).unwrap()
}

#[test]
fn it_rides_on_the_last_key_exchange_and_protects_ike_auth() {
    for (groups, exchanges) in GROUPS.into_iter().zip([1, 1, 2]) {
        let keys = [5, 6].map(|n| {
            let mut pair = configured(Pair::new(), groups, [Require, Require]);
            for end in [&mut pair.a, &mut pair.b] {
                end.policy.ppks[0].secret = Secret::new(vec![n; 32]);
            }
            let negotiated = before_auth(&mut pair);
            assert!(negotiated.has_ppk());
            assert_eq!(negotiated.intermediates.done, exchanges);
            pair.settle();
            pair.command(false, SaCommand::RekeyIke);
            pair.settle();
            pair.check_agreement();
            negotiated.keys
        });
        assert_ne!(keys[0].ei, keys[1].ei);
    }
}

/// The value was computed from the formulas of §3.1.1 with Python's `hmac`.
#[test]
fn keys_match_an_independent_computation() {
    let mut n = before_auth(&mut configured(Pair::new(), "", [Yes, Yes]));
    n.keys.d = Secret::new(vec![0x0d; 32]);
    let exchanged = NoncesAndSpis {
        nonce_i: &[0xa1; 32],
        nonce_r: &[0xb2; 32],
        spi_i: 0x1112_1314_1516_1718,
        spi_r: 0x2122_2324_2526_2728,
    };
    let ppk = Secret::new(vec![0x77; 32]);
    let keys = n.keys.renewed_with_ppk(n.suite, &ppk, exchanged);
    let start = u128::from_be_bytes(*keys.d.expose().first_chunk().unwrap());
    assert_eq!(start, 0xbe3bad74_bf18e8b8_b7797e9e_3cff5109);
}

#[test]
fn a_peer_without_it_has_the_ppk_in_ike_auth_unless_that_is_not_enough() {
    for settings in [[Yes, No], [No, Yes]] {
        let mut pair = configured(Pair::new(), "", settings);
        assert_eq!(before_auth(&mut pair).intermediates.done, 0);
        pair.settle();
        pair.check_agreement();
    }
    for settings in [[Require, No], [No, Require]] {
        let mut pair = configured(Pair::new(), "", settings);
        pair.start();
        pair.settle();
        assert!(pair.a.plane.is_empty() && pair.b.plane.is_empty());
        let at_b = settings[1] == Require;
        assert_eq!(failures(&pair.end(at_b).events), [&Failure::UnknownPpk]);
        let has_identity = |p: &Packet| p.exchange() == ExchangeType::IKE_AUTH;
        assert_eq!(pair.sent.iter().any(has_identity), at_b);
    }
}

#[test]
fn a_key_that_differs_or_is_unknown_ends_the_attempt_where_one_is_required() {
    for is_known in [true, false] {
        for (a, b) in [(true, true), (true, false), (false, true), (false, false)] {
            let mut pair = configured(Pair::new(), GROUPS[1], [Yes, Yes]);
            requires(&mut pair, false, a);
            requires(&mut pair, true, b);
            match is_known {
                true => pair.b.policy.ppks[0].secret = Secret::new(vec![9; 32]),
                false => pair.b.policy.ppks.clear(),
            }
            pair.start();
            pair.settle();
            assert_eq!(pair.a.plane.is_empty(), a || b);
            assert_eq!(pair.b.plane.is_empty(), a || b);
            let at_a = match b {
                true => Some(Failure::PeerRefused(NotifyType::AUTHENTICATION_FAILED)),
                false => a.then_some(Failure::UnknownPpk),
            };
            let at_b = match is_known {
                true => Some(Failure::PpkDiffers("ppk".into())),
                false => b.then_some(Failure::UnknownPpk),
            };
            assert_eq!(failures(&pair.a.events), Vec::from_iter(&at_a));
            assert_eq!(failures(&pair.b.events), Vec::from_iter(&at_b));
            let is_open = |phase: &Phase| matches!(phase, Phase::HalfOpen(_));
            assert!(!b || !pair.b.committed.values().any(|r| is_open(&r.phase)));
        }
    }
}

#[test]
fn who_skips_the_offer_does_not_get_past_the_requirement() {
    let mut pair = configured(Pair::new(), "", [Yes, Yes]);
    requires(&mut pair, false, false);
    pair.start();
    pair.a.policy.ppks.clear();
    pair.settle();
    assert!(pair.b.plane.is_empty());
    assert_eq!(failures(&pair.b.events), [&Failure::UnknownPpk]);
}

#[test]
fn it_goes_together_with_signatures_rounds_and_logins() {
    for pair in [
        ppk::certified(Pair::new()),
        rounds::pair((&[Key, Psk], &[Key, Psk])),
        eap::pair(EapMethod::Mschapv2),
        eap::second_round(EapMethod::Tls),
    ] {
        configured(pair, "", [Require, Require]).connect();
    }
}

#[test]
fn successors_go_on_at_every_message_even_if_it_is_lost() {
    for groups in GROUPS {
        for lost in 0..8 {
            let mut pair = configured(Pair::new(), groups, [Require, Require]);
            pair.start();
            let mut n = 0;
            while !pair.wire.is_empty() {
                pair.a.take_over(pair.now);
                pair.b.take_over(pair.now);
                let fragments = std::mem::take(&mut pair.wire);
                if n != lost {
                    fragments.iter().for_each(|packet| pair.deliver(packet));
                }
                n += 1;
            }
            pair.pass(Duration::from_secs(20));
            pair.check_agreement();
        }
    }
}

#[test]
fn an_offer_may_come_in_an_exchange_of_its_own_and_among_others() {
    let mut pair = configured(Pair::new(), "", [Yes, Yes]);
    pair.start();
    pair.settle_if(|packet| packet.exchange() == ExchangeType::IKE_SA_INIT);
    let Phase::Intermediate(sent) = &pair.a.committed.values().next().unwrap().phase else {
        panic!("{:?}", pair.a.committed);
    };
    let offers = [
        vec![],
        b"\x02other12345678".to_vec(),
        b"\x02ppk12345678".to_vec(),
        sent.ppk_offer.clone().unwrap(),
    ];
    let offers = offers.map(|data| notify(NotifyType::PPK_IDENTITY_KEY, data));
    assert_eq!(inject(&mut pair, &[]), []);
    let selected = notify(NotifyType::PPK_IDENTITY, b"\x02ppk".to_vec());
    assert_eq!(inject(&mut pair, &offers), [selected]);
    assert!(half_open(&pair.b).has_ppk() && failures(&pair.b.events).is_empty());
}

#[test]
fn exchanges_are_refused_beyond_two_without_agreement_and_after_ike_auth() {
    let refusal = [notify(NotifyType::INVALID_SYNTAX, Vec::new())];
    for (setting, allowed) in [(Yes, 2), (No, 0)] {
        let mut pair = configured(Pair::new(), "", [setting, setting]);
        pair.start();
        pair.settle_if(|packet| packet.to_b);
        (0..allowed).for_each(|_| assert_eq!(inject(&mut pair, &[]), []));
        assert_eq!(inject(&mut pair, &[]), refusal);
    }
    for pair in [
        rounds::pair((&[Key, Psk], &[Key, Psk])),
        eap::pair(EapMethod::Mschapv2),
    ] {
        let mut pair = configured(pair, "", [Yes, Yes]);
        before_auth(&mut pair);
        pair.settle_if(|packet| packet.to_b);
        assert_eq!(inject(&mut pair, &[]), refusal);
    }
}
