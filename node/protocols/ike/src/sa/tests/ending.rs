//! SAs end at their deadlines, whatever the peer does (invariant 11). `a` is the peer that resists.

use super::bench::{Grants, Packet, Pair};
use crate::{
    crypto,
    policy::Connection,
    record::{AnyPhase, CloseReason, DELETE_TIMEOUT, Deadline, Phase, Role},
    sa::{
        Displaced, IkeEvent, SaCommand,
        context::{header, notify},
    },
    wire::{ExchangeType, NotifyType},
};
use std::time::Duration;

const STEP: Duration = Duration::from_millis(250);

fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// Ends that may synchronise Message IDs, with more settings for `b`.
fn connected(b: impl FnOnce(&mut Connection)) -> Pair {
    let mut pair = Pair::with(
        |a| a.message_id_sync = true,
        |c| {
            c.message_id_sync = true;
            b(c);
        },
    );
    pair.connect();
    pair
}

/// Sends `b` a Message ID synchronisation in the name of `a`, which makes it abandon its requests.
fn synchronise(pair: &mut Pair) {
    let record = pair.a.established().clone();
    let (suite, keys) = record.phase.protection().unwrap();
    assert_eq!(record.role, Role::Initiator);
    let id = u32::try_from(pair.now.0 % 100_000_000)
        .unwrap()
        .to_be_bytes();
    let sync = notify(NotifyType::IKEV2_MESSAGE_ID_SYNC, [id, id, id].concat());
    let header = header(&record, ExchangeType::INFORMATIONAL, false, 0);
    let iv = pair.now.0.to_be_bytes();
    let bytes = crypto::seal(suite.cipher(), &keys.ei, iv, &header, &[sync]);
    pair.deliver(&Packet { to_b: true, bytes });
}

/// Lets time pass in which `a` answers nothing.
fn ignore(pair: &mut Pair, time: Duration) {
    pair.a.dead = true;
    pair.pass(time);
    pair.wire.clear();
    pair.a.dead = false;
}

/// The time for which `b` goes on carrying packets while `a` only synchronises.
fn resist(pair: &mut Pair) -> Duration {
    let began = pair.now;
    while !pair.b.plane.is_empty() && pair.now.since(began) < seconds(600) {
        synchronise(pair);
        ignore(pair, STEP);
    }
    pair.now.since(began)
}

fn closed_for(pair: &Pair) -> Option<CloseReason> {
    pair.b.events.iter().rev().find_map(|event| match event {
        IkeEvent::ChildClosed { reason, .. } => Some(*reason),
        _ => None,
    })
}

#[test]
fn synchronisations_move_no_deadline() {
    type Order = fn(&Pair) -> SaCommand;
    let orders: [(Order, u64); 4] = [
        (|_| SaCommand::Delete, 1),
        (|p| SaCommand::DeleteChild(p.b.children()[0].spi_in), 1),
        (|p| SaCommand::End(Displaced::DeleteNow.deadline(p.now)), 1),
        (
            |p| SaCommand::End(Displaced::DeleteLater.deadline(p.now)),
            11,
        ),
    ];
    for (order, time) in orders {
        let mut pair = connected(|_| {});
        let command = order(&pair);
        pair.command(true, command.clone());
        synchronise(&mut pair);
        let e = pair.b.established().phase.established().unwrap();
        assert!(e.sync_answer.is_some(), "the synchronisation works");
        assert_eq!(resist(&mut pair), seconds(time), "{command:?}");
        assert!(pair.b.graces.values().all(Duration::is_zero));
    }
}

#[test]
fn lifetimes_end_without_the_peer() {
    type Limit = fn(&mut Connection);
    let limits: [(Limit, u64); 3] = [
        (|c| c.children[0].life_time = seconds(12), 12),
        (
            |c| (c.reauth_time, c.over_time) = (seconds(10), seconds(5)),
            15,
        ),
        (
            |c| (c.rekey_time, c.over_time) = (seconds(20), seconds(5)),
            25,
        ),
    ];
    for (limit, time) in limits {
        let mut pair = connected(limit);
        assert_eq!(resist(&mut pair), seconds(time) + DELETE_TIMEOUT);
        assert_eq!(closed_for(&pair), Some(CloseReason::Expired));
    }
}

#[test]
fn a_new_reauth_time_reaches_an_established_sa() {
    let mut pair = connected(|_| {});
    pair.pass(seconds(100));
    let c = &mut pair.b.policy.connections[0];
    (c.reauth_time, c.over_time) = (seconds(10), seconds(5));
    assert_eq!(resist(&mut pair), seconds(5) + DELETE_TIMEOUT);
}

#[test]
fn refusing_rekeys_does_not_prolong_a_life_time_that_is_set() {
    for (is_strict, life) in [(true, seconds(3601)), (false, seconds(25 * 3600 + 1))] {
        let mut pair = connected(|c| {
            let child = &mut c.children[0];
            (child.rekey_time, child.life_time) = (seconds(3000), seconds(3600));
            child.is_life_time_strict = is_strict;
        });
        pair.a.grants = Grants::Nothing;
        let began = pair.now;
        let spi = pair.b.children()[0].spi_in;
        while pair.b.plane.contains_key(&spi) && pair.now.since(began) < seconds(30 * 3600) {
            pair.pass(seconds(60));
        }
        let lived = pair.now.since(began);
        assert!(lived < life + seconds(60), "{lived:?}");
        assert!(is_strict || lived > seconds(23 * 3600), "{lived:?}");
    }
}

#[test]
fn rekeys_and_takeovers_pass_the_deadline_on() {
    let mut pair = connected(|_| {});
    let deadline = Displaced::DeleteLater.deadline(pair.now);
    pair.command(true, SaCommand::End(deadline));
    for _ in 0..3 {
        pair.command(false, SaCommand::RekeyIke);
        pair.settle();
        pair.command(false, SaCommand::RekeyChild(pair.a.children()[0].spi_in));
        pair.pass(seconds(2));
        pair.b.take_over(pair.now);
        pair.check_agreement();
    }
    let left = deadline.at.since(pair.now);
    ignore(&mut pair, left - STEP);
    assert!(!pair.b.plane.is_empty());
    ignore(&mut pair, STEP);
    assert!(pair.b.plane.is_empty());
    assert_eq!(closed_for(&pair), Some(CloseReason::Displaced));
}

#[test]
fn a_child_sa_ends_with_the_one_that_replaces_it_unless_only_its_keys_are_spent() {
    for (reason, left) in [(CloseReason::Withdrawn, 0), (CloseReason::Expired, 1)] {
        let mut pair = connected(|_| {});
        let old = pair.b.children()[0].spi_in;
        pair.command(false, SaCommand::RekeyChild(pair.a.children()[0].spi_in));
        pair.settle();
        assert_eq!(pair.b.plane.len(), 2);
        let deadline = Deadline::after_delete(pair.now, reason);
        pair.command(true, SaCommand::EndChild(old, deadline));
        ignore(&mut pair, DELETE_TIMEOUT);
        assert_eq!(pair.b.plane.len(), left, "{reason:?}");
    }
}

#[test]
fn a_delete_of_its_own_gains_the_peer_no_grace() {
    let mut pair = connected(|_| {});
    let spi = pair.b.children()[0].spi_in;
    pair.command(true, SaCommand::Delete);
    ignore(&mut pair, 3 * STEP);
    pair.command(false, SaCommand::Delete);
    pair.settle();
    assert_eq!(pair.b.graces[&spi], STEP);
}

/// The first Delete is lost, or waits behind another request until the deadline has passed.
#[test]
fn a_peer_that_was_away_still_gets_the_delete() {
    for (whole, is_blocked, takeover) in (0..8).map(|n| (n & 1 > 0, n & 2 > 0, n & 4 > 0)) {
        let mut pair = connected(|_| {});
        let spi = pair.b.children()[0].spi_in;
        if is_blocked {
            pair.command(true, SaCommand::RekeyChild(spi));
        }
        let end = [SaCommand::DeleteChild(spi), SaCommand::Delete];
        pair.command(true, end[usize::from(whole)].clone());
        ignore(&mut pair, seconds(5));
        assert!(pair.b.plane.is_empty());
        let spi_of_a = pair.a.children()[0].spi_in;
        if takeover {
            pair.b.take_over(pair.now);
        }
        pair.pass(seconds(30));
        let case = format!("whole {whole}, blocked {is_blocked}, takeover {takeover}");
        assert!(!pair.a.plane.contains_key(&spi_of_a), "{case}");
        if whole {
            let mut records = pair.a.sas.values().map(|sa| sa.record());
            assert!(
                records.all(|r| matches!(r.phase, Phase::Closed(_))),
                "{case}"
            );
        } else {
            pair.check_agreement();
        }
    }
}

/// Invariant 10: the peer may send on the old SA until it gets our Delete.
#[test]
fn a_replaced_child_sa_outlasts_a_lost_delete_but_not_a_peer_that_resists() {
    let mut pair = connected(|_| {});
    let old = pair.b.children()[0].spi_in;
    pair.command(true, SaCommand::RekeyChild(old));
    pair.settle();
    for (time, is_kept) in [(170, true), (12, false)] {
        for _ in 0..time {
            synchronise(&mut pair);
            ignore(&mut pair, seconds(1));
        }
        assert_eq!(pair.b.plane.contains_key(&old), is_kept);
    }
    assert_eq!(pair.b.plane.len(), 1);
}
