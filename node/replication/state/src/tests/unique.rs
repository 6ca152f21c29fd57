//! Handling of a peer's existing SAs when it authenticates again.

use super::{rules::refused, *};
use crate::{Refusal, State};
use evergate_ike::{
    policy::{Connection, GatewayConfig, RemoteAuth, Unique},
    record::{HalfOpen, Negotiated, ReauthState, RedirectSupport},
    sa::Displaced,
    samples,
};

pub(super) fn connection(unique: Unique) -> Connection {
    Connection {
        pools: vec!["p".into()],
        unique,
        ..samples::connection()
    }
}

pub(super) fn with(unique: Unique) -> State {
    let mut state = taken();
    let policy = Arc::new(Policy {
        connections: vec![connection(unique)].into(),
        pools: vec![pool("p", "10.0.0.1", "10.0.0.9")],
        ..Policy::default()
    });
    let expected = state.policy_version();
    apply(
        &mut state,
        Command::SetPolicy {
            author: String::new(),
            expected,
            policy,
        },
    );
    state
}

pub(super) fn half_open(id: u64) -> Record {
    let negotiated = Negotiated {
        suite: suite(),
        keys: keys(),
        nonce_i: vec![],
        nonce_r: vec![],
        init_request: vec![],
        init_response: vec![],
        full_transcript: false,
        intermediates: Default::default(),
        ppk: None,
        resumes: None,
    };
    let half = HalfOpen {
        negotiated,
        rounds: Default::default(),
        written: Default::default(),
        expires_at: UnixMillis(0),
    };
    record(id, 1, Phase::HalfOpen(Box::new(half)))
}

/// A peer authenticates on a new SA, with or without INITIAL_CONTACT.
pub(super) fn authenticate(id: u64, who: &str, alone: bool, vips: Vec<IpAddr>) -> Command {
    let mut record = established(id, 2, who, vec![], vips);
    if let Phase::Established(e) = &mut record.phase {
        e.initial_contact = alone;
    }
    put(1, vec![record])
}

fn comes(state: &mut State, id: u64, who: &str, alone: bool) -> Outcome {
    apply(state, put(1, vec![half_open(id)]));
    apply(state, authenticate(id, who, alone, vec![]))
}

#[test]
fn a_peer_that_has_no_other_sa_is_rid_of_its_others() {
    for unique in [Unique::No, Unique::Keep, Unique::Replace] {
        let mut state = with(unique);
        assert_eq!(comes(&mut state, 1, "a", true), Outcome::Applied);
        assert_eq!(comes(&mut state, 2, "b", true), Outcome::Applied);
        let outcome = comes(&mut state, 3, "a", true);
        assert_eq!(outcome, Outcome::Displaced(vec![SaId(1)]), "{unique:?}");
        assert_eq!(state.displaced(SaId(1)), Some(Displaced::Forgotten));
        assert_eq!(state.displaced(SaId(2)), None);
        let again = restored(&state);
        assert_eq!(again, state);
        apply(&mut state, put(1, vec![closed(1, 3)]));
        assert_eq!(state.displaced(SaId(1)), None);
    }
}

#[test]
fn without_that_the_policy_decides() {
    let mut state = with(Unique::No);
    comes(&mut state, 1, "a", false);
    assert_eq!(comes(&mut state, 2, "a", false), Outcome::Applied);

    let mut state = with(Unique::Never);
    comes(&mut state, 1, "a", true);
    assert_eq!(comes(&mut state, 2, "a", true), Outcome::Applied);

    let mut state = with(Unique::Replace);
    comes(&mut state, 1, "a", false);
    let displaced = Outcome::Displaced(vec![SaId(1)]);
    assert_eq!(comes(&mut state, 2, "a", false), displaced);
    assert_eq!(state.displaced(SaId(1)), Some(Displaced::DeleteLater));

    let mut state = with(Unique::Keep);
    comes(&mut state, 1, "a", false);
    move_peer(&mut state, 1);
    apply(&mut state, put(1, vec![half_open(2)]));
    let new = authenticate(2, "a", false, vec![]);
    assert_eq!(refused(&mut state, new), Refusal::NotUnique(SaId(1)));
    // Once the other one is gone there is room.
    apply(&mut state, put(1, vec![closed(1, 4)]));
    let new = authenticate(2, "a", false, vec![]);
    assert_eq!(apply(&mut state, new), Outcome::Applied);
}

/// Moves an SA's peer to an address that no other uses.
fn move_peer(state: &mut State, id: u64) {
    let mut record = established(id, 3, "a", vec![], vec![]);
    record.path.remote = "198.51.100.9:4500".parse().unwrap();
    assert_eq!(apply(state, put(1, vec![record])), Outcome::Applied);
}

#[test]
fn a_peer_that_authenticates_again_from_the_same_place_has_time() {
    for unique in [Unique::Keep, Unique::Replace] {
        let mut state = with(unique);
        comes(&mut state, 1, "a", false);
        let displaced = Outcome::Displaced(vec![SaId(1)]);
        assert_eq!(comes(&mut state, 2, "a", false), displaced, "{unique:?}");
        assert_eq!(state.displaced(SaId(1)), Some(Displaced::DeleteLater));
    }
    let mut state = with(Unique::Replace);
    comes(&mut state, 1, "a", false);
    move_peer(&mut state, 1);
    comes(&mut state, 2, "a", false);
    assert_eq!(state.displaced(SaId(1)), Some(Displaced::DeleteNow));
}

#[test]
fn what_we_replace_ourselves_is_not_displaced() {
    let mut state = with(Unique::Replace);
    comes(&mut state, 1, "a", false);
    apply(&mut state, put(1, vec![half_open(2)]));
    let mut new = established(2, 2, "a", vec![], vec![]);
    new.succeeds = Some(Box::new(ReauthState {
        old: SaId(1),
        children: vec![],
        addresses: vec![],
    }));
    assert_eq!(apply(&mut state, put(1, vec![new])), Outcome::Applied);
    assert_eq!(state.displaced(SaId(1)), None);
}

#[test]
fn a_rekey_is_no_new_peer_and_does_not_save_a_displaced_sa() {
    let mut state = with(Unique::Replace);
    comes(&mut state, 1, "a", false);
    let mut old = established(1, 3, "a", vec![], vec![]);
    if let Phase::Established(e) = &mut old.phase {
        e.replaced_by = Some(SaId(9));
    }
    let new = established(9, 1, "a", vec![], vec![]);
    let outcome = apply(&mut state, put(1, vec![old, new]));
    assert_eq!(outcome, Outcome::Applied);

    let displaced = Outcome::Displaced(vec![SaId(9)]);
    assert_eq!(comes(&mut state, 10, "a", false), displaced);
    let mut old = established(9, 2, "a", vec![], vec![]);
    if let Phase::Established(e) = &mut old.phase {
        e.replaced_by = Some(SaId(11));
    }
    let new = established(11, 1, "a", vec![], vec![]);
    let outcome = apply(&mut state, put(1, vec![old, new]));
    assert_eq!(outcome, Outcome::Applied);
    assert!(state.displaced(SaId(11)).is_some());
    assert_eq!(state.displaced(SaId(10)), None);
}

#[test]
fn the_virtual_address_goes_over_to_the_new_sa() {
    let mut state = with(Unique::No);
    let ask = |sa: u64, who: &str, takes_over| Command::LeaseAddresses {
        epoch: 1,
        sa: SaId(sa),
        gateway: GW,
        identity: identity(who),
        pools: vec!["p".into()],
        v4: Some(ip("0.0.0.0")),
        v6: None,
        takes_over,
        terms: Box::default(),
    };
    let first = vec![ip("10.0.0.1")];
    let leased = |a: &str| Outcome::Leased(vec![ip(a)]);
    apply(&mut state, put(1, vec![half_open(1)]));
    assert_eq!(apply(&mut state, ask(1, "a", true)), leased("10.0.0.1"));
    apply(&mut state, authenticate(1, "a", true, first.clone()));
    // Other peers do not get the address. The same peer gets it only by displacing its SA or
    // requesting it.
    assert_eq!(apply(&mut state, ask(2, "b", true)), leased("10.0.0.2"));
    assert_eq!(apply(&mut state, ask(5, "a", false)), leased("10.0.0.3"));
    let mut named = ask(6, "a", false);
    if let Command::LeaseAddresses { v4, .. } = &mut named {
        *v4 = Some(ip("10.0.0.1"));
    }
    assert_eq!(apply(&mut state, named), leased("10.0.0.1"));
    apply(&mut state, put(1, vec![half_open(4)]));
    assert_eq!(apply(&mut state, ask(4, "a", true)), leased("10.0.0.1"));
    let outcome = apply(&mut state, authenticate(4, "a", true, first.clone()));
    assert_eq!(outcome, Outcome::Displaced(vec![SaId(1)]));
    apply(&mut state, put(1, vec![closed(1, 3)]));
    let lease = state.leases().find(|(a, _)| *a == first[0]).unwrap().1;
    assert_eq!(lease.holders().collect::<Vec<_>>(), [SaId(4)]);
}

/// A policy with two connections besides `c`: one with different trust settings, and one with the
/// same.
fn with_others(unique: Unique) -> State {
    let mut state = with(unique);
    let mut policy = (**state.policy()).clone();
    let named = |name: &str| Connection {
        name: name.into(),
        ..connection(unique)
    };
    let mut devices = named("devices");
    devices.auth.remote = RemoteAuth::Pubkey {
        constraint: Default::default(),
        authorities: vec![].into(),
        certificates: vec![],
        raw_keys: vec![vec![1]],
        ipseckey: None,
        revocation: Default::default(),
    };
    policy.connections.push(devices);
    policy.connections.push(named("alike"));
    let expected = state.policy_version();
    let policy = Arc::new(policy);
    apply(
        &mut state,
        Command::SetPolicy {
            author: String::new(),
            expected,
            policy,
        },
    );
    state
}

/// The same for a peer of another connection.
fn comes_by(state: &mut State, connection: &str, id: u64, alone: bool) -> Outcome {
    apply(state, put(1, vec![half_open(id)]));
    let Command::PutSas { epoch, mut records } = authenticate(id, "a", alone, vec![]) else {
        unreachable!();
    };
    Arc::make_mut(&mut records[0]).connection = connection.into();
    apply(state, Command::PutSas { epoch, records })
}

#[test]
fn a_name_is_somebody_elses_where_something_else_vouches_for_it() {
    for unique in [Unique::No, Unique::Keep, Unique::Replace] {
        let mut state = with_others(unique);
        comes(&mut state, 1, "a", false);
        assert_eq!(comes_by(&mut state, "devices", 2, true), Outcome::Applied);
        let displaced = Outcome::Displaced(vec![SaId(1)]);
        assert_eq!(
            comes_by(&mut state, "alike", 3, true),
            displaced,
            "{unique:?}"
        );
    }
}

#[test]
fn an_identity_conflict_is_known_by_what_the_peer_would_get() {
    let mut state = with_others(Unique::Replace);
    let address = ip("10.0.0.1");
    let free = ip("10.0.0.2");
    apply(&mut state, put(1, vec![half_open(1)]));
    let ask = Command::LeaseAddresses {
        epoch: 1,
        sa: SaId(1),
        gateway: GW,
        identity: identity("a"),
        pools: vec!["p".into()],
        v4: Some(ip("0.0.0.0")),
        v6: None,
        takes_over: true,
        terms: Box::default(),
    };
    assert_eq!(apply(&mut state, ask), Outcome::Leased(vec![address]));
    apply(&mut state, authenticate(1, "a", true, vec![address]));
    let is = |connection: &str, who: &str, named| {
        state.has_identity_conflict(SaId(2), connection, &identity(who), &[named])
    };
    assert!(is("devices", "a", address) && is("devices", "a", free));
    assert!(!is("c", "a", address) && !is("alike", "a", address));
    assert!(!is("devices", "b", address));
}

/// Two SAs are set up concurrently, one with INITIAL_CONTACT.
#[test]
fn what_was_authenticated_since_then_is_not_forgotten() {
    for (authenticated, resumed, expected) in [
        (4, None, Outcome::Displaced(vec![SaId(1)])),
        (6, None, Outcome::Applied),
        (1, Some(4), Outcome::Displaced(vec![SaId(1)])),
        (1, Some(6), Outcome::Applied),
    ] {
        let mut state = with(Unique::No);
        let change = |command: Command, change: &dyn Fn(&mut Record)| {
            let Command::PutSas { epoch, mut records } = command else {
                unreachable!();
            };
            change(Arc::make_mut(&mut records[0]));
            Command::PutSas { epoch, records }
        };
        apply(&mut state, put(1, vec![half_open(1)]));
        let first = change(authenticate(1, "a", false, vec![]), &|record| {
            if let Phase::Established(e) = &mut record.phase {
                e.authenticated = UnixMillis(authenticated);
                e.resumed = resumed.map(UnixMillis);
            }
        });
        apply(&mut state, first);
        apply(&mut state, put(1, vec![half_open(2)]));
        let second = change(authenticate(2, "a", true, vec![]), &|record| {
            record.created = UnixMillis(5);
        });
        assert_eq!(apply(&mut state, second), expected);
    }
}

#[test]
fn an_established_sa_is_found_by_its_present_path() {
    let mut state = with(Unique::No);
    let first = half_open(1).path.ends();
    apply(&mut state, put(1, vec![half_open(1)]));
    assert!(!state.has_sa_on(first));
    apply(&mut state, authenticate(1, "a", false, vec![]));
    assert!(state.has_sa_on(first));
    move_peer(&mut state, 1);
    let second = state.sa(SaId(1)).unwrap().path.ends();
    assert!(state.has_sa_on(second) && !state.has_sa_on(first));
    apply(&mut state, put(1, vec![closed(1, 4)]));
    assert!(!state.has_sa_on(second));
}

#[test]
fn a_peer_that_we_sent_to_another_gateway_is_rid_of_its_old_sa() {
    use RedirectSupport::{Announced, Redirected};
    for (unique, alone, support, how) in [
        (Unique::No, true, Redirected, Some(Displaced::Forgotten)),
        (
            Unique::Replace,
            false,
            Redirected,
            Some(Displaced::DeleteLater),
        ),
        (Unique::Keep, false, Redirected, None),
        (Unique::Replace, true, Announced, None),
    ] {
        let mut state = with(unique);
        let other = GatewayId(GW.0 + 1);
        take(&mut state, other);
        comes(&mut state, 1, "a", true);
        for mut record in [half_open(2), established(2, 2, "a", vec![], vec![])] {
            (record.gateway, record.redirect) = (other, support.into());
            if let Phase::Established(e) = &mut record.phase {
                e.initial_contact = alone;
            }
            apply(&mut state, put(1, vec![record]));
        }
        assert_eq!(state.established(other), 1);
        assert_eq!(state.displaced(SaId(1)), how, "{unique:?}");
    }
}

/// A peer has an address at [`GW`], and comes to another gateway with INITIAL_CONTACT. Returns
/// whether the peer keeps the address, and what becomes of its first SA.
fn comes_to_another(shared: bool, support: RedirectSupport) -> (bool, Option<Displaced>) {
    let mut state = with(Unique::No);
    let other = GatewayId(GW.0 + 1);
    let gateway = |id: GatewayId| GatewayConfig {
        id,
        name: format!("g{}", id.0),
        outer: vec![IpAddr::from([192, 0, 2, if shared || id == GW { 2 } else { 3 }]).into()],
        inner: vec![],
        forwarded: None,
        hook: None,
        shared,
    };
    let policy = Arc::new(Policy {
        gateways: vec![gateway(GW), gateway(other)],
        ..Policy::clone(state.policy())
    });
    let command = Command::SetPolicy {
        author: String::new(),
        expected: state.policy_version(),
        policy,
    };
    assert_eq!(apply(&mut state, command), Outcome::Applied);
    take(&mut state, other);
    let held = vec![ip("10.0.0.5")];
    apply(&mut state, put(1, vec![half_open(1)]));
    apply(&mut state, authenticate(1, "a", true, held.clone()));
    let at_other = |mut record: Record| {
        (record.gateway, record.redirect) = (other, support.into());
        if let Phase::Established(e) = &mut record.phase {
            e.initial_contact = true;
        }
        put(1, vec![record])
    };
    apply(&mut state, at_other(half_open(2)));
    let ask = Command::LeaseAddresses {
        epoch: 1,
        sa: SaId(2),
        gateway: other,
        identity: identity("a"),
        pools: vec!["p".into()],
        v4: Some(ip("0.0.0.0")),
        v6: None,
        takes_over: true,
        terms: Box::default(),
    };
    let Outcome::Leased(leased) = apply(&mut state, ask) else {
        panic!("no address");
    };
    let keeps = leased == held;
    apply(&mut state, at_other(established(2, 2, "a", vec![], leased)));
    (keeps, state.displaced(SaId(1)))
}

#[test]
fn a_peer_keeps_its_address_at_a_sibling_and_after_a_redirect() {
    use RedirectSupport::{Announced, Redirected};
    let as_one_gateway = (true, Some(Displaced::Forgotten));
    assert_eq!(comes_to_another(true, Announced), as_one_gateway);
    assert_eq!(comes_to_another(false, Redirected), as_one_gateway);
    assert_eq!(comes_to_another(false, Announced), (false, None));
}
