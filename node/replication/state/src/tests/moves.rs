//! Moves of SAs between siblings.

use super::*;
use crate::{FormatVersion, MAX_EXTENSION, MovedSa, Refusal, SaMove, Traffic};
use evergate_ike::policy::{GatewayConfig, RadiusGroup};
use std::{collections::BTreeSet, time::Duration};

const SIBLING: GatewayId = GatewayId(2);
const STRANGER: GatewayId = GatewayId(3);
const SA: SaId = SaId(1);
const SPI: u32 = 300;

/// Three gateways in epoch 1. [`GW`] has an SA with an accounting session.
fn cluster() -> State {
    let mut state = taken();
    let announce = Command::AnnounceFormatVersion {
        member: "a".into(),
        incarnation: 1,
        version: FormatVersion::SECOND,
    };
    apply(&mut state, announce);
    let gateway = |id: GatewayId, outer: &str| GatewayConfig {
        id,
        name: format!("g{}", id.0),
        outer: vec![ip(outer).into()],
        inner: vec![],
        forwarded: None,
        hook: None,
        shared: true,
    };
    let policy = Policy {
        gateways: vec![
            gateway(GW, "192.0.2.1"),
            gateway(SIBLING, "192.0.2.1"),
            gateway(STRANGER, "192.0.2.3"),
        ],
        radius: vec![RadiusGroup {
            name: "corp".into(),
            accounting: true,
            ..RadiusGroup::default()
        }],
        ..Policy::default()
    };
    let set = Command::SetPolicy {
        expected: 0,
        policy: Arc::new(policy),
        author: String::new(),
    };
    assert_eq!(apply(&mut state, set), Outcome::Applied);
    take(&mut state, SIBLING);
    take(&mut state, STRANGER);
    let mut carol = sessions::carol(SA.0, 2);
    if let Phase::Established(e) = &mut carol.phase {
        e.children.push(child(SPI, false));
    }
    for record in [closed(SA.0, 1), carol] {
        assert_eq!(apply(&mut state, put(1, vec![record])), Outcome::Applied);
    }
    state
}

fn movement(from: (GatewayId, u32), to: (GatewayId, u32), revision: u64) -> Command {
    let moved = MovedSa {
        revision,
        traffic: Some(Traffic {
            bytes_in: 900,
            ..Traffic::default()
        }),
        hold_down: Duration::from_secs(30),
    };
    Command::MoveSas(Box::new(SaMove {
        from,
        to,
        sas: [(SA, moved)].into(),
        edges: vec![(SPI, 77)],
    }))
}

fn to_sibling() -> Command {
    movement((GW, 1), (SIBLING, 1), 2)
}

#[test]
fn an_sa_moves_with_all_that_belongs_to_it() {
    let mut state = cluster();
    let before = state.reservation(SPI).unwrap();
    let changes = state.changes();
    assert_eq!(apply(&mut state, to_sibling()), Outcome::Applied);
    assert_eq!([GW, SIBLING].map(|g| state.established(g)), [0, 1]);
    assert_eq!(state.reservation(SPI).unwrap().start, before.end);
    assert_eq!(state.replay_edge(SPI), Some(77));
    assert!(state.session((GW, SA)).is_none());
    assert_eq!(state.session((SIBLING, SA)).unwrap().traffic.bytes_in, 900);
    assert!(state.changed_since(changes).unwrap().eq([SA]));
    assert_eq!([0, 1].map(|n| state.moved_since(n).count()), [1, 0]);
    assert_eq!(restored(&state), state);

    let extend = Command::ExtendReservations {
        gateway: GW,
        epoch: 1,
        children: vec![(SPI, 1)],
    };
    assert_eq!(apply(&mut state, extend), Outcome::Reserved(vec![]));
    let remove = Command::RemoveSas {
        gateway: SIBLING,
        epoch: 1,
        sas: vec![SA],
    };
    apply(&mut state, remove);
    assert_eq!((state.moves(), state.last_move(SA)), (1, None));
}

#[test]
fn no_two_services_of_an_sa_have_the_same_ivs() {
    let mut state = cluster();
    let mut seen = BTreeSet::new();
    let mut is_new = |state: &State| {
        let gateway = state.sa(SA).unwrap().gateway;
        seen.insert(state.iv_prefix(gateway).unwrap_or(state.epoch(gateway)))
    };
    assert!(is_new(&state));
    apply(&mut state, to_sibling());
    assert!(is_new(&state), "both gateways are in epoch 1");
    take(&mut state, SIBLING);
    assert!(is_new(&state));
    take(&mut state, GW);
    apply(&mut state, movement((SIBLING, 2), (GW, 2), 3));
    assert!(is_new(&state));
}

#[test]
fn a_refused_move_changes_nothing() {
    let refused = |state: &mut State, command| {
        let before = state.clone();
        let Outcome::Refused(refusal) = apply(state, command) else {
            panic!("applied");
        };
        assert_eq!(*state, before);
        refusal
    };
    let state = &mut cluster();
    assert!(refused(state, movement((GW, 2), (SIBLING, 1), 2)).is_loss());
    for to in [(SIBLING, 2), (STRANGER, 1), (GW, 1)] {
        let refusal = refused(state, movement((GW, 1), to, 2));
        assert_eq!(refusal, Refusal::NoSibling(to.0));
    }
    let stale = movement((GW, 1), (SIBLING, 1), 1);
    assert_eq!(refused(state, stale), Refusal::CannotMove(SA));
    let half_of_the_space = Command::ExtendReservations {
        gateway: GW,
        epoch: 1,
        children: vec![(SPI, MAX_EXTENSION); 32],
    };
    apply(state, half_of_the_space);
    assert_eq!(refused(state, to_sibling()), Refusal::CannotMove(SA));
}
