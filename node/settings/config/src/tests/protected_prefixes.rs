//! The prefixes that a parsed policy protects.

use crate::parse;
use evergate_ike::{
    policy::Policy,
    protected_prefixes::{CoveredPeers, ProtectedPrefixes, cut_off, excepted},
};
use std::path::Path;

fn policy(text: &str) -> Policy {
    parse(text, Path::new(".")).unwrap().policy
}

fn shown(policy: &Policy) -> Vec<String> {
    ProtectedPrefixes::of(policy)
        .entries()
        .iter()
        .map(|(net, bypass)| format!("{}{net}", if *bypass { "!" } else { "" }))
        .collect()
}

#[test]
fn fixed_selectors_pools_and_known_peers_are_protected() {
    let p = policy(
        "[connections.a]\npools = ['p']\n[connections.a.children.x]\nlocal_ts = ['10.1.0.0/16']\n\
         [connections.b]\nremote_addrs = ['192.0.2.2', '198.51.100.0/24']\n[connections.b.children.x]\n\
         [connections.b.children.y]\nremote_ts = ['10.2.0.0/16[tcp/80]']\n\
         [pools.p]\naddrs = '10.9.0.4-10.9.0.7'\n[secrets.s]\nsecret = 'k'",
    );
    assert_eq!(shown(&p), ["10.2.0.0/16", "10.9.0.4/30", "192.0.2.2/32"]);
}

#[test]
fn a_pool_is_protected_with_its_fixed_addresses_though_no_connection_lists_it() {
    let p = policy("[pools.p]\naddrs = '10.9.0.4-10.9.0.7'\nfixed = { dave = '10.8.0.1' }");
    assert_eq!(shown(&p), ["10.8.0.1/32", "10.9.0.4/30"]);
}

#[test]
fn our_own_networks_are_exceptions_where_the_peer_has_everything() {
    let p = policy(
        "[connections.a.children.x]\nlocal_ts = ['10.1.0.0/16']\nremote_ts = ['0.0.0.0/0']\n[secrets.s]\nsecret = 'k'",
    );
    assert_eq!(shown(&p), ["0.0.0.0/0", "!10.1.0.0/16"]);
    let protected = ProtectedPrefixes::of(&p);
    assert!(protected.has("10.2.0.0/16".parse().unwrap()));
    assert!(!protected.has("10.1.2.0/24".parse().unwrap()));
    assert!(!protected.has("2001:db8::/64".parse().unwrap()));
}

#[test]
fn a_remote_network_within_the_own_link_is_named() {
    let said = |remote: &str| {
        let text = format!(
            "[connections.a.children.x]\nlocal_ts = ['10.1.0.0/16']\nremote_ts = ['{remote}']"
        );
        cut_off(&policy(&text), &["10.1.2.0/24".parse().unwrap()])
    };
    assert!(said("10.1.2.128/25")[0].contains("10.1.2.128/25 is a part of 10.1.2.0/24"));
    assert!(said("10.1.3.0/24").is_empty() && said("10.1.2.7/32").is_empty());
}

#[test]
fn exceptions_can_be_written_and_what_lacks_one_is_named() {
    let text = "[connections.a.children.x]\nlocal_ts = ['10.1.0.0/16']\nremote_ts = ['10.0.0.0/8', '10.5.0.0/16']\n[secrets.s]\nsecret = 'k'\n";
    let links = ["10.1.0.0/16", "10.5.0.0/16", "10.99.0.0/24", "192.0.2.0/24"];
    let links = links.map(|net| net.parse().unwrap());
    let said = cut_off(&policy(text), &links);
    assert!(
        said.len() == 1 && said[0].contains("10.99.0.0/24"),
        "{said:?}"
    );
    let pass = "[connections.a.children.lan]\nmode = 'pass'\nremote_ts = ['10.99.0.0/24']\n";
    let p = policy(&format!("{text}{pass}"));
    assert_eq!(
        shown(&p),
        ["10.0.0.0/8", "!10.1.0.0/16", "10.5.0.0/16", "!10.99.0.0/24"]
    );
    assert!(cut_off(&p, &links).is_empty());
    let dynamic = format!("{text}[connections.a.children.lan]\nmode = 'pass'\n");
    assert!(parse(&dynamic, Path::new(".")).is_err());
}

#[test]
fn members_in_protected_networks_are_named() {
    let text = "[connections.a.children.x]\nremote_ts = ['10.0.0.0/8']\n[connections.a.children.y]\nmode = 'pass'\nremote_ts = ['10.99.0.0/24']\n[secrets.s]\nsecret = 'k'";
    let members = ["10.77.0.1", "10.77.0.2", "10.99.0.3", "192.0.2.11"];
    let members = members.map(|m| m.parse().unwrap()).into();
    let said = excepted(&policy(text), &members);
    assert!(
        said.len() == 1
            && said[0]
                .starts_with("10.0.0.0/8 in a remote_ts contains members (10.77.0.1, 10.77.0.2)"),
        "{said:?}"
    );
}

#[test]
fn the_peers_inside_protected_networks_follow_each_change() {
    let site = |name: &str, address: &str, network: &str| {
        format!(
            "[connections.{name}]\nremote_addrs = ['{address}']\n\
             children.x = {{ local_ts = ['10.1.0.0/16'], remote_ts = ['{network}'] }}\n"
        )
    };
    let a = site("a", "10.3.0.1", "10.2.0.0/16");
    let b = site("b", "10.1.0.1", "10.3.0.0/16");
    let twin = site("twin", "10.3.0.1", "10.4.0.0/16");
    let all = site("all", "0.0.0.0/0", "0.0.0.0/0");
    let mut peers = CoveredPeers::default();
    for (sites, expected) in [
        (vec![&a], "[]"),
        (vec![&a, &b], "[10.3.0.1]"),
        (vec![&a, &b, &twin], "[10.3.0.1]"),
        (vec![&b, &twin], "[10.3.0.1]"),
        (vec![&b], "[]"),
        (vec![&b, &twin, &all], "[10.3.0.1, 192.0.0.8]"),
        (vec![&twin], "[]"),
    ] {
        peers.follow(&policy(&String::from_iter(sites.into_iter().cloned())));
        assert_eq!(format!("{:?}", peers.addresses()), expected);
    }
}

#[test]
fn a_selective_child_has_rules_in_place_of_prefixes() {
    let p = policy(
        "[connections.a]
        children.x = { local_ts = ['10.1.0.0/16'], remote_ts = ['0.0.0.0/0'], pass_other_traffic = true }
        children.y = { local_ts = ['10.3.0.0/16'], remote_ts = ['10.2.0.0/16'] }
        children.lan = { mode = 'pass', remote_ts = ['10.3.0.0/16'] }
        children.ssh = { mode = 'pass', remote_ts = ['10.2.0.0/24[tcp/22]'] }",
    );
    assert_eq!(shown(&p), ["!10.1.0.0/16", "10.2.0.0/16", "!10.3.0.0/16"]);
    let rules = p.connections[0].packet_rules().into_iter();
    let rules = rules.map(|rule| format!("{:?} {}", rule.action, rule.remote));
    assert_eq!(
        Vec::from_iter(rules),
        ["Protect 0.0.0.0/0", "Pass 10.2.0.0/24"]
    );
    let side = ProtectedPrefixes::of(&p).local_side();
    assert_eq!(side.destinations.len(), 2);
    assert_eq!(side.exceptions, ["10.1.0.0/16".parse().unwrap()].into());
}

#[test]
fn other_traffic_must_be_decided_only_where_there_is_any() {
    let said = |connection: &str, child: &str| {
        let text = format!(
            "[interfaces.i]\n[pools.p]\naddrs = '10.9.0.0/24'\n[connections.a]\n{connection}
            [connections.a.children.x]\nlocal_ts = ['10.1.0.1[tcp/443]']\n{child}"
        );
        match parse(&text, Path::new(".")) {
            Ok(config) => format!("{} ambiguous", config.ambiguities.len()),
            Err(problems) => problems[0].message.clone(),
        }
    };
    assert_eq!(said("", ""), "1 ambiguous");
    assert_eq!(said("", "pass_other_traffic = false"), "0 ambiguous");
    let pass = "mode = 'pass'\nremote_ts = ['10.2.0.1']";
    for (connection, child) in [("pools = ['p']", ""), ("", "interface = 'i'"), ("", pass)] {
        assert_eq!(said(connection, child), "0 ambiguous");
        let refusal = said(connection, &format!("{child}\npass_other_traffic = true"));
        assert!(refusal.contains("would do nothing"), "{refusal}");
    }
}

#[test]
fn a_link_within_an_exclusive_interface_is_cut_off() {
    let links = ["10.1.0.0/24", "169.254.1.0/30"].map(|net| net.parse().unwrap());
    let count = |more: &str| {
        let keys = "addresses = ['169.254.1.2/30']\nblackholes = ['10.0.0.0/8', '169.254.0.0/16']";
        cut_off(&policy(&format!("[interfaces.a]\n{keys}\n{more}")), &links).len()
    };
    assert_eq!([count(""), count("exclusive = false")], [1, 0]);
}
