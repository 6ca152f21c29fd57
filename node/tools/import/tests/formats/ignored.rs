//! The keys that are called ignored. The drills in `field/moving_over.rs` give the same ones to the
//! original daemons.

use super::{Format, Host, NoteKind, Outcome};
use evergate_import::{IGNORED, IgnoredKeys, Place};

/// A source with this setting where the keys belong.
fn with(keys: &IgnoredKeys, setting: Option<(&str, &str)>) -> Outcome {
    let line = |place| match setting.filter(|_| keys.place == place) {
        Some((key, value)) if place == Place::Peer => format!("right{key}={value}\n"),
        Some((key, value)) => {
            let ends = "}".repeat(key.matches('.').count());
            format!("{}={value}\n{ends}", key.replace('.', " { "))
        }
        None => String::new(),
    };
    let [daemon, connection, peer] = [Place::Daemon, Place::Connection, Place::Peer].map(line);
    let host = Host::new(Some(keys.format));
    if keys.format != Format::Swanctl {
        return host.import(&format!(
            "config setup\n {daemon}\nconn a\n left=192.0.2.2\n authby=secret\n auto=add
 {connection}{peer}"
        ));
    }
    host.write("strongswan.conf", format!("charon {{ {daemon} }}"));
    host.import(&format!(
        "connections {{ a {{ local {{ auth = psk }} remote {{ auth = psk }} {connection} }} }}"
    ))
}

fn in_effect(done: &Outcome) -> Vec<&str> {
    let lines = done.import.policy.lines();
    lines.filter(|line| !line.starts_with('#')).collect()
}

#[test]
fn each_gets_its_note_and_changes_nothing_else() {
    for keys in IGNORED.iter() {
        let without = with(keys, None);
        assert_eq!(without.import.connections, 1);
        for setting in keys.examples() {
            let done = with(keys, Some(setting));
            done.notes(NoteKind::Ignored, keys.reason);
            assert_eq!(in_effect(&done), in_effect(&without), "{setting:?}");
            assert_eq!(done.import.notes.len(), without.import.notes.len() + 1);
        }
    }
}

#[test]
fn a_key_with_an_effect_is_a_change_even_if_it_is_switched_off() {
    for line in [
        "initial-contact=no",
        "nat-keepalive=no",
        "require-id-on-certificate=no",
        "sendca=none",
        "compress=yes",
        "mtu=1300",
        "retransmit-timeout=300s",
        "hostaddrfamily=ipv6",
        "leftsourceip=10.2.0.1",
        "leftnexthop=192.0.2.9",
        "keyingtries=3",
        "dpdaction=restart",
    ] {
        let conn = format!("conn a\n left=192.0.2.2\n authby=secret\n auto=add\n {line}");
        let done = Host::new(Some(Format::Libreswan)).import(&conn);
        done.notes(NoteKind::Changed, &line.replace('=', " = "));
        assert!(done.import.is_complete() && !done.import.is_faithful());
    }
}
