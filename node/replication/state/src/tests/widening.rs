//! Taking something away never widens access.

use super::{unique::connection, *};
use crate::Bar;
use evergate_ike::{
    identity::IdPattern,
    policy::{
        ChildConfig, Connection, EapMethod, EapServer, RemoteAuth, RemoteEap, Unique, User,
        user_identity,
    },
    samples,
};
use evergate_model::selector::{SelectorTemplate, TrafficSelector};
use proptest::{collection::vec, prelude::*};

/// The first is a user of the policy, the second one of the API.
const USERS: [&str; 2] = ["judy", "kim"];
const METHODS: [EapMethod; 2] = [EapMethod::Mschapv2, EapMethod::Tls];
const ADDRESSES: [&str; 2] = ["192.0.2.1", "192.0.2.2"];

/// A connection. Its numbers are sets of bits.
#[derive(Clone, Copy, Debug)]
struct Sketch {
    groups: u8,
    networks: u8,
    methods: u8,
    addresses: u8,
    user: Option<usize>,
}

#[derive(Clone, Copy, Debug)]
enum Loss {
    User(usize),
    GroupOfUser(usize, u8),
    GroupOfConnection(usize, u8),
    Connection(usize),
    /// A restricted connection keeps only one method, keeps only one address, or goes last.
    Method(usize, usize),
    Address(usize, usize),
    Place(usize),
}

fn bits(set: u8) -> impl Iterator<Item = usize> {
    (0..8).filter(move |bit| set >> bit & 1 == 1)
}

fn groups(set: u8) -> Vec<String> {
    bits(set).map(|bit| format!("g{bit}")).collect()
}

fn child(networks: u8) -> ChildConfig {
    let network = |bit| {
        let address = IpAddr::from([10, 0, 0, u8::try_from(bit).unwrap()]);
        SelectorTemplate::Fixed(TrafficSelector::addresses(address, address))
    };
    ChildConfig {
        local_ts: bits(networks).map(network).collect(),
        ..samples::child_config()
    }
}

fn built((index, sketch): (usize, &Sketch)) -> Connection {
    let mut c = connection(Unique::No);
    c.name = format!("c{index}");
    c.children = vec![child(sketch.networks)];
    let address = |bit: usize| ADDRESSES[bit].parse::<IpAddr>().unwrap().into();
    c.local_addrs = bits(sketch.addresses).map(address).collect();
    let exact = |user: usize| IdPattern::Exact(user_identity(USERS[user]));
    c.auth.remote = RemoteAuth::Eap(Box::new(RemoteEap {
        server: EapServer::Local {
            methods: bits(sketch.methods).map(|bit| METHODS[bit]).collect(),
            trust: None,
        },
        id: sketch.user.map_or(IdPattern::Any, exact),
        groups: groups(sketch.groups),
    }));
    c
}

fn change_policy(state: &mut State, change: impl FnOnce(&mut Policy)) {
    let mut policy = Policy::clone(state.policy());
    change(&mut policy);
    let command = Command::SetPolicy {
        author: String::new(),
        expected: state.policy_version(),
        policy: Arc::new(policy),
    };
    assert_eq!(apply(state, command), Outcome::Applied);
}

/// Gives a user these groups, or removes it.
fn set(state: &mut State, index: usize, groups: Option<Vec<String>>) {
    let name = USERS[index].to_owned();
    let user = groups.map(|groups| User {
        groups,
        ..User::default()
    });
    if index == 0 {
        let users = user.map(|user| (name, user)).into_iter().collect();
        return change_policy(state, |policy| policy.users = users);
    }
    let command = Command::SetUser {
        expected: state.added_user(&name).cloned().map(Box::new),
        name,
        user: user.map(Box::new),
    };
    assert_eq!(apply(state, command), Outcome::Applied);
}

fn started(sketches: &[Sketch], members: [u8; 2]) -> State {
    let mut state = State::default();
    let connections = sketches.iter().enumerate().map(built).collect();
    change_policy(&mut state, |policy| policy.connections = connections);
    for (index, of) in members.into_iter().enumerate() {
        set(&mut state, index, Some(groups(of)));
    }
    state
}

/// Changes the connections, if the one at `index` is for certain users.
fn restrict(state: &mut State, index: usize, change: impl FnOnce(&mut Vec<Connection>)) {
    change_connections(state, |all| {
        let eap = all.get(index).and_then(|c| c.remote_eap());
        if eap.is_some_and(|eap| !eap.groups.is_empty() || eap.id != IdPattern::Any) {
            change(all);
        }
    });
}

fn change_connections(state: &mut State, change: impl FnOnce(&mut Vec<Connection>)) {
    change_policy(state, |policy| {
        let mut all = Vec::from_iter(policy.connections.iter().cloned());
        change(&mut all);
        policy.connections = all.into();
    });
}

fn take(state: &mut State, loss: Loss) {
    let without = |all: &[String], group| {
        let rest = all.iter().filter(|g| **g != format!("g{group}"));
        rest.cloned().collect::<Vec<_>>()
    };
    match loss {
        Loss::User(index) if state.user_entry(USERS[index]).is_some() => set(state, index, None),
        Loss::User(_) => {}
        Loss::GroupOfUser(index, group) => {
            if let Some(user) = state.user_entry(USERS[index]) {
                let rest = without(&user.groups, group);
                set(state, index, Some(rest));
            }
        }
        // Without its last group a connection is for everybody, which takes nothing away.
        Loss::GroupOfConnection(index, group) => change_connections(state, |all| {
            let remote = all.get_mut(index);
            if let Some(RemoteAuth::Eap(eap)) = remote.map(|c| &mut c.auth.remote)
                && eap.groups.len() > 1
            {
                eap.groups = without(&eap.groups, group);
            }
        }),
        Loss::Connection(index) => restrict(state, index, |all| drop(all.remove(index))),
        Loss::Method(index, kept) => restrict(state, index, |all| {
            if let RemoteAuth::Eap(eap) = &mut all[index].auth.remote
                && let EapServer::Local { methods, .. } = &mut eap.server
            {
                *methods = vec![METHODS[kept]];
            }
        }),
        Loss::Address(index, kept) => restrict(state, index, |all| {
            all[index].local_addrs = vec![ADDRESSES[kept].parse::<IpAddr>().unwrap().into()];
        }),
        Loss::Place(index) => restrict(state, index, |all| all[index..].rotate_left(1)),
    }
}

/// The networks that a login gets. As with a certificate, it needs no entry.
fn reach(state: &State, name: &str, method: EapMethod, address: &str) -> Vec<SelectorTemplate> {
    let user = state.user(name).cloned().unwrap_or_default();
    let address = address.parse().unwrap();
    let id = user_identity(name);
    let admits = |c: &&Connection| {
        let eap = c.remote_eap().unwrap();
        !user.disabled
            && c.covers(address, address)
            && eap.server.methods().contains(&method)
            && eap.admits(&id, &user.groups)
    };
    let first = state.policy().connections.iter().find(admits);
    first.map_or_else(Vec::new, |c| c.children[0].local_ts.clone())
}

fn sketch() -> impl Strategy<Value = Sketch> {
    let groups = prop_oneof![Just(0u8), 1..8u8];
    let user = proptest::option::weighted(0.2, 0..2usize);
    (groups, 0..8u8, 1..4u8, 0..3u8, user).prop_map(
        |(groups, networks, methods, addresses, user)| Sketch {
            groups,
            networks,
            methods,
            addresses,
            user,
        },
    )
}

fn loss() -> impl Strategy<Value = Loss> {
    prop_oneof![
        1 => (0..2usize).prop_map(Loss::User),
        4 => (0..2usize, 0..3u8).prop_map(|(user, group)| Loss::GroupOfUser(user, group)),
        2 => (0..6usize, 0..3u8).prop_map(|(c, group)| Loss::GroupOfConnection(c, group)),
        2 => (0..6usize).prop_map(Loss::Connection),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn taking_something_away_never_widens_access(
        sketches in vec(sketch(), 1..7),
        members in [0..8u8, 0..8u8],
        losses in vec(loss(), 1..6),
    ) {
        let mut state = started(&sketches, members);
        for loss in losses {
            let before = state.clone();
            take(&mut state, loss);
            for name in USERS {
                for (method, address) in METHODS.into_iter().flat_map(|m| ADDRESSES.map(|a| (m, a))) {
                    let [had, has] = [&before, &state].map(|s| reach(s, name, method, address));
                    prop_assert!(has.iter().all(|net| had.contains(net)), "{name} {loss:?}");
                }
            }
        }
    }
}

#[test]
fn only_a_fall_to_other_networks_suspends_and_a_grant_lifts_that() {
    let of = |groups, networks| Sketch {
        groups,
        networks,
        methods: 3,
        addresses: 0,
        user: None,
    };
    let admins = 1;
    let contractors = 2;
    let hidden = 4;
    let sketches = [of(admins, 7), of(contractors, 1), of(0, 3), of(hidden, 1)];
    for (index, name) in USERS.into_iter().enumerate() {
        let mut state = started(&sketches, [admins | contractors; 2]);
        for (now, is_suspended) in [
            (admins, false),
            (0, false),
            (contractors, false),
            (0, true),
            (hidden, true),
            (0, true),
            (contractors, false),
            (admins, false),
        ] {
            set(&mut state, index, Some(groups(now)));
            assert_eq!(state.bar(name), is_suspended.then_some(Bar::Suspended));
        }
    }
}

#[test]
fn a_restricted_connection_that_lets_logins_pass_suspends_its_users() {
    let of = |groups, networks| Sketch {
        groups,
        networks,
        methods: 3,
        addresses: 0,
        user: None,
    };
    for loss in [Loss::Method(0, 1), Loss::Address(0, 0), Loss::Place(0)] {
        for (networks, bar) in [(1, Some(Bar::Suspended)), (7, None)] {
            let mut state = started(&[of(1, networks), of(0, 3)], [1, 0]);
            take(&mut state, loss);
            assert_eq!(USERS.map(|name| state.bar(name)), [bar, None], "{loss:?}");
        }
    }
}
