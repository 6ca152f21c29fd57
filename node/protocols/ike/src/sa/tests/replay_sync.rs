//! Replay counter synchronisation, and failovers at both ends (RFC 6311).

use super::{
    bench::{End, Packet, Pair},
    takeover::{far_behind, nothing_passes, synchronises},
};
use crate::{
    crypto,
    policy::Connection,
    record::{AnyPhase, CloseReason, ReplayEdge},
    sa::{
        IkeEvent, SaCommand,
        context::{header, notify},
        replay_sync,
    },
    wire::{ExchangeType, GatewayIdentity, Message, NotifyType, Payload},
};
use std::time::Duration;

const DELTA: u64 = replay_sync::DELTA as u64;
const MINUTE: Duration = Duration::from_secs(60);

fn connected(change: impl Fn(&mut Connection)) -> Pair {
    let both = |c: &mut Connection| {
        c.message_id_sync = true;
        change(c);
    };
    let mut pair = Pair::with(both, both);
    pair.connect();
    pair
}

/// A successor takes over. The other end has sent 100 packets, and one after each jump.
fn fail_over(pair: &mut Pair, b: bool) {
    let now = pair.now;
    let number = counter(pair.end(!b));
    pair.end(b).take_over(now);
    let spi_in = pair.end(b).children()[0].spi_in;
    pair.command(
        b,
        SaCommand::SyncReplayCounters(vec![ReplayEdge { spi_in, number }]),
    );
}

fn counter(end: &End) -> u64 {
    100 + end.skipped.iter().map(|delta| delta + 1).sum::<u64>()
}

fn raised(end: &End) -> Vec<u64> {
    end.raised.iter().map(|edge| edge.number).collect()
}

fn ignored(end: &End) -> usize {
    end.events
        .iter()
        .filter(|e| matches!(e, IkeEvent::Ignored { .. }))
        .count()
}

fn deliver_some(pair: &mut Pair, count: usize) {
    for _ in 0..count {
        if let Some(packet) = pair.wire.pop_front() {
            pair.deliver(&packet);
        }
    }
}

/// An INFORMATIONAL message from `b`, as another implementation might send it.
pub(super) fn from_b(pair: &Pair, is_response: bool, id: u32, payloads: &[Payload]) -> Packet {
    let record = pair.b.established();
    let (suite, keys) = record.phase.protection().unwrap();
    let header = header(record, ExchangeType::INFORMATIONAL, is_response, id);
    let bytes = crypto::seal(suite.cipher(), &keys.er, [7; 8], &header, payloads);
    Packet { to_b: false, bytes }
}

/// The data of the only notify in a message from `a`.
fn data_from_a(pair: &Pair, packet: &Packet) -> Vec<u8> {
    let (suite, keys) = pair.a.established().phase.protection().unwrap();
    let protected = Message::parse(&packet.bytes).unwrap().protected.unwrap();
    match &crypto::open(suite.cipher(), &keys.ei, &protected).unwrap()[..] {
        [Payload::Notify(only)] => only.data.clone(),
        other => panic!("{other:?}"),
    }
}

fn delta(data: &[u8]) -> Payload {
    notify(NotifyType::IPSEC_REPLAY_COUNTER_SYNC, data.to_vec())
}

fn message_ids(nonce: u32, send: u32, receive: u32) -> Payload {
    let data = [nonce, send, receive].map(u32::to_be_bytes).concat();
    notify(NotifyType::IKEV2_MESSAGE_ID_SYNC, data)
}

fn both_can_rekey(pair: &mut Pair) {
    for b in [false, true] {
        let before = pair.a.established().id;
        pair.command(b, SaCommand::RekeyIke);
        pair.settle();
        pair.pass(MINUTE);
        pair.check_agreement();
        assert_ne!(pair.a.established().id, before);
    }
}

#[test]
fn the_delta_is_as_wide_as_the_sequence_numbers() {
    for (esp, wire) in [
        ("aes256gcm16-noesn", &[0, 0x40, 0, 0][..]),
        ("aes256gcm16-esn", &[0, 0, 0, 0, 0, 0x40, 0, 0]),
    ] {
        let mut pair =
            connected(|c| c.children[0].esp_proposals = vec![esp.parse().unwrap()].into());
        fail_over(&mut pair, false);
        deliver_some(&mut pair, 2); // a successor's first request is empty
        assert_eq!(data_from_a(&pair, &pair.wire[0]), wire);
        deliver_some(&mut pair, 1);
        assert_eq!(pair.b.skipped, [DELTA]);
        assert_eq!(pair.a.raised, [], "not before the response");
        pair.settle();
        assert_eq!(raised(&pair.a), [100 + DELTA]);
    }
}

#[test]
fn it_is_used_only_if_both_announced_it() {
    for at_a in [false, true] {
        let mut pair = Pair::with(|a| a.message_id_sync = at_a, |b| b.message_id_sync = !at_a);
        pair.connect();
        fail_over(&mut pair, false);
        fail_over(&mut pair, true);
        assert!(pair.wire.is_empty());
        pair.deliver(&from_b(&pair, false, 0, &[delta(&[1; 4])]));
        assert_eq!((pair.a.skipped.len(), ignored(&pair.a)), (0, 1));
    }
}

#[test]
fn a_malformed_delta_is_counted_and_skips_nothing() {
    for length in [0, 3, 5, 9] {
        let mut pair = connected(|_| {});
        pair.deliver(&from_b(&pair, false, 0, &[delta(&vec![1; length])]));
        assert_eq!((pair.a.skipped.len(), ignored(&pair.a)), (0, 1));
        assert!(pair.wire[0].is_response());
        pair.check_agreement();
    }
}

#[test]
fn a_repeated_request_skips_once() {
    let mut pair = connected(|_| {});
    let skip = |by: u32| delta(&by.to_be_bytes());
    let requests = [
        from_b(&pair, false, 0, &[skip(1)]),
        from_b(&pair, false, 0, &[message_ids(1, 20, 2), skip(2)]),
        from_b(&pair, false, 0, &[message_ids(2, 20, 2), skip(3)]), // its M1 is not new
        from_b(&pair, false, 0, &[message_ids(3, 40, 2), skip(4)]),
    ];
    for request in requests.iter().chain(&requests) {
        pair.deliver(request);
        pair.deliver(request);
        pair.a.take_over(pair.now);
        pair.deliver(request);
    }
    assert_eq!(pair.a.skipped, [1, 2, 4]);
}

#[test]
fn a_refusal_leaves_the_window_alone() {
    let mut pair = connected(|_| {});
    fail_over(&mut pair, false);
    deliver_some(&mut pair, 2);
    let refusal = notify(NotifyType::TEMPORARY_FAILURE, Vec::new());
    pair.deliver(&from_b(&pair, true, pair.wire[0].message_id(), &[refusal]));
    assert!(pair.a.established().outbound.pending.is_empty());
    assert_eq!(pair.a.raised, []);
}

/// Each failover comes after `gap` messages of the one before: at one end, alternately, or, with
/// no gap, at both ends at once.
#[test]
fn failovers_in_quick_succession_at_either_end() {
    for order in [[true; 4], [false; 4], [false, true, false, true]] {
        for (gap, window, lossy) in (0..24).map(|n| (n / 4, [1, 4][n % 2], n % 4 > 1)) {
            let mut pair = connected(|c| c.window_size = window);
            let mut stale = [0; 2];
            for b in order {
                pair.wire.retain(|_| !lossy);
                stale[usize::from(b)] = counter(pair.end(!b));
                fail_over(&mut pair, b);
                deliver_some(&mut pair, gap);
            }
            pair.settle();
            pair.pass(MINUTE);
            for b in order {
                let edge = raised(pair.end(b)).into_iter().max().unwrap();
                assert!(edge >= stale[usize::from(b)] + DELTA, "closed");
                assert!(edge < counter(pair.end(!b)), "not ahead of the peer");
            }
            both_can_rekey(&mut pair);
        }
    }
}

#[test]
fn it_follows_the_child_sas_to_a_new_ike_sa() {
    for progress in [0, 2] {
        let mut pair = connected(|_| {});
        fail_over(&mut pair, false);
        deliver_some(&mut pair, progress);
        pair.wire.clear();
        pair.command(true, SaCommand::RekeyIke);
        pair.settle();
        pair.pass(MINUTE);
        assert_eq!(pair.b.skipped, [DELTA]);
        assert_eq!(raised(&pair.a), [100 + DELTA]);
    }
}

/// Invariant 10: only a request that would have been sent anyway gives up on the peer.
#[test]
fn a_peer_that_is_away_keeps_its_tunnel() {
    for (progress, checks) in [(0, 0), (2, 0), (0, 1), (2, 1)] {
        let mut pair = connected(|c| c.dpd_delay = MINUTE * checks);
        fail_over(&mut pair, false);
        deliver_some(&mut pair, progress);
        nothing_passes(&mut pair, MINUTE * 30);
        pair.pass(MINUTE);
        let reason = CloseReason::PeerSilent;
        assert_eq!(
            pair.a.events.contains(&IkeEvent::IkeClosed { reason }),
            checks > 0
        );
        assert_eq!(pair.a.raised.is_empty(), checks > 0);
    }
}

#[test]
fn a_redirect_waits_for_an_absent_peer_too() {
    for is_successor in [false, true] {
        let mut pair = connected(|_| {});
        if is_successor {
            pair.b.take_over(pair.now);
        }
        let to = GatewayIdentity::Address([192, 0, 2, 3].into());
        pair.command(true, SaCommand::Redirect(to));
        nothing_passes(&mut pair, MINUTE * 30);
        assert_eq!(pair.b.established().outbound.pending.len(), 1);
    }
}

/// Advances time until `a` asks for new Message IDs, and returns that request undelivered.
fn next_message_id_sync(pair: &mut Pair) -> Packet {
    pair.sent.clear();
    let found = (0..400).find_map(|_| {
        pair.now = pair.now + Duration::from_millis(500);
        pair.wake(pair.now);
        pair.settle_if(|p| !synchronises(p, false));
        pair.sent.iter().find(|p| synchronises(p, false)).cloned()
    });
    found.expect("a synchronises")
}

#[test]
fn a_failover_interrupts_a_message_id_synchronisation() {
    for arrives in [false, true] {
        let mut pair = far_behind(false, |_| {});
        for _ in 0..2 {
            let request = next_message_id_sync(&mut pair);
            if arrives {
                pair.deliver(&request);
            }
            pair.wire.clear();
            fail_over(&mut pair, false);
        }
        pair.pass(MINUTE * 3);
        assert_eq!(raised(&pair.a), [100 + DELTA]);
        both_can_rekey(&mut pair);
    }
}

/// Appendix A.4.
#[test]
fn crossing_message_id_synchronisations_end_at_the_higher_values() {
    let mut pair = far_behind(false, |_| {});
    let request = next_message_id_sync(&mut pair);
    let asked = data_from_a(&pair, &request);
    let [nonce, ours] = [0, 4].map(|at| u32::from_be_bytes(asked[at..at + 4].try_into().unwrap()));
    pair.deliver(&from_b(&pair, false, 0, &[message_ids(9, 500, 2)]));
    let answer = [9, ours, 500].map(u32::to_be_bytes).concat();
    assert_eq!(data_from_a(&pair, &pair.wire[0]), answer);
    pair.deliver(&from_b(&pair, true, 0, &[message_ids(nonce, 500, ours)]));
    let record = pair.a.established();
    assert_eq!(record.phase.established().unwrap().sync_request, None);
    assert_eq!((record.outbound.next, record.inbound.next), (ours, 500));
}

#[test]
fn a_peer_that_is_away_keeps_its_tunnel_through_a_second_failover() {
    for (progress, window) in [(0, 1), (2, 1), (0, 4), (2, 4)] {
        let mut pair = connected(|c| c.window_size = window);
        fail_over(&mut pair, false);
        deliver_some(&mut pair, progress);
        fail_over(&mut pair, false);
        nothing_passes(&mut pair, MINUTE * 30);
        pair.pass(MINUTE);
        assert!(!pair.a.raised.is_empty(), "{progress}, {window}");
        pair.check_agreement();
    }
}
