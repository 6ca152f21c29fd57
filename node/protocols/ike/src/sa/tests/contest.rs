//! IKE SAs that must show that they are of use: against a second one, or by a Child SA.

use super::bench::Pair;
use crate::{
    record::AnyPhase,
    sa::{Failure, IkeEvent, SaCommand},
    wire::{ExchangeType, NotifyType},
};
use evergate_model::SaId;
use std::time::Duration;

fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// The refusals that `a` received.
fn refusals(pair: &Pair) -> Vec<&IkeEvent> {
    let refused = |e: &&IkeEvent| {
        let what = Failure::PeerRefused(NotifyType::AUTHENTICATION_FAILED);
        **e == IkeEvent::Ignored { what: what.clone() } || **e == IkeEvent::Failed { what }
    };
    pair.a.events.iter().filter(refused).collect()
}

/// If the first IKE SA's peer is alive, that SA stays and the second is refused immediately.
#[test]
fn who_lives_keeps_what_there_is() {
    let mut pair = Pair::new();
    pair.b.keeps = true;
    pair.connect();
    let first = pair.b.established().id;
    pair.start();
    pair.settle();
    assert_eq!(refusals(&pair).len(), 1, "{:?}", pair.a.events);
    pair.pass(secs(60));
    pair.check_agreement();
    assert_eq!(pair.b.established().id, first);
}

/// A crashed peer that returns without INITIAL_CONTACT is not refused, only delayed until the first
/// SA proves dead.
#[test]
fn who_has_forgotten_the_first_is_let_in() {
    for b_is_busy in [false, true] {
        let mut pair = Pair::new();
        pair.b.keeps = true;
        pair.connect();
        let first: SaId = pair.b.established().id;
        pair.a.sas.clear();
        pair.a.committed.clear();
        pair.a.plane.clear();
        if b_is_busy {
            // A request to the dead peer is pending, and its next retransmission is far off.
            pair.command(true, SaCommand::RekeyIke);
            pair.settle();
            pair.pass(secs(30));
        }
        pair.start();
        pair.settle();
        pair.pass(secs(6));
        assert_eq!(pair.b.established().id, first);
        pair.pass(secs(7));
        pair.check_agreement();
        assert_ne!(pair.b.established().id, first);
        assert!(refusals(&pair).is_empty(), "{:?}", pair.a.events);
    }
}

/// An outage of a few seconds does not close the SA, even while another waits to replace it.
#[test]
fn who_is_back_in_time_stays() {
    let mut pair = Pair::new();
    pair.b.keeps = true;
    pair.connect();
    let first = pair.b.established().id;
    let of_a = pair.a.established().id;
    let away = pair.a.sas.remove(&of_a).unwrap();
    pair.start();
    pair.settle();
    pair.pass(secs(3));
    pair.a.sas.insert(of_a, away);
    pair.pass(secs(30));
    pair.check_agreement();
    assert_eq!(pair.b.established().id, first);
    assert_eq!(refusals(&pair).len(), 1, "{:?}", pair.a.events);
}

#[test]
fn who_holds_a_wanted_address_keeps_it_only_by_answering() {
    let mut pair = Pair::new();
    pair.connect();
    pair.command(true, SaCommand::ProveAlive);
    pair.pass(secs(10));
    pair.check_agreement();
    pair.a.dead = true;
    pair.command(true, SaCommand::ProveAlive);
    pair.pass(Duration::from_millis(1900));
    assert_eq!(pair.b.plane.len(), 1);
    pair.pass(Duration::from_millis(700));
    assert!(pair.b.plane.is_empty(), "{:?}", pair.b.events);
}

#[test]
fn a_rekeyed_sa_leaves_the_answer_to_its_successor() {
    let mut pair = Pair::new();
    pair.connect();
    let old = pair.b.established().id;
    pair.command(false, SaCommand::RekeyIke);
    // The Delete of the old SA is lost.
    pair.settle_if(|packet| packet.exchange() != ExchangeType::INFORMATIONAL);
    pair.a.sas.retain(|_, sa| {
        sa.record()
            .phase
            .established()
            .is_some_and(|e| e.replaced_by.is_none())
    });
    let now = pair.now;
    let command = crate::sa::Input::Command(SaCommand::ProveAlive);
    for bytes in pair.b.step(old, command, now) {
        pair.transmit(true, bytes);
    }
    pair.pass(secs(10));
    assert_eq!(pair.b.plane.len(), 1, "{:?}", pair.b.events);
}

#[test]
fn an_sa_that_was_refused_its_only_child_is_deleted() {
    let mut pair = Pair::with(
        |_| {},
        |b| b.children[0].local_ts = b.children[0].remote_ts.clone(),
    );
    pair.start();
    pair.settle();
    let stands = |pair: &Pair| {
        pair.b
            .sas
            .values()
            .any(|sa| sa.record().phase.established().is_some())
    };
    pair.pass(secs(9));
    assert!(stands(&pair) && pair.b.plane.is_empty());
    pair.pass(secs(3));
    assert!(!stands(&pair), "{:?}", pair.b.events);
}
