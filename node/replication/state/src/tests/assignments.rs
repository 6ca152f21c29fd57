//! Tests of address assignment to a person: sticky, fixed, and one for each device.

use super::{
    unique::{authenticate, half_open, with},
    *,
};
use crate::Refusal;
use evergate_ike::{
    policy::{AddressTerms, GatewayConfig, Unique, User},
    record::{Entitlements, Login},
};

/// Leases from pool `p`, and returns the last byte of the address.
fn ask(state: &mut State, sa: u64, who: &str, wish: &str, terms: AddressTerms) -> Option<u8> {
    let command = Command::LeaseAddresses {
        epoch: 1,
        sa: SaId(sa),
        gateway: GW,
        identity: identity(who),
        pools: vec!["p".into()],
        v4: Some(ip(wish)),
        v6: None,
        takes_over: terms.device.is_some(),
        terms: Box::new(terms),
    };
    let outcome = apply(state, command);
    assert_eq!(
        State::from_snapshot(&state.to_snapshot()).as_ref(),
        Ok(&*state)
    );
    match outcome {
        Outcome::Leased(addresses) => addresses[0].to_string().rsplit('.').next()?.parse().ok(),
        _ => None,
    }
}

fn any(state: &mut State, sa: u64, who: &str) -> Option<u8> {
    ask(state, sa, who, "0.0.0.0", AddressTerms::default())
}

fn leave(state: &mut State, sa: u64) {
    let remove = Command::RemoveSas {
        gateway: GW,
        epoch: 1,
        sas: vec![SaId(sa)],
    };
    assert_eq!(apply(state, remove), Outcome::Applied);
}

#[test]
fn an_address_waits_for_its_last_holder_until_the_pool_has_no_other() {
    let mut state = taken();
    set_pools(&mut state, vec![pool("p", "10.0.0.1", "10.0.0.4")]);
    for (sa, who) in [(1, "a"), (2, "b"), (3, "c")] {
        any(&mut state, sa, who);
    }
    for sa in [3, 2, 1] {
        leave(&mut state, sa);
    }
    let wish = ask(&mut state, 4, "d", "10.0.0.1", AddressTerms::default());
    assert_eq!(wish, Some(4));
    assert_eq!(any(&mut state, 5, "e"), Some(3), "vacant for longest");
    assert_eq!(any(&mut state, 6, "a"), Some(1));
    set_pools(&mut state, vec![pool("p", "10.0.0.2", "10.0.0.4")]);
    assert_eq!(any(&mut state, 7, "f"), Some(2));
    assert_eq!(any(&mut state, 8, "b"), None);
}

#[test]
fn a_members_address_is_passed_over_even_if_it_is_asked_for() {
    let mut state = with(Unique::No);
    let terms = AddressTerms {
        excluded: vec![ip("10.0.0.1"), ip("10.0.0.2")],
        ..AddressTerms::default()
    };
    assert_eq!(ask(&mut state, 1, "a", "10.0.0.2", terms), Some(3));
}

fn set_user(state: &mut State, name: &str, address: Option<&str>) -> Outcome {
    let user = |address| User {
        addresses: vec![ip(address)],
        ..User::default()
    };
    let command = Command::SetUser {
        name: name.into(),
        expected: state.added_user(name).cloned().map(Box::new),
        user: address.map(user).map(Box::new),
    };
    apply(state, command)
}

#[test]
fn a_fixed_address_goes_to_nobody_else() {
    let mut state = taken();
    let mut pools = vec![pool("p", "10.0.0.1", "10.0.0.5")];
    pools[0].fixed = [(ip("10.0.0.2"), identity("dave"))].into();
    let gateway = GatewayConfig {
        id: GW,
        name: "g".into(),
        outer: vec![],
        inner: vec!["10.0.0.1/24".parse().unwrap()],
        forwarded: None,
        hook: None,
        shared: false,
    };
    let policy = Arc::new(Policy {
        pools,
        gateways: vec![gateway],
        ..Policy::default()
    });
    let author = String::new();
    let expected = 0;
    apply(
        &mut state,
        Command::SetPolicy {
            author,
            expected,
            policy,
        },
    );
    assert_eq!(
        set_user(&mut state, "carol", Some("10.0.0.3")),
        Outcome::Applied
    );
    let taken = Outcome::Refused(Refusal::AddressFixed(ip("10.0.0.3")));
    assert_eq!(set_user(&mut state, "erin", Some("10.0.0.3")), taken);
    assert!(state.fixed_addresses().eq([ip("10.0.0.2"), ip("10.0.0.3")]));
    let terms = |granted: &[&str], fixed: &[&str]| AddressTerms {
        granted: granted.iter().map(|a| ip(a)).collect(),
        fixed: fixed.iter().map(|a| ip(a)).collect(),
        ..AddressTerms::default()
    };
    let mut gets = |sa, who, terms| ask(&mut state, sa, who, "10.0.0.2", terms);
    assert_eq!(gets(1, "x", terms(&["10.0.0.3"], &[])), Some(4));
    assert_eq!(gets(2, "carol", terms(&[], &["10.0.0.3"])), Some(3));
    assert_eq!(gets(3, "carol", terms(&[], &["10.0.0.3"])), Some(5));
    assert_eq!(gets(4, "y", terms(&["10.7.7.77"], &[])), Some(77));
    assert_eq!(gets(5, "z", terms(&["10.7.7.77"], &[])), None);
    leave(&mut state, 2);
    assert_eq!(any(&mut state, 6, "z"), None);
    assert_eq!(state.withheld_addresses().count(), 3);
    let digest = state.fixed_digest();
    set_user(&mut state, "carol", None);
    assert_ne!(state.fixed_digest(), digest);
    assert_eq!(any(&mut state, 6, "z"), Some(3));
}

/// A device of carol's logs in with INITIAL_CONTACT. The first two ask for 10.0.0.1.
fn logs_in(state: &mut State, sa: u64, device: &str) -> (u8, Outcome) {
    apply(state, put(1, vec![half_open(sa)]));
    let terms = AddressTerms {
        device: Some(identity(device)),
        across_devices: state.policy().connections[0].unique == Unique::Replace,
        ..AddressTerms::default()
    };
    let wish = if sa < 3 { "10.0.0.1" } else { "0.0.0.0" };
    let got = ask(state, sa, "carol", wish, terms).unwrap();
    let mut command = authenticate(sa, "carol", true, vec![[10, 0, 0, got].into()]);
    if let Command::PutSas { records, .. } = &mut command {
        let record = Arc::make_mut(&mut records[0]);
        record.path.remote.set_port(sa.try_into().unwrap());
        if let Phase::Established(e) = &mut record.phase {
            e.login = Some(Box::new(Login {
                user: "carol".into(),
                device: identity(device),
                radius: None,
                session: sa,
                account: None,
                grant: Entitlements::default(),
            }));
        }
    }
    (got, apply(state, command))
}

#[test]
fn the_devices_of_one_user_keep_their_tunnels_and_their_addresses() {
    let mut state = with(Unique::No);
    assert_eq!(logs_in(&mut state, 1, "phone"), (1, Outcome::Applied));
    assert_eq!(logs_in(&mut state, 2, "laptop"), (2, Outcome::Applied));
    let displaced = Outcome::Displaced(vec![SaId(2)]);
    assert_eq!(logs_in(&mut state, 3, "laptop"), (2, displaced));
    for sa in [1, 2, 3] {
        leave(&mut state, sa);
    }
    assert_eq!(logs_in(&mut state, 4, "phone").0, 1);
    assert_eq!(logs_in(&mut state, 5, "laptop").0, 2);
}

#[test]
fn replace_and_keep_allow_a_user_one_tunnel_whatever_the_device() {
    for (unique, expected) in [
        (Unique::Replace, (1, Outcome::Displaced(vec![SaId(1)]))),
        (
            Unique::Keep,
            (2, Outcome::Refused(Refusal::NotUnique(SaId(1)))),
        ),
    ] {
        let mut state = with(unique);
        logs_in(&mut state, 1, "phone");
        assert_eq!(logs_in(&mut state, 2, "laptop"), expected);
    }
}
