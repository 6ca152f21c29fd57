//! Peers that take one pair of networks for each Child SA (RFC 7296 §2.9).

use super::bench::Pair;
use crate::{
    policy::Connection,
    sa::{Failure, IkeEvent, SaCommand, TriggerFlow},
};
use evergate_model::selector::SelectorTemplate;
use std::time::Duration;

const ALL: [(u8, u8); 4] = [(1, 1), (1, 2), (2, 1), (2, 2)];

fn networks(end: u8, numbers: impl IntoIterator<Item = u8>) -> Vec<SelectorTemplate> {
    let network = |n| format!("10.{end}.{n}.0/24").parse().unwrap();
    numbers.into_iter().map(network).collect()
}

/// Gives `b` a child for each of these pairs of a network of `a` and one of its own.
fn grant(b: &mut Connection, pairs: &[(u8, u8)]) {
    let first = b.children[0].clone();
    b.children.clear();
    for &(theirs, ours) in pairs {
        let mut child = first.clone();
        child.name = format!("{theirs}-{ours}");
        (child.local_ts, child.remote_ts) = (networks(2, [ours]), networks(1, [theirs]));
        b.children.push(child);
    }
}

/// `a` has one child with two networks on each side, and has sent its first message.
fn starting(granted: &[(u8, u8)]) -> Pair {
    let mut pair = Pair::with(
        |a| {
            a.children[0].local_ts = networks(1, [1, 2]);
            a.children[0].remote_ts = networks(2, [1, 2]);
        },
        |b| grant(b, granted),
    );
    pair.start();
    pair
}

/// Lets the ends finish, and returns the names of the Child SAs at `b`.
fn settled(pair: &mut Pair) -> Vec<String> {
    pair.settle();
    pair.pass(Duration::from_secs(30));
    pair.check_agreement();
    let mut names: Vec<_> = pair.b.children().iter().map(|c| c.name.clone()).collect();
    names.sort();
    names
}

fn failures(pair: &Pair) -> Vec<String> {
    let said = pair.a.events.iter().filter_map(|event| match event {
        IkeEvent::Failed { what } => Some(what),
        _ => None,
    });
    said.map(Failure::to_string).collect()
}

#[test]
fn every_pair_comes_and_outlasts_each_kind_of_renewal() {
    let mut pair = starting(&ALL);
    let all = ["1-1", "1-2", "2-1", "2-2"];
    assert_eq!(settled(&mut pair), all);
    let spis: Vec<u32> = pair.a.children().iter().map(|c| c.spi_in).collect();
    let rekeys = spis.into_iter().map(SaCommand::RekeyChild);
    for command in rekeys.chain([SaCommand::RekeyIke, SaCommand::Reauthenticate]) {
        pair.command(false, command);
        assert_eq!(settled(&mut pair), all);
    }
    assert_eq!(failures(&pair), [""; 0]);
}

#[test]
fn what_the_peer_lacks_is_named_once_and_comes_when_asked_for_again() {
    let mut pair = starting(&[(1, 1), (2, 2)]);
    assert_eq!(settled(&mut pair), ["1-1", "2-2"]);
    let spi = pair.a.children()[0].spi_in;
    pair.command(false, SaCommand::RekeyChild(spi));
    settled(&mut pair);
    assert_eq!(
        failures(&pair),
        [
            "the peer does not grant all networks: child \"net\" has no Child SA for \
          10.1.1.0/24 to 10.2.2.0/24, 10.1.2.0/24 to 10.2.1.0/24"
        ]
    );
    grant(&mut pair.b.policy.connections[0], &ALL);
    pair.command(false, SaCommand::CreateChild("net".into()));
    assert_eq!(settled(&mut pair), ["1-1", "1-2", "2-1", "2-2"]);
}

/// After a quiet time, `b` keeps deleting the older of two pairs, for which `a` has packets.
fn displacing(quiet: Duration) -> Pair {
    let mut pair = starting(&[(1, 1), (1, 2)]);
    pair.settle();
    pair.pass(quiet);
    for _ in 0..10 {
        pair.pass(Duration::from_secs(4));
        if let [older, _] = pair.a.children().to_vec().as_slice() {
            pair.command(true, SaCommand::DeleteChild(older.spi_out));
            pair.settle();
            let flow = TriggerFlow {
                local: older.local_ts[0],
                remote: older.remote_ts[0],
            };
            pair.command(false, SaCommand::CreateChildFor("net".into(), flow));
            pair.command(false, SaCommand::CompleteChild("net".into()));
            pair.settle();
        }
    }
    pair
}

#[test]
fn a_peer_that_has_kept_two_child_sas_gets_each_closed_pair_back() {
    let mut pair = displacing(Duration::from_secs(15));
    assert_eq!(settled(&mut pair).len(), 2);
}

#[test]
fn a_peer_with_one_child_sa_keeps_one_pair_and_is_named() {
    let mut pair = displacing(Duration::ZERO);
    assert_eq!(settled(&mut pair).len(), 1);
    assert!(failures(&pair).pop().unwrap().contains("only one Child SA"));
    // The first pause is over. Another displacement doubles it, and the operator ends it.
    let older = pair.b.children()[0].spi_in;
    pair.command(false, SaCommand::CompleteChild("net".into()));
    pair.settle();
    assert_eq!(pair.b.children().len(), 2);
    pair.command(true, SaCommand::DeleteChild(older));
    pair.settle();
    pair.pass(Duration::from_secs(45));
    pair.command(false, SaCommand::CompleteChild("net".into()));
    pair.settle();
    assert_eq!(pair.b.children().len(), 1);
    pair.command(false, SaCommand::CreateChild("net".into()));
    assert_eq!(settled(&mut pair).len(), 2);
}

#[test]
fn a_rekey_of_the_ike_sa_does_not_end_the_asking() {
    let mut pair = starting(&ALL);
    while pair.a.plane.is_empty() {
        let packet = pair.wire.pop_front().unwrap();
        pair.deliver(&packet);
    }
    pair.command(false, SaCommand::RekeyIke);
    assert_eq!(settled(&mut pair).len(), 4);
}

#[test]
fn an_added_network_comes_with_the_next_rekey_of_either_end() {
    for by_peer in [false, true] {
        let mut pair = Pair::new();
        pair.connect();
        let added = networks(3, [0]);
        (pair.a.policy.connections[0].children[0].remote_ts).extend(&added);
        let b = &mut pair.b.policy.connections[0];
        let mut second = b.children[0].clone();
        (second.name, second.local_ts) = ("added".into(), added);
        b.children.push(second);
        let spi = pair.end(by_peer).children()[0].spi_in;
        pair.command(by_peer, SaCommand::RekeyChild(spi));
        assert_eq!(settled(&mut pair), ["added", "net"]);
    }
}

#[test]
fn a_peer_that_asks_for_less_is_given_no_more() {
    let mut pair = Pair::with(|_| {}, |b| b.children[0].local_ts.extend(networks(3, [0])));
    pair.connect();
    let spi = pair.b.children()[0].spi_in;
    pair.command(true, SaCommand::RekeyChild(spi));
    assert_eq!(settled(&mut pair), ["net"]);
    assert_eq!(failures(&pair), [""; 0]);
}

#[test]
fn a_child_sa_holds_as_many_networks_as_a_payload_can_count() {
    let sides = |c: &mut Connection, own: u8| {
        c.children[0].local_ts = networks(own, 0..255);
        c.children[0].remote_ts = networks(3 - own, 0..255);
    };
    let mut pair = Pair::with(|a| sides(a, 1), |b| sides(b, 2));
    pair.connect();
    let child = &pair.a.children()[0];
    assert_eq!((child.local_ts.len(), child.remote_ts.len()), (255, 255));
}

#[test]
fn a_peer_with_too_many_selectors_gets_no_further_child_sa_but_keeps_those_it_has() {
    let mut pair = Pair::with(
        |a| a.children[0].local_ts = networks(1, 0..255),
        |b| b.children[0].remote_ts = networks(1, 0..255),
    );
    pair.connect();
    for _ in 0..32 {
        pair.command(false, SaCommand::CreateChild("net".into()));
        pair.settle();
    }
    assert_eq!(pair.b.children().len(), 8192 / 256);
    assert!(failures(&pair)[0].contains("NO_ADDITIONAL_SAS"));
    let old = pair.a.children()[0].spi_in;
    pair.command(false, SaCommand::RekeyChild(old));
    assert_eq!(settled(&mut pair).len(), 32);
    assert!(pair.a.children().iter().all(|child| child.spi_in != old));
    assert_eq!(failures(&pair).len(), 1);
}

#[test]
fn a_child_for_one_protocol_stands_beside_one_for_the_rest() {
    let with_sctp = |c: &mut Connection, at: usize| {
        let mut child = c.children[0].clone();
        child.name = "sctp".into();
        for side in [&mut child.local_ts, &mut child.remote_ts] {
            side[0] = format!("{}[sctp]", side[0]).parse().unwrap();
        }
        c.children.insert(at, child);
    };
    for at in [0, 1] {
        let mut pair = Pair::with(|a| with_sctp(a, 1), |b| with_sctp(b, at));
        pair.connect();
        pair.command(false, SaCommand::CreateChild("sctp".into()));
        assert_eq!(settled(&mut pair), ["net", "sctp"]);
    }
}

#[test]
fn a_peer_gains_no_message_types_by_narrowing_its_own_side() {
    let limit = |c: &mut Connection, local: &str, remote: &str| {
        let child = &mut c.children[0];
        child.local_ts[0] = format!("{}[{local}]", child.local_ts[0]).parse().unwrap();
        child.remote_ts[0] = format!("{}[{remote}]", child.remote_ts[0]).parse().unwrap();
    };
    for (sent, is_refused) in [("icmp/8", false), ("icmp/5", true)] {
        for (at_a, at_b) in [
            ((sent, "icmp/8"), ("icmp/8", "any")),
            (("icmp/8", "any"), (sent, "icmp/8")),
        ] {
            let mut pair = Pair::with(|a| limit(a, at_a.0, at_a.1), |b| limit(b, at_b.0, at_b.1));
            pair.start();
            pair.settle();
            let have_none = [pair.a.plane.is_empty(), pair.b.plane.is_empty()];
            assert_eq!(have_none, [is_refused; 2], "{at_a:?} to {at_b:?}");
        }
    }
}
