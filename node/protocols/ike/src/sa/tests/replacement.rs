//! The time in which a Child SA and its replacement both exist (RFC 7296 §2.8).

use super::bench::{End, Packet, Pair};
use crate::{
    record::{
        ChildState::{self, Live, Replaced, Standby},
        GIVES_WAY, Phase, REPLACED_LINGER,
    },
    sa::{IkeSa, SaCommand, agenda::OVERLAP},
    wire::ExchangeType,
};
use std::time::Duration;

const MOMENT: Duration = Duration::from_millis(1);

/// The states of an end's Child SAs in its data plane, from the oldest to the newest.
fn states(end: &End) -> Vec<ChildState> {
    let children = end.children().iter();
    children.map(|c| end.plane[&c.spi_in].state).collect()
}

/// Has an end ask for a rekey of its newest Child SA. Nothing is delivered.
fn rekey(pair: &mut Pair, b: bool) {
    let newest = pair.end(b).children().last().unwrap().spi_in;
    pair.command(b, SaCommand::RekeyChild(newest));
}

/// Lets time pass at `b` alone, so that `a` deletes nothing.
fn pass_at_b(pair: &mut Pair, time: Duration) {
    let a = std::mem::take(&mut pair.a.sas);
    pair.a.dead = true;
    pair.pass(time);
    pair.a.dead = false;
    pair.a.sas = a;
}

fn connected() -> Pair {
    let no_liveness_checks = |c: &mut crate::policy::Connection| c.dpd_delay = Duration::ZERO;
    let mut pair = Pair::with(no_liveness_checks, no_liveness_checks);
    pair.connect();
    pair.pass(Duration::from_secs(60));
    pair
}

fn rekeyed_by_a() -> Pair {
    let mut pair = connected();
    rekey(&mut pair, false);
    pair.settle();
    pair
}

#[test]
fn the_peers_new_sa_sends_although_the_old_one_is_never_deleted() {
    let mut pair = rekeyed_by_a();
    let sent = pair.sent.len();
    pass_at_b(&mut pair, GIVES_WAY - MOMENT);
    assert_eq!(states(&pair.b), [Live, Standby]);
    pass_at_b(&mut pair, MOMENT);
    assert_eq!(states(&pair.b), [Replaced, Live]);
    pass_at_b(&mut pair, REPLACED_LINGER - MOMENT);
    assert_eq!(
        pair.sent.len(),
        sent,
        "the peer may still wait for the response"
    );
    pass_at_b(&mut pair, Duration::from_secs(2));
    assert_eq!(states(&pair.b), [Live]);
    pair.pass(Duration::from_secs(30));
    pair.check_agreement();
}

#[test]
fn a_successor_promotes_a_new_sa_that_the_peer_has_sent_on() {
    let mut pair = rekeyed_by_a();
    pair.now = pair.now + 2 * GIVES_WAY;
    pair.b.take_over(pair.now);
    for sa in pair.b.sas.values_mut() {
        sa.note_used_children(|_| true);
    }
    pass_at_b(&mut pair, GIVES_WAY - MOMENT);
    assert_eq!(states(&pair.b), [Live, Standby]);
    pass_at_b(&mut pair, MOMENT);
    assert_eq!(states(&pair.b), [Replaced, Live]);
}

#[test]
fn a_waiting_delete_goes_before_the_response_to_a_rekey_of_the_successor() {
    let mut pair = rekeyed_by_a();
    // Our own code would not rekey an SA that does not send yet, so the clock of `b` runs ahead.
    let soon = pair.now + OVERLAP / 3;
    pass_at_b(&mut pair, GIVES_WAY);
    pair.now = soon;
    rekey(&mut pair, true);
    let request = pair.wire.pop_front().unwrap();
    pair.deliver(&request);
    let sent = pair.wire.iter().map(|p| (p.exchange(), p.is_response()));
    let expected = [
        (ExchangeType::INFORMATIONAL, false),
        (ExchangeType::CREATE_CHILD_SA, true),
    ];
    assert_eq!(Vec::from_iter(sent), expected);
    pair.settle();
    pair.pass(Duration::from_secs(30));
    assert_eq!(states(&pair.a), [Live]);
    pair.check_agreement();
}

#[test]
fn a_commanded_rekey_waits_for_the_delete_after_the_last_one() {
    let mut pair = rekeyed_by_a();
    for _ in 0..3 {
        let middle = pair.a.children()[1].spi_in;
        rekey(&mut pair, false);
        pair.pass(OVERLAP - MOMENT);
        assert!(pair.wire.is_empty());
        assert_eq!(pair.a.children()[1].spi_in, middle);
        pair.pass(MOMENT);
        assert_eq!(states(&pair.a), [Replaced, Live]);
        assert_eq!(pair.a.children()[0].spi_in, middle);
    }
    pair.pass(OVERLAP);
    assert_eq!(states(&pair.a), [Live]);
    pair.check_agreement();
}

#[test]
fn a_rekey_that_is_due_waits_for_the_delete_after_the_last_one() {
    let mut pair = rekeyed_by_a();
    let middle = pair.a.children()[1].spi_in;
    pair.command(false, SaCommand::VolumeLimit(Some(middle)));
    pair.settle();
    pair.pass(OVERLAP - MOMENT);
    assert_eq!(states(&pair.a), [Replaced, Live]);
    pair.pass(MOMENT);
    assert_eq!(states(&pair.a), [Replaced, Live]);
    assert_eq!(pair.a.children()[0].spi_in, middle);
}

#[test]
fn each_child_sa_has_its_own_time_for_the_delete_and_for_the_next_rekey() {
    let mut pair = connected();
    pair.command(false, SaCommand::CreateChild("net".into()));
    pair.settle();
    let rekey_at = |pair: &mut Pair, index: usize| {
        let spi_in = pair.a.children()[index].spi_in;
        pair.command(false, SaCommand::RekeyChild(spi_in));
        pair.settle();
    };
    rekey_at(&mut pair, 0);
    pair.pass(OVERLAP / 2);
    rekey_at(&mut pair, 1);
    assert_eq!(states(&pair.a), [Replaced, Replaced, Live, Live]);
    pair.pass(OVERLAP / 2);
    assert_eq!(states(&pair.a), [Replaced, Live, Live]);
    // The successor of the first SA does not wait for the Delete of the second.
    rekey_at(&mut pair, 1);
    assert_eq!(states(&pair.a), [Replaced, Replaced, Live, Live]);
    pair.pass(OVERLAP / 2);
    assert_eq!(states(&pair.a), [Replaced, Live, Live]);
    pair.pass(OVERLAP / 2);
    assert_eq!(states(&pair.a), [Live, Live]);
    pair.check_agreement();
}

/// A request of `a` for a rekey, which `b` has answered in vain.
fn unanswered_rekey() -> (Pair, Packet) {
    let mut pair = connected();
    rekey(&mut pair, false);
    let request = pair.wire.pop_front().unwrap();
    pair.deliver(&request);
    pair.wire.clear();
    (pair, request)
}

#[test]
fn the_peers_new_sa_does_not_send_while_the_peer_repeats_its_request() {
    let (mut pair, request) = unanswered_rekey();
    // The intervals of strongSwan.
    for interval in [4000, 7200, 12_960, 23_330] {
        pass_at_b(&mut pair, interval * MOMENT);
        assert_eq!(states(&pair.b), [Live, Standby]);
        pair.deliver(&request);
        pair.wire.clear();
    }
    pass_at_b(&mut pair, Duration::from_secs(100));
    assert_eq!(states(&pair.b), [Replaced, Live]);
}

#[test]
fn copies_of_the_request_do_not_keep_the_old_sa_for_ever() {
    let (mut pair, request) = unanswered_rekey();
    for _ in 0..=REPLACED_LINGER.as_secs() {
        pass_at_b(&mut pair, Duration::from_secs(1));
        pair.deliver(&request);
        pair.wire.clear();
    }
    assert_eq!(states(&pair.b), [Replaced, Live]);
}

#[test]
fn an_sa_is_replaced_when_the_peer_rekeys_its_successor() {
    let mut pair = rekeyed_by_a();
    // As strongSwan 6.1 does, the peer drops the first SA without a Delete.
    let mut record = pair.a.established().clone();
    if let Phase::Established(e) = &mut record.phase {
        e.children.remove(0);
    }
    pair.a
        .sas
        .insert(record.id, IkeSa::created(record, pair.now));
    rekey(&mut pair, false);
    pair.settle();
    assert_eq!(states(&pair.b), [Replaced, Live, Standby]);
}

#[test]
fn neither_a_takeover_nor_an_ike_rekey_shortens_the_overlap() {
    let events: [fn(&mut Pair); 2] = [
        |pair| pair.a.take_over(pair.now),
        |pair| pair.command(false, SaCommand::RekeyIke),
    ];
    for event in events {
        let mut pair = rekeyed_by_a();
        event(&mut pair);
        pair.settle();
        pair.pass(OVERLAP - MOMENT);
        assert_eq!(states(&pair.a), [Replaced, Live]);
        pair.pass(OVERLAP);
        assert_eq!(states(&pair.a), [Live]);
    }
}

#[test]
fn an_sa_that_has_lost_a_collision_has_a_deadline_at_both_ends() {
    let mut pair = Pair::new();
    pair.connect();
    rekey(&mut pair, false);
    rekey(&mut pair, true);
    pair.settle_if(|packet| packet.exchange() == ExchangeType::CREATE_CHILD_SA);
    let children = pair.a.children().iter().chain(pair.b.children());
    let lost = children.filter(|c| c.state == Standby && c.replaces.is_none());
    let deadlines = Vec::from_iter(lost.map(|child| child.deadline.is_some()));
    assert_eq!(deadlines, [true]);
}
