//! A successor continues from the committed state, whatever was in flight.

use super::bench::{Packet, Pair};
use crate::{
    policy::Connection,
    record::CloseReason,
    sa::{IkeEvent, SaCommand},
};
use std::time::Duration;

/// Runs `scenario` with the end `b` killed after each of its messages was (or was not) sent, then
/// taken over.
fn kill_everywhere(scenario: impl Fn(&mut Pair), expect_children: usize) {
    kill_everywhere_in(Pair::new, scenario, expect_children);
}

/// Like `kill_everywhere`, with a pair built by `make`.
pub(super) fn kill_everywhere_in(
    make: impl Fn() -> Pair,
    scenario: impl Fn(&mut Pair),
    expect_children: usize,
) {
    for victim_is_b in [false, true] {
        for after in 0..10 {
            for sent in [false, true] {
                let mut pair = make();
                pair.connect();
                let spi = pair.a.children()[0].spi_in;
                scenario(&mut pair);
                pair.kill_after(victim_is_b, after, sent, |_| true);
                pair.settle();
                pair.pass(Duration::from_secs(60));
                pair.check_agreement();
                assert_eq!(
                    pair.a.children().len(),
                    expect_children,
                    "killed after {after}, sent {sent}"
                );
                let ups = pair
                    .a
                    .events
                    .iter()
                    .filter(|e| matches!(e, IkeEvent::IkeEstablished { .. }))
                    .count();
                assert_eq!(ups, 1, "nobody authenticated again");
                let _ = spi;
            }
        }
    }
}

#[test]
fn during_a_child_rekey_from_either_side() {
    for b in [false, true] {
        kill_everywhere(
            |p| {
                let spi = p.end(b).children()[0].spi_in;
                p.command(b, SaCommand::RekeyChild(spi));
            },
            1,
        );
    }
}

#[test]
fn during_an_ike_rekey_from_either_side() {
    for b in [false, true] {
        kill_everywhere(|p| p.command(b, SaCommand::RekeyIke), 1);
    }
}

#[test]
fn during_a_deletion_from_either_side() {
    for b in [false, true] {
        kill_everywhere(
            |p| {
                let spi = p.end(b).children()[0].spi_in;
                p.command(b, SaCommand::DeleteChild(spi));
            },
            0,
        );
    }
}

#[test]
fn during_both_at_once() {
    kill_everywhere(
        |p| {
            for b in [false, true] {
                let spi = p.end(b).children()[0].spi_in;
                p.command(b, SaCommand::RekeyChild(spi));
            }
        },
        1,
    );
    kill_everywhere(
        |p| {
            for b in [false, true] {
                p.command(b, SaCommand::RekeyIke);
            }
        },
        1,
    );
}

/// Liveness checks of both ends that were never replicated do not bring the SA down.
#[test]
fn after_liveness_checks_that_nobody_knows_of() {
    for checks in 1..8 {
        let mut pair = Pair::with(
            |a| a.dpd_delay = Duration::from_secs(10),
            |b| b.dpd_delay = Duration::from_secs(15),
        );
        pair.connect();
        pair.b.lazy = false;
        pair.pass(Duration::from_secs(10 * checks));
        let now = pair.now;
        pair.b.take_over(now);
        pair.b.lazy = true;
        pair.pass(Duration::from_secs(300));
        pair.check_agreement();
        pair.command(true, SaCommand::RekeyIke);
        pair.settle();
        let spi = pair.a.children()[0].spi_in;
        pair.command(false, SaCommand::RekeyChild(spi));
        pair.settle();
        pair.check_agreement();
        let ups = pair
            .a
            .events
            .iter()
            .filter(|e| matches!(e, IkeEvent::IkeEstablished { .. }))
            .count();
        assert_eq!(ups, 1);
    }
}

/// Only a liveness check's Message ID is replicated or kept. A retransmission gets a rebuilt,
/// identical response.
#[test]
fn answers_to_liveness_checks_are_not_kept() {
    let mut pair = Pair::with(|a| a.dpd_delay = Duration::from_secs(10), |_| {});
    pair.connect();
    let before = pair.sent.len();
    pair.pass(Duration::from_secs(15));
    let [request, response] = &pair.sent[before..] else {
        panic!("one liveness check");
    };
    let request = request.clone();
    let response = response.clone();
    assert!(response.is_response());
    let b = pair.b.established();
    assert_eq!(b.inbound.answered, []);
    assert_eq!(*b, pair.b.committed[&b.id]);
    pair.deliver(&request);
    let again = pair.sent.last().unwrap();
    assert!(again.is_response() && again.bytes == response.bytes);
}

/// The peer can continue after any number of unreplicated liveness checks.
#[test]
fn a_peer_is_as_far_ahead_as_it_is() {
    let mut pair = Pair::with(|a| a.dpd_delay = Duration::from_secs(10), |_| {});
    pair.connect();
    pair.b.lazy = false;
    pair.pass(Duration::from_secs(400));
    let now = pair.now;
    pair.b.take_over(now);
    pair.b.lazy = true;
    pair.pass(Duration::from_secs(600));
    pair.check_agreement();
    pair.command(true, SaCommand::RekeyIke);
    pair.settle();
    pair.check_agreement();
    assert_eq!(established(&pair), 1);
}

/// A half-open SA that was replicated is continued.
#[test]
fn between_init_and_auth() {
    for b in [false, true] {
        let mut pair = Pair::new();
        pair.start();
        let request = pair.wire.pop_front().unwrap();
        pair.deliver(&request);
        if b {
            let now = pair.now;
            pair.b.take_over(now);
        } else {
            let response = pair.wire.pop_front().unwrap();
            pair.deliver(&response);
            let now = pair.now;
            pair.wire.clear();
            pair.a.take_over(now);
        }
        pair.settle();
        pair.pass(Duration::from_secs(10));
        pair.check_agreement();
    }
}

/// An IKE SA without an AEAD.
fn with_hmac(c: &mut Connection) {
    c.proposals = vec!["aes256-sha256-x25519".parse().unwrap()].into();
}

/// One end has taken over with Message IDs staler than should ever occur. The other sends liveness
/// checks.
pub(super) fn far_behind(at_b: bool, change: impl Fn(&mut Connection)) -> Pair {
    let of = |behind: bool| {
        let change = &change;
        move |c: &mut Connection| {
            c.dpd_delay = Duration::from_secs(if behind { 10 } else { 15 });
            c.message_id_sync = true;
            change(c);
        }
    };
    let mut pair = Pair::with(of(!at_b), of(at_b));
    pair.connect();
    pair.pass(Duration::from_secs(400));
    let now = pair.now;
    let end = pair.end(at_b);
    let id = end.established().id;
    end.committed.get_mut(&id).unwrap().outbound.next -= 5;
    end.take_over(now);
    pair.sent.clear();
    pair
}

/// Whether the packet is a synchronisation request, recognised by reusing Message ID zero.
pub(super) fn synchronises(packet: &Packet, from_b: bool) -> bool {
    packet.to_b != from_b && !packet.is_response() && packet.message_id() == 0
}

fn synchronisations(pair: &Pair, by_b: bool) -> usize {
    let all = pair.sent.iter();
    all.filter(|p| synchronises(p, by_b)).count()
}

/// Advances time until `b` has answered `count` requests since [`far_behind`].
fn until_answered(pair: &mut Pair, count: usize) {
    let answers = |pair: &Pair| {
        let all = pair.sent.iter();
        all.filter(|p| !p.to_b && p.is_response()).count()
    };
    for _ in 0..200 {
        if answers(pair) >= count {
            return;
        }
        pair.pass(Duration::from_secs(1));
    }
    panic!("{} requests were answered", answers(pair));
}

/// Message ID synchronisation (RFC 6311) recovers even from stale Message IDs.
#[test]
fn ends_that_are_far_apart_synchronise() {
    for at_b in [false, true] {
        let mut pair = match at_b {
            false => far_behind(at_b, |_| {}),
            true => far_behind(at_b, with_hmac),
        };
        pair.pass(Duration::from_secs(120));
        assert_eq!(synchronisations(&pair, at_b), 1, "at_b {at_b}");
        pair.check_agreement();
        let spi = pair.a.children()[0].spi_in;
        pair.command(false, SaCommand::RekeyChild(spi));
        pair.settle();
        pair.command(true, SaCommand::RekeyIke);
        pair.settle();
        pair.check_agreement();
        assert_eq!(established(&pair), 1, "at_b {at_b}");
    }
}

/// strongSwan announces support as initiator, but would drop an IKE SA that uses an AEAD. The peer
/// is alive, so the SA stays up until the peer rekeys it.
#[test]
fn a_peer_that_may_not_be_able_is_not_asked_to_synchronise() {
    let mut pair = far_behind(true, |_| {});
    pair.pass(Duration::from_secs(900));
    assert_eq!(synchronisations(&pair, true), 0);
    pair.check_agreement();
    pair.command(false, SaCommand::RekeyIke);
    pair.settle();
    let spi = pair.b.children()[0].spi_in;
    pair.command(true, SaCommand::RekeyChild(spi));
    pair.settle();
    pair.pass(Duration::from_secs(30));
    pair.check_agreement();
    assert_eq!(established(&pair), 1);
}

/// During a peer outage, at a takeover or long after, only an empty request is pending. The SA
/// recovers when the peer returns.
#[test]
fn silence_says_nothing_of_message_ids() {
    for outage in [4, 10, 30, 120] {
        for later in [0, 1, 600] {
            let both = |c: &mut Connection| {
                with_hmac(c);
                c.message_id_sync = true;
            };
            let mut pair = Pair::with(both, |b| {
                both(b);
                b.dpd_delay = Duration::from_secs(5);
            });
            pair.connect();
            pair.pass(Duration::from_secs(60));
            let now = pair.now;
            pair.b.take_over(now);
            pair.sent.clear();
            pair.pass(Duration::from_secs(later));
            nothing_passes(&mut pair, Duration::from_secs(outage));
            pair.pass(Duration::from_secs(60));
            assert_eq!(synchronisations(&pair, true), 0, "{outage} s, {later} s");
            for b in [false, true] {
                pair.command(b, SaCommand::RekeyIke);
                pair.settle();
                pair.pass(Duration::from_secs(1));
                pair.check_agreement();
            }
            assert_eq!(established(&pair), 1);
        }
    }
}

/// A replayed synchronisation request has no effect.
#[test]
fn a_replayed_synchronisation_is_ignored() {
    let mut pair = far_behind(true, with_hmac);
    pair.pass(Duration::from_secs(120));
    let all = pair.sent.iter().filter(|p| synchronises(p, true));
    let requests: Vec<Packet> = all.cloned().collect();
    assert!(!requests.is_empty(), "there was a synchronisation");
    let state = pair.a.established().clone();
    for request in requests {
        pair.deliver(&request);
    }
    assert_eq!(state.inbound, pair.a.established().inbound);
    assert_eq!(state.outbound.next, pair.a.established().outbound.next);
}

/// The number of times the two ends authenticated.
fn established(pair: &Pair) -> usize {
    pair.a
        .events
        .iter()
        .filter(|e| matches!(e, IkeEvent::IkeEstablished { .. }))
        .count()
}

/// A successor reproduces its predecessor's liveness messages byte for byte, without replication.
#[test]
fn harmless_messages_are_the_same_from_anyone() {
    let dpd = |seconds| move |c: &mut Connection| c.dpd_delay = Duration::from_secs(seconds);
    let mut pair = Pair::with(dpd(10), dpd(9));
    pair.connect();
    pair.b.lazy = false;
    let before = pair.sent.len();
    pair.pass(Duration::from_secs(25));
    let said: Vec<_> = pair.sent[before..].to_vec();
    let request = said.iter().find(|p| !p.to_b && !p.is_response());
    let response = said.iter().find(|p| !p.to_b && p.is_response());
    let request = request.expect("b asked").clone();
    let response = response.expect("b answered").clone();
    let asked = said
        .iter()
        .find(|p| p.to_b && !p.is_response())
        .expect("a asked")
        .clone();
    let now = pair.now;
    pair.b.take_over(now);
    let before = pair.sent.len();
    pair.deliver(&asked);
    pair.pass(Duration::from_secs(15));
    let again: Vec<_> = pair.sent[before..].iter().map(|p| &p.bytes).collect();
    assert!(again.contains(&&response.bytes), "the response");
    assert!(again.contains(&&request.bytes), "the request");
}

pub(super) fn nothing_passes(pair: &mut Pair, time: Duration) {
    let end = pair.now + time;
    while pair.now < end {
        pair.wire.clear();
        pair.now = pair.now + Duration::from_millis(500);
        let until = pair.now;
        pair.wake(until);
    }
    pair.wire.clear();
}

/// Synchronisation must not make the peer abandon a request that was already carried out.
#[test]
fn nothing_is_synchronised_while_the_peer_may_wait_for_an_answer() {
    let mut pair = far_behind(true, with_hmac);
    until_answered(&mut pair, 2);
    // The next request proves that Message IDs differ, but its response is lost.
    pair.command(false, SaCommand::CreateChild("net".into()));
    let request = pair.wire.pop_front().unwrap();
    pair.deliver(&request);
    pair.settle_if(|p| !p.is_response());
    assert_eq!(pair.b.children().len(), 2);
    assert_eq!(synchronisations(&pair, true), 0);
    pair.pass(Duration::from_secs(120));
    assert_eq!(synchronisations(&pair, true), 1, "it is made up for");
    pair.check_agreement();
    assert_eq!(pair.a.children().len(), 2, "{:?}", pair.a.events);
}

#[test]
fn nothing_is_made_while_message_ids_are_synchronised() {
    let mut pair = far_behind(true, with_hmac);
    until_answered(&mut pair, 2);
    // The peer sends a request, which it will abandon, before it learns of the synchronisation.
    let synchronisation = loop {
        if let Some(found) = pair.sent.iter().find(|p| synchronises(p, true)) {
            break found.clone();
        }
        pair.now = pair.now + Duration::from_millis(500);
        let until = pair.now;
        pair.wake(until);
        pair.settle_if(|p| !synchronises(p, true));
    };
    pair.command(false, SaCommand::CreateChild("net".into()));
    let request = pair.wire.pop_front().unwrap();
    pair.deliver(&request);
    assert_eq!(pair.b.children().len(), 1, "it waits");
    pair.wire.clear();
    pair.deliver(&synchronisation);
    pair.pass(Duration::from_secs(120));
    pair.check_agreement();
    assert_eq!(pair.a.children().len(), 2, "{:?}", pair.a.events);
}

#[test]
fn a_request_to_reauthenticate_is_repeated_after_a_synchronisation() {
    let mut pair = far_behind(false, |_| {});
    let synchronisation = (0..240).find_map(|_| {
        let now = pair.now + Duration::from_millis(500);
        pair.now = now;
        pair.wake(now);
        pair.settle_if(|p| !synchronises(p, false));
        pair.sent.iter().find(|p| synchronises(p, false)).cloned()
    });
    let asked = |pair: &Pair| {
        let events = pair.b.events.iter();
        events
            .filter(|e| matches!(e, IkeEvent::AskedToReauthenticate))
            .count()
    };
    pair.command(true, SaCommand::Reauthenticate);
    assert_eq!(asked(&pair), 1);
    pair.wire.clear();
    pair.deliver(&synchronisation.expect("a synchronises"));
    pair.pass(Duration::from_secs(10));
    assert_eq!(asked(&pair), 2, "{:?}", pair.b.events);
}

/// The close reasons after an operator deletes the IKE SA at `a`, optionally with a takeover after
/// the request is sent.
fn end_of_deletion(dies: bool) -> Vec<CloseReason> {
    let mut pair = Pair::new();
    pair.connect();
    pair.command(false, SaCommand::Delete);
    if dies {
        let now = pair.now;
        pair.end(false).take_over(now);
    }
    pair.settle();
    pair.pass(Duration::from_secs(5));
    let ends = pair.a.events.iter().filter_map(|e| match e {
        IkeEvent::IkeClosed { reason } => Some(*reason),
        _ => None,
    });
    ends.collect()
}

#[test]
fn a_deletion_keeps_its_reason_across_a_takeover() {
    for dies in [false, true] {
        assert_eq!(end_of_deletion(dies), [CloseReason::DeletedByUs]);
    }
}
