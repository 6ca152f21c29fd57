//! The limit on the IKE SAs of one user.

use super::{
    unique::{connection, half_open},
    *,
};
use evergate_ike::{
    policy::{Connection, Unique},
    record::{Entitlements, Login},
    sa::Displaced,
};

fn with_three_devices(unique: Unique) -> State {
    let mut state = taken();
    let connection = Connection {
        max_devices: 3,
        ..connection(unique)
    };
    let command = Command::SetPolicy {
        author: String::new(),
        expected: state.policy_version(),
        policy: Arc::new(Policy {
            connections: vec![connection].into(),
            ..Policy::default()
        }),
    };
    apply(&mut state, command);
    state
}

/// A device authenticates from a port, each under another identity of ours. Later ones have lower
/// SPIs.
fn comes(state: &mut State, (n, port): (u64, u16), who: &str, by_eap: bool) -> Outcome {
    let id = 100 - n;
    apply(state, put(1, vec![half_open(id)]));
    let mut record = established(id, 2, who, vec![], vec![]);
    record.path.remote.set_port(port);
    if let Phase::Established(e) = &mut record.phase {
        e.initiated = false;
        e.authenticated = UnixMillis(n);
        e.local_id = identity(&format!("us{n}.example"));
        e.login = by_eap.then(|| {
            Box::new(Login {
                user: format!("DOMAIN{n}\\{who}"),
                device: identity(&format!("device{n}")),
                radius: Some("r".into()),
                account: None,
                session: id,
                grant: Entitlements::default(),
            })
        });
    }
    apply(state, put(1, vec![record]))
}

#[test]
fn the_newest_device_of_a_user_displaces_the_oldest() {
    for (unique, by_eap) in [(Unique::No, true), (Unique::Never, false)] {
        let mut state = with_three_devices(unique);
        for (n, who) in [(1, "carol"), (2, "Carol"), (3, "dave"), (4, "CAROL")] {
            let outcome = comes(&mut state, (n.into(), n), who, by_eap);
            assert_eq!(outcome, Outcome::Applied);
        }
        let mut state = restored(&state);
        for (n, oldest) in [(5, 99), (6, 98)] {
            let outcome = comes(&mut state, (n.into(), n), "carol", by_eap);
            assert_eq!(outcome, Outcome::Displaced(vec![SaId(oldest)]));
            assert_eq!(state.displaced(SaId(oldest)), Some(Displaced::DeleteNow));
        }
        // A device that authenticates again costs no other its tunnel.
        let outcome = comes(&mut state, (7, 6), "carol", by_eap);
        assert_eq!(outcome, Outcome::Displaced(vec![SaId(94)]));
    }
}
