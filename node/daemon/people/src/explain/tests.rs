//! What `explain` and the list of a user's destinations say, if several connections admit the user.

use super::*;
use evergate_ike::{
    identity::{IdPattern, Identity},
    policy::{
        Audience, ChildConfig, Connection, EapMethod, EapServer, LocalAuth, Policy, RemoteAuth,
        RemoteEap, User,
    },
    record::{Established, Phase},
    samples,
    signature::Constraint,
};
use evergate_model::{GatewayId, Secret, rights::Way, selector::TrafficSelector};
use evergate_state::{Command, Entry, FormatVersion, Outcome};

const NOW: UnixMillis = UnixMillis(0);
/// The rule `wiki` allows the first of these, and the connection `ruled` carries both.
const WIKI: &str = "10.1.0.1";
const DATABASE: &str = "10.1.1.1";
/// Only the connection `open` carries this.
const LAB: &str = "10.2.0.1";

/// A connection for passwords: `ruled` for 10.1.0.0/16, or another without rules for 10.0.0.0/14.
fn connection(name: &str) -> Connection {
    let access_rules = name == "ruled";
    let network = if access_rules {
        "10.1.0.0/16"
    } else {
        "10.0.0.0/14"
    };
    let mut connection = Connection {
        name: name.into(),
        access_rules,
        pools: vec!["people".into()],
        children: vec![ChildConfig {
            local_ts: vec![network.parse().unwrap()],
            ..samples::child_config()
        }],
        ..samples::connection()
    };
    connection.auth.remote = RemoteAuth::Eap(Box::new(RemoteEap {
        server: EapServer::Local {
            methods: vec![EapMethod::Mschapv2],
            trust: None,
        },
        id: IdPattern::Any,
        groups: Vec::new(),
    }));
    connection
}

fn with_eap(name: &str, change: impl FnOnce(&mut RemoteEap)) -> Connection {
    let mut connection = connection(name);
    if let RemoteAuth::Eap(eap) = &mut connection.auth.remote {
        change(eap);
    }
    connection
}

fn with_tls(name: &str) -> Connection {
    let methods = vec![EapMethod::Tls];
    let trust = None;
    with_eap(name, |eap| eap.server = EapServer::Local { methods, trust })
}

/// The connection `open`, for devices that ask for one of the gateway's addresses.
fn open_at_one_address() -> Connection {
    Connection {
        local_addrs: vec!["192.0.2.9/32".parse().unwrap()],
        ..connection("open")
    }
}

fn rule(name: &str, to: impl IntoIterator<Item = impl AsRef<str>>) -> AccessRule {
    let network = |text: &str| TrafficSelector::network(text.parse().unwrap());
    AccessRule {
        name: name.into(),
        audience: Audience {
            everybody: true,
            ..Audience::default()
        },
        to: to.into_iter().map(|to| network(to.as_ref())).collect(),
        ..AccessRule::default()
    }
}

fn apply(state: &mut State, commands: Vec<Command>) {
    let outcomes = state.apply(&Entry { at: NOW, commands });
    let is_refusal = |outcome: &Outcome| matches!(outcome, Outcome::Refused(_));
    assert!(!outcomes.iter().any(is_refusal), "{outcomes:?}");
}

/// A state with these connections and rules, and with Carol, who has a password.
fn state_with(connections: Vec<Connection>, rules: Vec<AccessRule>) -> State {
    let mut policy = Policy {
        connections: connections.into(),
        ..Policy::default()
    };
    policy.access.rules = rules.into();
    let carol = User {
        nt_hash: Some(Secret::new(vec![1; 16])),
        ..User::default()
    };
    policy.users.insert("carol".into(), carol);
    let set = Command::unguarded_policy(0, Arc::new(policy));
    let mut state = State::new();
    let raise = Command::RaiseFormatVersion(FormatVersion::SECOND);
    apply(&mut state, vec![raise, set]);
    state
}

fn state<const N: usize>(connections: [Connection; N]) -> State {
    state_with(connections.into(), vec![rule("wiki", ["10.1.0.0/24"])])
}

/// Gives a peer that calls itself Carol a tunnel on each of these connections.
fn connect(state: &mut State, connections: &[&str]) {
    let records = (1..).zip(connections).map(|(id, name)| {
        let established = Established {
            remote_id: Identity::Fqdn("carol".into()),
            ..samples::established(vec![])
        };
        Arc::new(Record {
            connection: (*name).into(),
            ..samples::record(id, Phase::Established(Box::new(established)))
        })
    });
    let member = "m1";
    let incarnation = 1;
    let commands = vec![
        Command::RegisterMember {
            member: member.into(),
            incarnation,
        },
        Command::AssignGateway {
            gateway: GatewayId(0),
            member: member.into(),
            incarnation,
            expected_epoch: 0,
        },
        Command::PutSas {
            epoch: 1,
            records: records.collect(),
        },
    ];
    apply(state, commands);
}

/// The answer and its remarks, or the error.
fn ask(state: &State, (user, source): (&str, &str), address: &str) -> String {
    let request = ExplainAccessRequest {
        user: user.into(),
        source: source.into(),
        address: address.into(),
        ..ExplainAccessRequest::default()
    };
    match explain(state, &request, NOW) {
        Ok(answer) => {
            let word = if answer.allowed { "allowed" } else { "denied" };
            format!("{word}: {}; {}", answer.reason, answer.remarks.join("; "))
        }
        Err(error) => error.to_string(),
    }
}

#[track_caller]
fn assert_says(answer: &str, start: &str, part: &str) {
    assert!(
        answer.starts_with(start) && answer.contains(part),
        "{answer}"
    );
}

const CAROL: (&str, &str) = ("carol", "");

fn destinations(state: &State) -> Vec<String> {
    allowed(state, Way::FromClient)
}

fn allowed(state: &State, way: Way) -> Vec<String> {
    let carol = state.principal_of_user("carol");
    let records = state.sas_after(None);
    let admissions = Admissions::of(state, &carol, records.map(|record| &**record), NOW);
    let all = crate::accounts::allowed(state, &admissions.current, way, NOW);
    all.iter().map(ToString::to_string).collect()
}

#[test]
fn the_first_connection_that_admits_a_user_decides() {
    let open_first = state([connection("open"), connection("ruled")]);
    assert_says(&ask(&open_first, CAROL, DATABASE), "allowed", "\"open\"");
    assert!(!ask(&open_first, CAROL, DATABASE).contains("\"ruled\""));
    assert_eq!(destinations(&open_first), ["10.0.0.0/14"]);

    let for_admins = with_eap("open", |eap| eap.groups = vec!["admins".into()]);
    for state in [
        state([connection("ruled"), connection("open")]),
        state([for_admins, connection("ruled")]),
    ] {
        assert_says(&ask(&state, CAROL, WIKI), "allowed", "the rule \"wiki\"");
        assert_says(&ask(&state, CAROL, DATABASE), "denied", "no rule of carol");
        assert_says(&ask(&state, CAROL, LAB), "denied", "outside local_ts");
        assert!(!ask(&state, CAROL, LAB).contains("\"open\""));
        assert_eq!(destinations(&state), ["10.1.0.0/24"]);
    }
}

#[test]
fn both_answers_are_given_if_the_device_decides_on_the_connection() {
    let state = state([open_at_one_address(), connection("ruled")]);
    let denial = "denied for carol on a device that gets the connection \"ruled\"";
    assert_says(&ask(&state, CAROL, DATABASE), "allowed", denial);
    assert!(!ask(&state, CAROL, WIKI).contains("denied"));
    assert_eq!(destinations(&state), ["10.0.0.0/14"]);
}

#[test]
fn a_certificate_that_the_user_may_not_have_gets_only_a_remark() {
    let state = state([with_tls("open"), connection("ruled")]);
    let remark = "allowed for carol on a device that gets the connection \"open\"";
    assert_says(&ask(&state, CAROL, LAB), "denied", remark);
    assert_eq!(destinations(&state), ["10.1.0.0/24"]);
    assert_says(&ask(&state, ("dave", ""), LAB), "allowed", "no user dave");
}

#[test]
fn a_certificate_for_rules_of_another_source_gets_a_remark() {
    let answer = ask(&state([with_tls("ruled")]), CAROL, WIKI);
    let remark = "allowed for carol of connection:ruled on a device";
    assert_says(&answer, "denied: no connection admits carol", remark);
}

#[test]
fn the_gateway_authenticates_itself_as_the_first_connection_says() {
    let for_admins = || with_eap("ruled", |eap| eap.groups = vec!["admins".into()]);
    let mut open = connection("open");
    let alike = state([for_admins(), open.clone()]);
    assert_says(&ask(&alike, CAROL, LAB), "allowed", "\"open\"");
    open.auth.local = LocalAuth::Pubkey {
        credentials: Vec::new().into(),
        constraint: Constraint::default(),
        acme: None,
    };
    let unlike = state([for_admins(), open.clone()]);
    assert_says(&ask(&unlike, CAROL, LAB), "denied", "no connection admits");
    // A client can ask for another identity of the gateway.
    open.local_id = Some(Identity::Fqdn("lab.example".into()));
    let named = state([for_admins(), open]);
    assert_says(&ask(&named, CAROL, LAB), "allowed", "\"open\"");
}

#[test]
fn open_tunnels_decide() {
    let both = || state([open_at_one_address(), connection("ruled")]);
    let mut state = both();
    connect(&mut state, &["ruled"]);
    let remark = "allowed for carol on a device that gets the connection \"open\"";
    assert_says(&ask(&state, CAROL, DATABASE), "denied", remark);
    assert_eq!(destinations(&state), ["10.1.0.0/24"]);

    let mut state = both();
    connect(&mut state, &["ruled", "open"]);
    let remark = "denied for carol in the tunnel from 192.0.2.2";
    assert_says(&ask(&state, CAROL, DATABASE), "allowed", remark);
}

#[test]
fn a_namesake_is_told_apart_and_shares_a_bar() {
    let mut partners = connection("partners");
    partners.auth.remote = samples::connection().auth.remote;
    let mut state = state([partners, connection("ruled")]);
    let remark = "allowed for carol of connection:partners on a device";
    assert_says(&ask(&state, CAROL, LAB), "denied", remark);
    connect(&mut state, &["partners"]);
    assert_eq!(destinations(&state), ["10.1.0.0/24"]);
    let partner = ("carol", "connection:partners");
    let remark = "allowed for carol of connection:partners in the tunnel";
    assert_says(&ask(&state, CAROL, LAB), "denied", remark);
    assert_says(&ask(&state, partner, LAB), "allowed", "\"partners\"");
    apply(&mut state, vec![Command::SuspendUser("carol".into())]);
    assert_says(&ask(&state, CAROL, WIKI), "denied", "suspended");
    assert_says(&ask(&state, partner, LAB), "denied", "in every source");
}

#[test]
fn nothing_is_allowed_for_whoever_cannot_log_in() {
    let mut partners = connection("partners");
    partners.auth.remote = samples::connection().auth.remote;
    partners.remote_id = IdPattern::EmailDomain("partner.example".into());
    let state = state([connection("ruled"), partners]);
    for (who, start, part) in [
        (("dave", ""), "denied", "no connection admits dave"),
        (("dave", "connection:partners"), "denied", "no connection"),
        (("d@partner.example", "connection:partners"), "allowed", ""),
        (("carol", "oidc:company"), "source", "does not sign in"),
        (("carol", "radius:corp"), "source", "no connection has"),
        (("carol", "connection:ruled"), "source", "no connection has"),
    ] {
        assert_says(&ask(&state, who, WIKI), start, part);
    }
}

#[test]
fn a_denial_of_inbound_udp_says_what_stays_open() {
    let request = ExplainAccessRequest {
        user: "carol".into(),
        address: WIKI.into(),
        protocol: "udp".into(),
        port: Some(161),
        inbound: true,
        ..ExplainAccessRequest::default()
    };
    let mut ntp = rule("ntp", ["10.1.0.0/24"]);
    (ntp.to[0].protocol, ntp.to[0].start_port, ntp.to[0].end_port) = (17, 123, 123);
    let state = state_with(vec![connection("ruled")], vec![ntp]);
    let answer = explain(&state, &request, NOW).unwrap();
    assert!(!answer.allowed && answer.remarks[0].starts_with("UDP from a port"));
}

#[test]
fn an_exception_is_named() {
    let mut wide = rule("wide", ["10.1.0.0/16"]);
    wide.except = vec!["10.1.1.0/24".parse().unwrap()];
    let state = state_with(vec![connection("ruled")], vec![wide]);
    assert_says(&ask(&state, CAROL, DATABASE), "denied", "\"wide\" excepts");
}

#[test]
fn destinations_are_listed_by_address_and_once() {
    let of = |rules| destinations(&state_with(vec![connection("ruled")], rules));
    let to = ["10.1.10.0/24", "10.1.9.7/32", "10.1.9.0/24", "10.1.10.0/24"];
    assert_eq!(of(vec![rule("some", to)]), ["10.1.9.0/24", "10.1.10.0/24"]);
    let many = (0..100).rev().map(|n| format!("10.1.{n}.1/32"));
    let listed = of(vec![rule("many", many)]);
    assert_eq!((listed.len(), listed[64].as_str()), (65, "10.1.64.1/32"));
}

#[test]
fn the_hosts_that_may_reach_a_device_are_listed_apart() {
    let mut support = rule("support", ["10.1.5.0/24"]);
    support.from = std::mem::take(&mut support.to);
    let state = state_with(vec![connection("ruled")], vec![support]);
    assert!(destinations(&state).is_empty());
    let listed = allowed(&state, Way::ToClient);
    assert_eq!(listed, ["10.1.5.0/24[icmp/8]", "10.1.5.0/24[tcp]"]);
}
