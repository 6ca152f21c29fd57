//! The settings of NAT in tunnels.

use super::{good, refused};
use evergate_ike::protected_prefixes::ProtectedPrefixes;

const SIDES: &str = "local_ts = ['172.31.0.0/16', 'fd31::/48']\nremote_ts = ['10.1.0.0/24']";

fn document(sides: &str, lines: &str) -> String {
    format!("[secrets.s]\nsecret = 'k'\n[connections.a.children.net]\n{sides}\n{lines}")
}

#[test]
fn a_real_network_is_no_part_of_a_full_tunnel() {
    let sides = "local_ts = ['172.31.0.0/16']\nremote_ts = ['0.0.0.0/0']";
    let lines = "snat.'10.2.0.7' = '172.31.0.1'\nnetmap.'10.3.0.0/24' = '172.31.3.0/24'";
    let protected = ProtectedPrefixes::of(&good(&document(sides, lines)).policy);
    let has = |net: &str| protected.has(net.parse().unwrap());
    assert!(!has("10.2.0.7/32") && !has("10.3.0.0/24") && has("10.2.0.8/32"));
}

#[test]
fn a_translation_that_cannot_work_is_refused() {
    let snat = "snat.'10.2.0.0/24' = '172.31.0.1'";
    let with = |more: &str| format!("{snat}\n{more}");
    for (lines, part) in [
        ("snat.lan = '172.31.0.1'", "is not a network"),
        ("snat.'10.2.0.1/24' = '172.31.0.1'", "expected 10.2.0.0/24"),
        ("snat.'10.2.0.0/24' = 'fd31::1'", "different families"),
        ("snat.'10.2.0.0/24' = '172.30.0.1'", "not within local_ts"),
        ("snat.'fd02::/64' = 'fd31::1'", "no network of the family"),
        ("netmap.'10.2.0.0/24' = '172.31.0.0/25'", "differ in size"),
        ("netmap.'172.31.0.0/24' = '172.31.0.0/24'", "to itself"),
        (
            "netmap.'10.1.0.0/24' = '172.31.0.0/24'",
            "expected an alias",
        ),
        (
            with("netmap.'10.2.0.0/24' = '172.31.1.0/24'").as_str(),
            "twice",
        ),
        (
            with("netmap.'10.3.0.0/24' = '172.31.0.0/24'").as_str(),
            "overlaps",
        ),
        (with("mode = 'transport'").as_str(), "need a tunnel"),
        (with("mark_out = '0x100/0x100'").as_str(), "not by mark"),
    ] {
        let said = refused(&document(SIDES, lines));
        assert!(said.contains(part), "{said}");
    }
    let sides = "local_ts = ['172.31.0.1']\nremote_ts = ['10.1.0.0/24', 'dynamic']";
    assert!(refused(&document(sides, snat)).contains("in advance"));
}
