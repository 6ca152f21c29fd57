//! The rights that access rules give a principal (invariant 14).

use super::{apply, ip};
use crate::{
    Command, FormatVersion, Outcome, PeerAttributes, Restriction, RuleChange, RuleCompiler, State,
};
use evergate_ike::{
    policy::{AccessRule, Audience, Policy, Principal, Source, User},
    samples,
};
use evergate_model::{
    UnixMillis,
    rights::{Payload, Rights, UDP, Way},
    selector::TrafficSelector,
};
use std::sync::Arc;

/// Rule `n` opens the network 10.n.0.0/16. The DNS server is at 10.0.0.1.
fn state() -> State {
    let texts = |list: &str| list.split_whitespace().map(str::to_owned).collect();
    let rule = |n: u8, users, groups, sources: &str| AccessRule {
        name: n.to_string(),
        audience: Audience {
            users: texts(users),
            groups: texts(groups),
            everybody: users == groups,
            sources: sources
                .split_whitespace()
                .map(|s| s.parse().unwrap())
                .collect(),
        },
        to: vec![TrafficSelector::network(
            format!("10.{n}.0.0/16").parse().unwrap(),
        )],
        before_sign_in: n == 2,
        ..AccessRule::default()
    };
    let mut rules = vec![
        rule(1, "", "", ""),
        rule(2, "", "admins", ""),
        rule(3, "boss", "", ""),
        rule(4, "boss", "admins", "radius:corp connection:partners"),
        rule(5, "", "", "oidc:company"),
    ];
    rules[0].expires = Some(UnixMillis(1000));
    let mut policy = Policy::default();
    policy.access.rules = rules.into();
    policy.connections.push(samples::connection());
    let groups = texts("admins");
    policy.users.insert(
        "boss".into(),
        User {
            groups,
            ..User::default()
        },
    );
    let mut state = State::new();
    let policy = Arc::new(policy);
    for command in [
        Command::RaiseFormatVersion(FormatVersion::SECOND),
        Command::SetPolicy {
            author: String::new(),
            expected: 0,
            policy,
        },
    ] {
        assert_eq!(apply(&mut state, command), Outcome::Applied);
    }
    state
}

fn attributes(state: &State, source: &str, name: &str) -> PeerAttributes {
    let principal = Principal::new(source.parse().unwrap(), name);
    PeerAttributes {
        groups: state.groups_of(&principal).to_vec(),
        principal,
        restriction: None,
        connection: samples::connection().name,
        leased_dns: vec![ip("10.0.0.1")],
    }
}

/// The numbers of the rules that hold, and 0 for the DNS server.
fn opened(rights: &Rights) -> Vec<u8> {
    let query = Payload::Start(&[4, 0, 0, 53]);
    let is_open = |n: &u8| rights.allow(Way::FromClient, ip(&format!("10.{n}.0.1")), UDP, query);
    (0..=5).filter(is_open).collect()
}

#[test]
fn a_namesake_of_another_source_gets_only_the_rules_for_that_source() {
    let state = state();
    let mut compiler = RuleCompiler::default();
    compiler.follow(&state, UnixMillis(0));
    for (source, name, expected) in [
        ("local", "CORP\\Boss", &[0, 1, 2, 3][..]),
        ("oidc:company", "boss", &[0, 1, 2, 3, 5]),
        ("connection:partners", "boss", &[0, 1, 4]),
        ("connection:others", "boss", &[0, 1]),
        ("radius:corp", "Boss", &[0, 1, 4]),
        ("radius:corp", "PARTNER\\boss", &[0, 1]),
        ("radius:guests", "boss", &[0, 1]),
    ] {
        let rights = compiler.rights(&attributes(&state, source, name));
        assert_eq!(opened(&rights), expected, "{name} of {source}");
    }
}

#[test]
fn a_bar_holds_for_namesakes_and_a_volume_does_not() {
    let mut state = state();
    let namesake = Principal::new(Source::Radius("corp".into()), "PARTNER\\boss");
    assert_ne!(
        namesake.counted_as(),
        state.principal_of_user("boss").counted_as()
    );
    apply(&mut state, Command::SuspendUser("boss".into()));
    let limits = state.access_limits(&namesake, &[], UnixMillis(0));
    assert_eq!(limits.restriction, Some(Restriction::Barred));
}

#[test]
fn restrictions_and_expiry_take_rules_away() {
    let state = state();
    let mut compiler = RuleCompiler::default();
    let mut boss = attributes(&state, "local", "boss");
    for (at, restriction, expected) in [
        (999, None, &[0, 1, 2, 3][..]),
        (1000, None, &[0, 2, 3]),
        (1000, Some(Restriction::SignInLapsed), &[0, 2]),
        (1000, Some(Restriction::VolumeUsedUp), &[0, 2]),
        (1000, Some(Restriction::ShutOut), &[]),
        (1000, Some(Restriction::Barred), &[]),
    ] {
        compiler.follow(&state, UnixMillis(at));
        boss.restriction = restriction;
        assert_eq!(opened(&compiler.rights(&boss)), expected);
    }
}

#[test]
fn a_change_of_the_policy_names_those_whose_rights_it_may_change() {
    let mut state = state();
    let mut compiler = RuleCompiler::default();
    compiler.follow(&state, UnixMillis(0));
    let boss = attributes(&state, "local", "boss");
    let mut change = |edit: fn(&mut Policy)| {
        let mut policy = Policy::clone(state.policy());
        edit(&mut policy);
        let cursor = state.access_changes();
        let command = Command::SetPolicy {
            author: String::new(),
            expected: state.policy_version(),
            policy: Arc::new(policy),
        };
        assert_eq!(apply(&mut state, command), Outcome::Applied);
        let users = state.access_changed_since(cursor);
        let users = users.map(|names| String::from_iter(names.cloned()));
        let change = compiler.follow(&state, UnixMillis(0)).unwrap();
        (users, change, opened(&compiler.rights(&boss)))
    };
    let connections =
        |names: &[&String]| RuleChange::Connections(names.iter().copied().cloned().collect());
    assert_eq!(
        change(|policy| drop(policy.users.remove("boss"))),
        (Some("boss".into()), connections(&[]), vec![0, 1, 2, 3])
    );
    assert_eq!(
        change(|policy| drop(policy.connections.remove(0))),
        (
            Some(String::new()),
            connections(&[&boss.connection]),
            vec![1, 2, 3]
        )
    );
    assert_eq!(
        change(|policy| policy.access.rules = Vec::new().into()),
        (None, RuleChange::All, vec![])
    );
}
