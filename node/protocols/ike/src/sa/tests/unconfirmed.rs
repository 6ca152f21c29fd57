//! A takeover between the refusal of a rekey and the undoing of its late commit.

use super::bench::Pair;
use crate::{
    policy::Connection,
    record::{ChildState, REPLACED_LINGER},
    sa::{IkeSa, SaCommand},
    wire::ExchangeType,
};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

fn connected() -> Pair {
    let no_liveness_checks = |c: &mut Connection| c.dpd_delay = Duration::ZERO;
    let mut pair = Pair::with(no_liveness_checks, no_liveness_checks);
    pair.connect();
    pair.pass(MINUTE);
    pair
}

/// The successor of `b` finds the request carried out. For `a` the exchange is over without a
/// result, and like Android it does not ask again.
fn refuse(pair: &mut Pair, command: SaCommand) {
    pair.command(false, command);
    let request = pair.wire.pop_front().unwrap();
    pair.deliver(&request);
    pair.wire.clear();
    let mut record = pair.a.established().clone();
    record.outbound.pending.clear();
    pair.a
        .sas
        .insert(record.id, IkeSa::created(record, pair.now));
    pair.b.take_over(pair.now);
    pair.pass(MINUTE / 2);
}

#[test]
fn the_old_child_sa_sends_until_we_rekey_it() {
    for rekeys_ike in [false, true] {
        let mut pair = connected();
        let old = pair.a.children()[0].spi_in;
        refuse(&mut pair, SaCommand::RekeyChild(old));
        if rekeys_ike {
            pair.command(false, SaCommand::RekeyIke);
            pair.settle();
        }
        pair.pass(MINUTE);
        let live = pair
            .b
            .plane
            .values()
            .filter(|c| c.state == ChildState::Live);
        assert_eq!(Vec::from_iter(live.map(|c| c.spi_out)), [old]);
        pair.pass(REPLACED_LINGER);
        assert!(matches!(pair.b.children(), [new] if new.spi_out != old));
        pair.check_agreement();
    }
}

#[test]
fn another_rekey_of_the_old_child_sa_removes_the_new_one() {
    let mut pair = connected();
    let old = pair.a.children()[0].spi_in;
    refuse(&mut pair, SaCommand::RekeyChild(old));
    pair.command(false, SaCommand::RekeyChild(old));
    pair.settle();
    pair.pass(Duration::from_secs(2));
    assert!(matches!(pair.b.children(), [new] if new.spi_out != old));
    pair.check_agreement();
}

#[test]
fn an_ike_rekey_is_undone_if_the_peer_answers_only_on_the_old_sa() {
    let mut pair = connected();
    let children = pair.b.children().to_vec();
    refuse(&mut pair, SaCommand::RekeyIke);
    pair.pass(5 * MINUTE);
    assert_eq!(pair.b.children(), children);
    pair.check_agreement();
}

#[test]
fn an_ike_rekey_stands_if_the_peer_answers_on_both_sas() {
    let mut pair = connected();
    let old = pair.a.established().id;
    pair.command(false, SaCommand::RekeyIke);
    pair.settle_if(|packet| packet.exchange() == ExchangeType::CREATE_CHILD_SA);
    // The peer never deletes the old SA.
    let mut record = pair.a.sas[&old].record().clone();
    record.outbound.pending.clear();
    if let crate::record::Phase::Established(e) = &mut record.phase {
        e.expires_at = None;
    }
    pair.a.sas.insert(old, IkeSa::created(record, pair.now));
    let new = pair.b.established().id;
    pair.b.take_over(pair.now);
    pair.pass(2 * MINUTE);
    assert_eq!(pair.b.established().id, new);
    assert!(pair.a.sas[&old].record().identities().is_none());
    pair.check_agreement();
}
