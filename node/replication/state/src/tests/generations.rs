//! The initial state of a cluster's next generation.

use super::*;

const ANY: Option<IpAddr> = Some(IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED));

/// The key of a Child SA of these tests.
const KEY: [u8; 36] = [1; 36];

fn lease(gateway_epoch: u32, sa: u64, who: &str) -> Command {
    Command::LeaseAddresses {
        epoch: gateway_epoch,
        sa: SaId(sa),
        gateway: GW,
        identity: identity(who),
        pools: vec!["p4".into()],
        v4: ANY,
        v6: None,
        takes_over: false,
        terms: Box::default(),
    }
}

fn holds(state: &State, bytes: &[u8]) -> bool {
    let snapshot = state.to_snapshot();
    snapshot.windows(bytes.len()).any(|w| w == bytes)
}

/// A cluster with an SA that has an address, and another address that waits for its SA.
fn in_service() -> State {
    let mut state = taken();
    set_pools(&mut state, vec![pool("p4", "10.0.0.1", "10.0.0.9")]);
    apply(&mut state, lease(1, 1, "a"));
    let up = established(1, 1, "a", vec![child(5, true)], vec![ip("10.0.0.1")]);
    assert_eq!(apply(&mut state, put(1, vec![up])), Outcome::Applied);
    let second = Outcome::Leased(vec![ip("10.0.0.2")]);
    assert_eq!(apply(&mut state, lease(1, 2, "b")), second);
    apply(&mut state, rotate(SecretPurpose::Cookies, 0, 0x5c));
    state
}

#[test]
fn an_heir_has_the_policy_and_no_sa() {
    let state = in_service();
    assert!(holds(&state, &KEY) && holds(&state, &[0x5c; 32]));
    let inherited = state.next_generation();
    assert!(!holds(&inherited, &KEY) && !holds(&inherited, &[0x5c; 32]));
    assert_eq!(
        (inherited.sas().len(), inherited.reservations().count()),
        (0, 0)
    );
    assert_eq!(inherited.leases().count(), 0);
    assert!(!inherited.spi_in_use(5));
    assert_eq!(inherited.policy(), state.policy());
    assert_eq!(inherited.policy_version(), state.policy_version());
    assert_eq!(inherited.members().count(), 0);
    assert_eq!(inherited.format_version(), state.format_version());
    assert!(State::from_snapshot(&inherited.to_snapshot()).unwrap() == inherited);
    // The operation is idempotent.
    assert!(inherited.next_generation() == inherited);
}

#[test]
fn epochs_and_addresses_go_on_in_the_next_generation() {
    let mut inherited = in_service().next_generation();
    // Commands from a process of the old generation are refused.
    let refused = apply(
        &mut inherited,
        put(1, vec![established(3, 1, "c", vec![], vec![])]),
    );
    assert!(matches!(refused, Outcome::Refused(_)));
    assert_eq!(take(&mut inherited, GW), Outcome::Epoch { epoch: 2 });
    // Each identity gets its old address back, regardless of order.
    let leased = |address| Outcome::Leased(vec![ip(address)]);
    assert_eq!(apply(&mut inherited, lease(2, 8, "b")), leased("10.0.0.2"));
    assert_eq!(apply(&mut inherited, lease(2, 9, "a")), leased("10.0.0.1"));
}
