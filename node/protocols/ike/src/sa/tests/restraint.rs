//! Limits on what a peer can make us keep, and commands that meet a change of the IKE SA.

use super::bench::{Packet, Pair};
use crate::{
    sa::{IkeEvent, Input, SaCommand, context::notify},
    wire::{self, Header, NotifyType},
};
use std::time::Duration;

#[test]
fn a_peer_that_rekeys_without_end_is_slowed_down() {
    let mut pair = Pair::new();
    pair.connect();
    let rekeys = |pair: &Pair| {
        let events = pair.b.events.iter();
        events
            .filter(|e| matches!(e, IkeEvent::IkeRekeyed { .. }))
            .count()
    };
    for _ in 0..200 {
        pair.command(false, SaCommand::RekeyIke);
        pair.settle();
        pair.pass(Duration::from_millis(100));
        // A successor knows as much.
        let now = pair.now;
        pair.b.take_over(now);
    }
    // The burst, and one for each two of the twenty seconds.
    assert!((20..=26).contains(&rekeys(&pair)), "{}", rekeys(&pair));
    pair.pass(Duration::from_secs(60));
    let before = rekeys(&pair);
    pair.command(false, SaCommand::RekeyIke);
    pair.settle();
    assert_eq!(rekeys(&pair), before + 1);
    pair.check_agreement();
}

#[test]
fn a_cookie_of_more_than_64_bytes_is_not_repeated() {
    for (len, is_repeated) in [(0, false), (64, true), (65, false)] {
        let mut pair = Pair::new();
        pair.start();
        let request = pair.wire.pop_front().unwrap();
        let header = Header {
            from_initiator: false,
            is_response: true,
            ..Header::parse(&request.bytes).unwrap()
        };
        let bytes = wire::emit(&header, &[notify(NotifyType::COOKIE, vec![7; len])]);
        pair.deliver(&Packet { to_b: false, bytes });
        assert_eq!(!pair.wire.is_empty(), is_repeated, "{len}");
    }
}

#[test]
fn a_command_that_reaches_a_rekeyed_sa_follows_the_earlier_ones() {
    let mut pair = Pair::new();
    pair.connect();
    let old = pair.a.established().id;
    let spi = pair.a.children()[0].spi_in;
    pair.command(false, SaCommand::RekeyIke);
    pair.command(false, SaCommand::CreateChild("net".into()));
    for _ in ["request", "response"] {
        let packet = pair.wire.pop_front().unwrap();
        pair.deliver(&packet);
    }
    let late = Input::Command(SaCommand::DeleteChild(spi));
    let now = pair.now;
    pair.a.events.clear();
    assert!(pair.a.step(old, late, now).is_empty());
    pair.settle();
    let of_children = pair.a.events.iter().filter_map(|event| match event {
        IkeEvent::ChildEstablished { .. } => Some("created"),
        IkeEvent::ChildClosed { .. } => Some("deleted"),
        _ => None,
    });
    assert_eq!(of_children.collect::<Vec<_>>(), ["created", "deleted"]);
}

#[test]
fn a_child_that_is_asked_for_during_setup_comes_in_the_same_ike_sa() {
    let second = |c: &mut crate::policy::Connection| {
        let mut child = c.children[0].clone();
        child.name = "second".into();
        c.children.push(child);
    };
    let mut pair = Pair::with(second, second);
    pair.start();
    pair.wire.clear();
    let id = *pair.a.sas.keys().next().unwrap();
    let now = pair.now;
    for name in ["net", "second"] {
        let command = SaCommand::CreateChild(name.into());
        pair.a.step(id, Input::Command(command), now);
    }
    // The lost first message is repeated at once.
    pair.pass(Duration::from_millis(1));
    let names = pair.a.children().iter().map(|c| &c.name[..]);
    assert_eq!(names.collect::<Vec<_>>(), ["net", "second"]);
}

#[test]
fn a_probe_shows_an_outage_and_never_ends_the_sa() {
    let mut pair = Pair::new();
    pair.connect();
    for is_dead in [false, true, false] {
        pair.b.dead = is_dead;
        let before = pair.sent.len();
        pair.a.sas.values_mut().for_each(|sa| drop(sa.probe()));
        pair.pass(Duration::from_secs(600));
        assert!(pair.sent.len() > before);
        assert_eq!(
            pair.a.sas.values().any(|sa| sa.contact().is_waiting),
            is_dead
        );
        assert_eq!(pair.a.children().len(), 1);
    }
}
