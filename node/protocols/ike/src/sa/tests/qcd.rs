//! Quick crash detection (RFC 6290).

use super::{
    bench::{Packet, Pair},
    mobike,
    replay_sync::from_b,
    rounds::{
        self,
        AuthKind::{Key, Psk},
    },
    takeover::nothing_passes,
};
use crate::{
    policy::{Connection, CrashDetection},
    record::CloseReason,
    sa::{Displaced, IkeEvent, SaCommand, StrayRequest},
    wire::{self, Message, Payload},
};
use evergate_model::Secret;
use std::time::Duration;

const MOMENT: Duration = Duration::from_secs(2);

fn secret(at_b: bool) -> Secret {
    Secret::new(vec![u8::from(at_b); 32])
}

/// Connects two ends that both have a secret.
pub(super) fn connected(mut pair: Pair) -> Pair {
    for at_b in [false, true] {
        pair.end(at_b).qcd_secret = Some(secret(at_b));
    }
    pair.connect();
    pair
}

/// Provokes a request to one end, and takes it off the wire.
fn request_to(pair: &mut Pair, to_b: bool) -> Vec<u8> {
    pair.command(!to_b, SaCommand::InvalidSpiHint);
    pair.wire.pop_back().unwrap().bytes
}

/// Returns the answer that an end would give to a request if it had lost the SA three generations
/// ago.
fn answer(pair: &mut Pair, at_b: bool, request: &[u8]) -> Vec<u8> {
    let mut secrets = vec![Secret::new(vec![9; 32]); 3];
    secrets.push(secret(at_b));
    let request = StrayRequest::parse(request).unwrap();
    request.answer(pair.end(at_b).address.ip(), &secrets)
}

/// Whether an end's loss of the SA ends it at the other, in one round trip and silently.
pub(super) fn loss_is_detected(pair: &mut Pair, at_b: bool) -> bool {
    let request = request_to(pair, at_b);
    let bytes = answer(pair, at_b, &request);
    pair.deliver(&Packet { to_b: !at_b, bytes });
    assert!(pair.wire.is_empty());
    let taker = pair.end(!at_b);
    let reason = CloseReason::PeerLostState;
    taker.plane.is_empty() && taker.events.contains(&IkeEvent::IkeClosed { reason })
}

#[test]
fn a_token_ends_the_sa_in_either_role_also_after_a_takeover() {
    for pair in [Pair::new(), rounds::pair((&[Key, Psk], &[Key, Psk]))] {
        let mut pair = connected(pair);
        pair.a.take_over(pair.now);
        assert!(loss_is_detected(&mut pair, true) && loss_is_detected(&mut pair, false));
    }
}

#[test]
fn a_rekey_replaces_both_tokens() {
    for groups in ["x25519", "x25519-ke1_mlkem768"] {
        for rekeying in [&[false][..], &[true], &[false, true]] {
            let suite = |c: &mut Connection| {
                c.proposals =
                    vec![format!("aes256gcm16-prfsha256-{groups}").parse().unwrap()].into();
            };
            let mut pair = connected(Pair::with(suite, suite));
            let old = pair.a.established().id;
            for at_b in rekeying {
                pair.command(*at_b, SaCommand::RekeyIke);
            }
            pair.settle();
            // A successor sends the token that is still due.
            pair.a.take_over(pair.now);
            pair.pass(30 * MOMENT);
            assert_ne!(pair.a.established().id, old);
            assert!(loss_is_detected(&mut pair, true) && loss_is_detected(&mut pair, false));
        }
    }
}

#[test]
fn an_end_that_moves_replaces_its_token() {
    let mut pair = connected(Pair::with(mobike::mobile, mobike::mobile));
    mobike::roam(&mut pair, "198.51.100.7");
    pair.settle();
    pair.pass(MOMENT);
    assert!(loss_is_detected(&mut pair, true) && loss_is_detected(&mut pair, false));
}

#[test]
fn a_peer_that_makes_no_tokens_costs_an_exchange_only_on_demand() {
    for (setting, messages) in [(CrashDetection::Yes, 8), (CrashDetection::Always, 10)] {
        let mut pair = Pair::with(|_| {}, |c| c.crash_detection = setting);
        pair.b.qcd_secret = Some(secret(true));
        pair.connect();
        pair.command(true, SaCommand::RekeyIke);
        pair.settle();
        pair.pass(MOMENT);
        assert_eq!(pair.sent.len(), messages);
        assert_eq!(
            loss_is_detected(&mut pair, true),
            setting == CrashDetection::Always
        );
    }
}

#[test]
fn switched_off_it_neither_makes_nor_takes_tokens() {
    let mut pair = connected(Pair::with(
        |c| c.crash_detection = CrashDetection::No,
        |_| {},
    ));
    assert!(!loss_is_detected(&mut pair, true) && !loss_is_detected(&mut pair, false));
}

#[test]
fn other_tokens_change_nothing() {
    let mut pair = connected(Pair::new());
    let request = request_to(&mut pair, true);
    let genuine = answer(&mut pair, true, &request);
    let genuine = Message::parse(&genuine).unwrap();
    let payloads = |bytes: Vec<u8>| Message::parse(&bytes).unwrap().payloads;

    let elsewhere = "203.0.113.1".parse().unwrap();
    let of_a_copy = StrayRequest::parse(&request)
        .unwrap()
        .answer(elsewhere, &[secret(true)]);
    let mut forgeries = vec![payloads(of_a_copy)];
    // The answers to a request with another SPI, or with the other Initiator flag.
    for octet in [0, 8, 19] {
        let mut other = request.clone();
        other[octet] ^= 0x08;
        forgeries.push(payloads(answer(&mut pair, true, &other)));
    }
    for len in [0, 15, 17, 129] {
        let mut resized = genuine.payloads.clone();
        if let Some(Payload::Notify(token)) = resized.last_mut() {
            token.data.resize(len, 0);
        }
        forgeries.push(resized);
    }
    // The right token, as a fifth guess.
    forgeries.push([&genuine.payloads[1..2], &genuine.payloads[..]].concat());

    let before = pair.a.established().clone();
    for forgery in forgeries {
        pair.a.events.clear();
        let bytes = wire::emit(&genuine.header, &forgery);
        pair.deliver(&Packet { to_b: false, bytes });
        assert!(matches!(pair.a.events[..], [IkeEvent::Ignored { .. }]));
        assert!(pair.wire.is_empty() && *pair.a.established() == before);
    }
}

#[test]
fn a_token_that_answers_a_delete_does_not_bring_the_tunnel_back() {
    let mut pair = connected(Pair::new());
    pair.command(false, SaCommand::Delete);
    pair.wire.clear();
    assert!(!loss_is_detected(&mut pair, true));
    let reason = CloseReason::DeletedByUs;
    assert!(pair.a.events.contains(&IkeEvent::IkeClosed { reason }));
}

#[test]
fn hints_are_rate_limited_and_use_up_no_retransmissions() {
    let mut pair = connected(Pair::new());
    for _ in 0..100 {
        pair.command(false, SaCommand::InvalidSpiHint);
        pair.now = pair.now + MOMENT / 10;
    }
    assert_eq!(pair.wire.len(), 10);
    pair.wire.clear();
    pair.pass(MOMENT);
    assert!(pair.a.established().outbound.pending.is_empty());
    pair.check_agreement();
}

#[test]
fn a_peer_that_was_given_up_on_does_not_wait_for_the_tombstone() {
    for (end, is_forgotten) in [
        (SaCommand::RekeyIke, true),
        (
            SaCommand::End(Displaced::Forgotten.deadline(Default::default())),
            false,
        ),
    ] {
        let mut pair = connected(Pair::new());
        pair.command(true, end);
        while !pair.b.plane.is_empty() {
            nothing_passes(&mut pair, MOMENT);
        }
        let bytes = request_to(&mut pair, true);
        let mut forged = bytes.clone();
        *forged.last_mut().unwrap() ^= 1;
        pair.deliver(&Packet {
            to_b: true,
            bytes: forged,
        });
        assert_eq!(pair.b.committed.len(), 1);
        pair.deliver(&Packet { to_b: true, bytes });
        assert_eq!(pair.b.committed.is_empty(), is_forgotten);
    }
}

#[test]
fn a_token_in_the_response_to_a_liveness_check_is_committed() {
    let mut pair = Pair::new();
    pair.connect();
    let request = request_to(&mut pair, true);
    let stray = answer(&mut pair, true, &request);
    let Message {
        header, payloads, ..
    } = Message::parse(&stray).unwrap();
    let token = payloads.last().unwrap().clone();
    pair.deliver(&from_b(&pair, true, header.message_id, &[token]));
    pair.a.take_over(pair.now);
    assert!(loss_is_detected(&mut pair, true));
}
