//! Downgrade prevention (draft-ietf-ipsecme-ikev2-downgrade-prevention-08).

use super::{
    bench::{End, Packet, Pair},
    certificates::failures,
    ppk,
    rounds::{
        self,
        AuthKind::{Key, Psk},
    },
};
use crate::{
    crypto::{self, Prf},
    identity::Identity,
    policy::DowngradePrevention::{self, No, Require, Yes},
    record::{AnyPhase, Established, Negotiated, Phase},
    sa::{
        Failure, SaCommand,
        auth::{octets_of_initiator, octets_of_responder},
    },
    wire::{self, Message, NotifyType, Payload},
};
use evergate_model::Secret;
use std::time::Duration;

/// Lets both ends prefer a hybrid key exchange and accept a classical one.
fn configured(mut pair: Pair, a: DowngradePrevention, b: DowngradePrevention) -> Pair {
    for (end, setting) in [(&mut pair.a, a), (&mut pair.b, b)] {
        let connection = &mut end.policy.connections[0];
        connection.auth.downgrade_prevention = setting;
        connection.proposals = ["x25519-ke1_mlkem768", "x25519"]
            .map(|groups| format!("aes256gcm16-prfsha256-{groups}").parse().unwrap())
            .to_vec()
            .into();
    }
    pair
}

fn established(end: &End) -> &Established {
    end.established().phase.established().unwrap()
}

fn has_tunnel(end: &End) -> bool {
    !end.plane.is_empty()
}

pub(super) fn half_open(end: &End) -> Negotiated {
    match &end.committed.values().next().unwrap().phase {
        Phase::HalfOpen(half) => half.negotiated.clone(),
        other => panic!("{other:?}"),
    }
}

fn id(name: &str) -> Identity {
    Identity::Fqdn(name.into())
}

/// Delivers the next IKE_SA_INIT message with the hybrid proposal made unusable, and perhaps
/// without the announcement.
fn strip(pair: &mut Pair, announcement: bool) {
    let packet = pair.wire.pop_front().unwrap();
    let mut message = Message::parse(&packet.bytes).unwrap();
    message.payloads.retain_mut(|payload| match payload {
        Payload::Sa(proposals) => {
            if let [hybrid, _] = &mut proposals[..] {
                // Removing it would renumber the other one.
                hybrid.transforms.truncate(1);
            }
            true
        }
        Payload::Notify(n) => {
            !announcement || n.kind != NotifyType::IKE_SA_INIT_FULL_TRANSCRIPT_AUTH
        }
        _ => true,
    });
    let bytes = wire::emit(&message.header, &message.payloads);
    pair.deliver(&Packet { bytes, ..packet });
}

/// The attack of §4. The attacker has the initiator's credential and can break x25519, which
/// yields the keys of the IKE SA. It cannot sign for the responder.
fn attacked(setting: DowngradePrevention, strips_announcements: [bool; 2]) -> Pair {
    let mut pair = configured(rounds::pair((&[Psk], &[Key])), setting, setting);
    pair.start();
    for announcement in strips_announcements {
        strip(&mut pair, announcement);
    }
    let broken = half_open(&pair.b);
    let cipher = broken.suite.cipher();
    let key = &broken.keys.ei;
    let stolen = pair.a.policy.secret(&id("a.test"), &id("b.test")).unwrap();
    let octets = octets_of_initiator(&broken, &id("a.test").to_wire());
    let forged = crypto::psk_auth(broken.suite.prf, stolen, &octets);

    let packet = pair.wire.pop_front().unwrap();
    let request = Message::parse(&packet.bytes).unwrap();
    let mut payloads = crypto::open(cipher, key, &request.protected.unwrap()).unwrap();
    for payload in &mut payloads {
        if let Payload::Auth(auth) = payload {
            auth.data = forged.expose().to_vec();
        }
    }
    let bytes = crypto::seal(cipher, key, [0xee; 8], &request.header, &payloads);
    pair.deliver(&Packet { bytes, ..packet });
    assert!(has_tunnel(&pair.b), "{:?}", pair.b.events);
    pair.settle();
    pair
}

#[test]
fn without_it_an_attacker_removes_the_hybrid_offer() {
    let pair = attacked(No, [false, false]);
    pair.check_agreement();
    assert!(has_tunnel(&pair.a) && established(&pair.a).suite.additional.is_empty());
}

#[test]
fn with_it_the_attack_fails_whichever_announcement_is_removed() {
    for strips in [[false, false], [true, false], [false, true], [true, true]] {
        let pair = attacked(Yes, strips);
        assert!(!has_tunnel(&pair.a) && !has_tunnel(&pair.b), "{strips:?}");
        let failures = failures(&pair.a.events);
        assert!(
            matches!(failures[..], [Failure::Certificate { .. }]),
            "{failures:?}"
        );
    }
}

/// The values were computed from the formulas of §6 with Python's `hmac`.
#[test]
fn auth_matches_an_independent_computation() {
    let mut pair = configured(Pair::new(), Yes, Yes);
    pair.start();
    pair.settle_if(|packet| packet.to_b);
    let mut n = Negotiated {
        nonce_i: vec![0xa1; 32],
        nonce_r: vec![0xb2; 32],
        init_request: (0x11..0x19).chain([0; 8]).chain(*b"request").collect(),
        init_response: (0x11..0x19).chain(0x21..0x29).chain(*b"response").collect(),
        ..half_open(&pair.b)
    };
    n.keys.pi = Secret::new(vec![0x1a; 32]);
    n.keys.pr = Secret::new(vec![0x1b; 32]);
    let auth = |octets: Vec<u8>| {
        let auth = crypto::psk_auth(Prf::HmacSha256, &b"secret".to_vec().into(), &octets);
        u128::from_be_bytes(*auth.expose().first_chunk().unwrap())
    };
    assert_eq!(
        auth(octets_of_initiator(&n, &id("i.example").to_wire())),
        0xe925a000_090c6091_f0d5fc9b_41b85267
    );
    assert_eq!(
        auth(octets_of_responder(&n, &id("r.example").to_wire())),
        0xf501d4e1_1e65e1fb_b61ba6af_45e53cb2
    );
}

#[test]
fn it_is_used_if_both_ends_announce_it_and_outlasts_a_rekey() {
    for (a, b) in [
        (Yes, Yes),
        (Yes, No),
        (No, Yes),
        (Require, Yes),
        (Yes, Require),
    ] {
        let mut pair = configured(Pair::new(), a, b);
        pair.connect();
        pair.command(false, SaCommand::RekeyIke);
        pair.settle();
        for end in [&pair.a, &pair.b] {
            assert_eq!(established(end).full_transcript, a != No && b != No);
            assert!(!established(end).suite.additional.is_empty());
        }
    }
}

#[test]
fn an_end_that_requires_it_refuses_a_peer_without_it() {
    for (a, b) in [(Require, No), (No, Require)] {
        let mut pair = configured(Pair::new(), a, b);
        pair.start();
        pair.settle();
        assert!(!has_tunnel(&pair.a) && !has_tunnel(&pair.b));
        let events = &pair.end(b == Require).events;
        assert_eq!(failures(events), [&Failure::NoDowngradePrevention]);
    }
}

#[test]
fn rounds_ppks_and_cookies_work_with_a_takeover_at_every_message() {
    for pair in [
        rounds::pair((&[Key, Psk], &[Key, Psk])),
        ppk::pair(true, Some(true), true),
        ppk::pair(false, Some(false), false),
    ] {
        let mut pair = configured(pair, Require, Require);
        pair.b.under_load = true;
        pair.start();
        while !pair.wire.is_empty() {
            pair.a.take_over(pair.now);
            pair.b.take_over(pair.now);
            for fragment in std::mem::take(&mut pair.wire) {
                pair.deliver(&fragment);
            }
        }
        pair.check_agreement();
    }
}

#[test]
fn only_the_last_request_counts_after_a_cookie_and_another_group() {
    let mut pair = configured(Pair::new(), Require, Require);
    let proposal = "aes256gcm16-prfsha256-ecp256-x25519".parse().unwrap();
    pair.a.policy.connections[0].proposals = vec![proposal].into();
    pair.b.under_load = true;
    pair.start();
    // The first request is sent twice, so its second answer meets a request that differs.
    pair.pass(Duration::from_secs(10));
    pair.check_agreement();
    let requests = pair.sent.iter().filter(|p| p.to_b && p.message_id() == 0);
    assert_eq!(requests.count(), 4);
}

#[test]
fn a_change_of_policy_during_the_handshake_changes_nothing() {
    let mut pair = configured(Pair::new(), Yes, Yes);
    pair.start();
    pair.a.policy.connections[0].auth.downgrade_prevention = No;
    pair.settle();
    assert!(established(&pair.a).full_transcript);
}
