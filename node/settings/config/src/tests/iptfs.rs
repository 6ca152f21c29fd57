//! The settings of IP-TFS.

use super::refused;
use crate::parse;
use evergate_ike::policy::ChildMode;
use evergate_model::IptfsSettings;
use std::path::Path;

fn document(plane: &str, lines: &str) -> String {
    format!(
        "[dataplane]\nkind = '{plane}'\n[connections.a.children.net]\n{lines}\n[secrets.s]\nsecret = 'k'"
    )
}

#[test]
fn every_key_reaches_the_policy() {
    let lines = "mode = 'iptfs'\niptfs_bandwidth = '20Mbit'\niptfs_packet_size = 1200\n\
                 iptfs_fragmentation = false\niptfs_reorder_window = 3\niptfs_max_queue_size = 65536";
    let config = parse(&document("userspace", lines), Path::new(".")).unwrap();
    let expected = IptfsSettings {
        packet_size: 1200,
        fragmentation: false,
        reorder_window: 3,
        kbit_per_second: 20_000,
        max_queue_size: 65_536,
    };
    let child = &config.policy.connections[0].children[0];
    assert_eq!(child.mode, ChildMode::Iptfs(expected));
}

#[test]
fn what_cannot_be_kept_is_refused_where_it_stands() {
    for (plane, mode, line, expected) in [
        (
            "userspace",
            "tunnel",
            "iptfs_bandwidth = '1Mbit'",
            "expected mode = \"iptfs\"",
        ),
        (
            "userspace",
            "iptfs",
            "iptfs_bandwidth = '9999Gbit'",
            "not a possible rate",
        ),
        (
            "userspace",
            "iptfs",
            "iptfs_packet_size = 100",
            "expected 0, or 256 to 65535",
        ),
        (
            "xfrm",
            "iptfs",
            "iptfs_bandwidth = '1Mbit'",
            "of kind userspace",
        ),
        (
            "userspace",
            "iptfs",
            "iptfs_bandwidth = '1Mbit'\nper_cpu_sas = true",
            "no per_cpu_sas",
        ),
    ] {
        let told = refused(&document(plane, &format!("mode = '{mode}'\n{line}")));
        assert!(told.contains("5:") && told.contains(expected), "{told}");
    }
}
