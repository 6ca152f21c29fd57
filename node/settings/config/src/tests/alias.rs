//! Aliases for the networks of a peer.

use super::{good, refused, round_trip::assert_round_trip};
use evergate_ike::protected_prefixes::{ProtectedPrefixes, cut_off};

const ACME: &str = "alias.'10.0.0.0/24' = '100.64.1.0/24'";

fn document(remote: &str, lines: &str) -> String {
    format!(
        "[secrets.s]\nsecret = 'k'\n[interfaces.acme]\n[connections.a.children.net]\n\
         local_ts = ['172.31.0.0/24']\nremote_ts = [{remote}]\n{lines}"
    )
}

#[test]
fn the_alias_is_protected_in_place_of_the_real_network() {
    let policy = good(&document("'10.0.0.0/24', '10.7.0.0/24'", ACME)).policy;
    let protected = ProtectedPrefixes::of(&policy);
    let has = |net: &str| protected.has(net.parse().unwrap());
    assert!(has("100.64.1.0/24") && has("10.7.0.0/24") && !has("10.0.0.0/24"));
    assert_round_trip(&policy);
}

#[test]
fn a_peer_may_have_our_network_or_an_interface() {
    for (remote, more) in [
        ("'10.0.0.0/24'", "netmap.'10.0.0.0/24' = '172.31.0.0/24'"),
        ("'0.0.0.0/0'", "interface = 'acme'"),
        ("'10.0.0.5[tcp/22]'", ""),
    ] {
        assert_round_trip(&good(&document(remote, &format!("{ACME}\n{more}"))).policy);
    }
}

#[test]
fn an_alias_that_cannot_work_is_refused() {
    let transport = format!("{ACME}\nmode = 'transport'");
    let passing = format!("{ACME}\npass_other_traffic = true");
    let kernel = format!("{ACME}\n[dataplane]\nkind = 'xfrm'");
    for (remote, lines, part) in [
        (
            "'10.0.0.0/24'",
            "alias.lan = '100.64.1.0/24'",
            "is not a network",
        ),
        (
            "'10.0.0.0/24'",
            "alias.'10.0.0.0/24' = '100.64.1.0/25'",
            "same length",
        ),
        (
            "'10.0.0.0/24'",
            "alias.'10.0.0.0/24' = '172.31.0.0/24'",
            "in local_ts",
        ),
        ("'10.0.0.0/24'", &transport, "needs a tunnel"),
        ("'10.0.0.0/24'", &passing, "only in its tunnel"),
        ("'10.0.0.0/24'", &kernel, "kind userspace"),
        ("'10.0.0.0/16'", ACME, "only a part of 10.0.0.0/16"),
        ("'0.0.0.0/0'", ACME, "only a part of"),
        ("'10.7.0.0/24'", ACME, "is not in remote_ts"),
        (
            "'100.64.1.0/24'",
            ACME,
            "the peer's real network in remote_ts",
        ),
        ("'10.0.0.0/24', 'dynamic'", ACME, "in advance"),
    ] {
        let said = refused(&document(remote, lines));
        assert!(said.contains(part), "{said}");
    }
}

#[test]
fn a_link_that_an_alias_takes_is_named() {
    let policy = good(&document("'10.0.0.0/24'", ACME)).policy;
    for (link, count) in [
        ("100.64.1.0/24", 1),
        ("100.64.0.0/16", 1),
        ("100.64.1.0/25", 1),
        ("10.0.0.0/24", 0),
    ] {
        assert_eq!(
            cut_off(&policy, &[link.parse().unwrap()]).len(),
            count,
            "{link}"
        );
    }
}
