//! Packet-triggered Child SAs, and peers that narrow them (RFC 7296 §2.9).

use super::bench::{Grants, Pair};
use crate::{
    record::{ChildState, CloseReason, RequestKind},
    sa::{Failure, IkeEvent, Input, SaCommand, TriggerFlow},
};
use evergate_model::selector::TrafficSelector;
use std::time::Duration;

fn network(text: &str) -> TrafficSelector {
    TrafficSelector::network(text.parse().unwrap())
}

/// A packet of `a` to a host behind `b`.
fn flow(to: &str) -> TriggerFlow {
    let host = |address: &str, port| TrafficSelector {
        protocol: 6,
        start_port: port,
        end_port: port,
        ..network(&format!("{address}/32"))
    };
    TriggerFlow {
        local: host("10.1.0.7", 50_000),
        remote: host(to, 443),
    }
}

/// `b` has two children, each covering part of the single child of `a`.
fn narrowing() -> Pair {
    Pair::with(
        |_| {},
        |b| {
            let second = b.children[0].clone();
            b.children.push(second);
            for (child, n) in b.children.iter_mut().zip(1..) {
                child.name = format!("part{n}");
                child.local_ts = vec![format!("10.2.{n}.0/24").parse().unwrap()];
            }
        },
    )
}

/// The remote selectors of `a`.
fn destinations(pair: &Pair) -> Vec<String> {
    let children = pair.a.children().iter();
    let mut all: Vec<_> = children.map(|c| c.remote_ts[0].to_string()).collect();
    all.sort();
    all
}

fn ask(pair: &mut Pair, to: &str) {
    pair.command(false, SaCommand::CreateChildFor("net".into(), flow(to)));
    pair.settle();
    pair.pass(Duration::from_secs(2));
    pair.check_agreement();
}

#[test]
fn the_first_child_sa_has_the_packet_that_asked_for_it() {
    for (to, expected) in [("10.2.1.9", "10.2.1.0/24"), ("10.2.2.9", "10.2.2.0/24")] {
        let mut pair = narrowing();
        pair.start();
        let id = *pair.a.sas.keys().next().unwrap();
        let now = pair.now;
        let because = SaCommand::CreateChildFor("net".into(), flow(to));
        let sent = pair.a.step(id, Input::Command(because), now);
        assert!(sent.is_empty(), "it is being set up");
        pair.settle();
        pair.check_agreement();
        assert_eq!(destinations(&pair), [expected]);
    }
}

/// Traffic outside the first Child SA gets further ones in the same IKE SA. Traffic that the peer
/// does not cover does not accumulate SAs.
#[test]
fn what_was_left_out_comes_with_another() {
    let mut pair = narrowing();
    pair.connect();
    assert_eq!(destinations(&pair), ["10.2.1.0/24"]);
    let ike = pair.a.established().id;
    ask(&mut pair, "10.2.2.9");
    assert_eq!(destinations(&pair), ["10.2.1.0/24", "10.2.2.0/24"]);
    for _ in 0..3 {
        ask(&mut pair, "10.2.3.9");
        assert_eq!(destinations(&pair), ["10.2.1.0/24", "10.2.2.0/24"]);
    }
    assert_eq!(pair.a.established().id, ike);
    let narrowed = IkeEvent::Failed {
        what: Failure::Narrowed,
    };
    let said = pair.a.events.iter().filter(|e| **e == narrowed).count();
    assert_eq!(said, 1);
}

/// A redundant Child SA takes no packets from the one that already carries them.
#[test]
fn what_is_of_no_use_does_not_send() {
    let mut pair = narrowing();
    pair.connect();
    let first = pair.a.children()[0].spi_in;
    let in_vain = SaCommand::CreateChildFor("net".into(), flow("10.2.3.9"));
    pair.command(false, in_vain);
    pair.settle();
    assert_eq!(pair.a.plane.len(), 2, "it still receives");
    let sends = pair
        .a
        .plane
        .values()
        .filter(|c| c.state == ChildState::Live);
    assert_eq!(sends.map(|c| c.spi_in).collect::<Vec<_>>(), [first]);
    pair.pass(Duration::from_secs(2));
    pair.check_agreement();
    // It is not reported as rekeyed, since nothing replaced it.
    let reasons = pair.a.events.iter().filter_map(|e| match e {
        IkeEvent::ChildClosed { reason, .. } => Some(*reason),
        _ => None,
    });
    assert_eq!(reasons.collect::<Vec<_>>(), [CloseReason::Expired]);
}

/// A packet that triggers a Child SA during a rekey does not affect the rekeyed SA.
#[test]
fn a_packet_has_no_say_in_a_rekey() {
    let mut pair = narrowing();
    pair.connect();
    let spi = pair.a.children()[0].spi_in;
    pair.command(false, SaCommand::RekeyChild(spi));
    let because = SaCommand::CreateChildFor("net".into(), flow("10.2.2.9"));
    pair.command(false, because);
    pair.settle();
    pair.pass(Duration::from_secs(5));
    pair.check_agreement();
    assert_eq!(destinations(&pair), ["10.2.1.0/24", "10.2.2.0/24"]);
}

/// A request queued during an IKE rekey moves to the new IKE SA with its triggering packet.
#[test]
fn a_packet_is_remembered_through_a_rekey_of_the_ike_sa() {
    let mut pair = narrowing();
    pair.connect();
    pair.command(false, SaCommand::RekeyIke);
    let because = SaCommand::CreateChildFor("net".into(), flow("10.2.2.9"));
    pair.command(false, because);
    pair.settle();
    pair.pass(Duration::from_secs(5));
    pair.check_agreement();
    assert_eq!(destinations(&pair), ["10.2.1.0/24", "10.2.2.0/24"]);
}

/// A refusal by a peer that allows one Child SA per IKE SA has no further effect.
#[test]
fn who_refuses_further_ones_is_not_authenticated_anew() {
    let mut pair = narrowing();
    pair.connect();
    let ike = pair.a.established().id;
    pair.b.grants = Grants::Nothing;
    for _ in 0..2 {
        ask(&mut pair, "10.2.2.9");
        assert_eq!(pair.a.established().id, ike);
        assert_eq!(destinations(&pair), ["10.2.1.0/24"]);
    }
}

/// If only our own address may send, another host's packets trigger nothing: no Child SA could
/// carry them.
#[test]
fn what_policy_has_not_is_not_asked_for() {
    let dynamic = || vec!["dynamic".parse().unwrap()];
    let mut pair = Pair::with(
        |a| a.children[0].local_ts = dynamic(),
        |b| b.children[0].remote_ts = dynamic(),
    );
    pair.connect();
    let sent = pair.sent.len();
    ask(&mut pair, "10.2.0.9");
    assert_eq!(pair.sent.len(), sent);
}

/// A peer that keeps only the first selectors is not asked for one Child SA per flow.
#[test]
fn who_takes_only_the_first_is_offered_the_widest_first() {
    let mut pair = Pair::new();
    let whole = pair.b.policy.clone();
    let only = |pair: &mut Pair, to: &str| {
        let child = &mut pair.b.policy.connections[0].children[0];
        child.local_ts = vec![format!("{to}/32[tcp/443]").parse().unwrap()];
        child.remote_ts = vec!["10.1.0.7/32[tcp/50000]".parse().unwrap()];
    };
    only(&mut pair, "10.2.0.8");
    pair.connect();
    only(&mut pair, "10.2.0.9");
    ask(&mut pair, "10.2.0.9");
    pair.b.policy = whole;
    let next = SaCommand::CreateChildFor("net".into(), flow("10.2.0.10"));
    pair.command(false, next);
    let tasks: Vec<&RequestKind> = pair.a.established().outbound.tasks().collect();
    let [RequestKind::CreateChild(offer)] = tasks[..] else {
        panic!("{tasks:?}");
    };
    assert_eq!(offer.remote_ts, [network("10.2.0.0/16")]);
    pair.settle();
    assert!(destinations(&pair).contains(&"10.2.0.0/16".to_owned()));
}

/// The limit holds however finely the peer narrows.
#[test]
fn there_is_an_end_to_child_sas_for_packets() {
    let mut pair = Pair::with(
        |_| {},
        |b| {
            let first = b.children[0].clone();
            b.children = (0..40)
                .map(|n| {
                    let mut child = first.clone();
                    child.name = format!("host{n}");
                    child.local_ts = vec![format!("10.2.0.{n}/32").parse().unwrap()];
                    child
                })
                .collect();
        },
    );
    pair.connect();
    for n in 1..40 {
        ask(&mut pair, &format!("10.2.0.{n}"));
    }
    assert_eq!(pair.a.children().len(), 16);
}
