//! A peer authenticates a second IKE SA under a policy that keeps the first.

use super::bench::Pair;
use crate::{
    sa::{Failure, IkeEvent, SaCommand},
    wire::NotifyType,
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
