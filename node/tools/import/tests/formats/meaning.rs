//! Sources whose literal translation would be valid, and mean something else.

use super::{Host, Outcome};
use evergate_import::{Format, NoteKind::Changed};

const CONN: &str = "conn a\n authby=secret\n auto=add\n";

fn host(format: Format, secrets: &str) -> Host {
    let host = Host::new(Some(format));
    host.write("etc/ipsec.secrets", secrets);
    host
}

#[test]
fn a_key_for_our_address_and_a_peer_fits_no_other_peer() {
    let host = host(Format::StrongSwan, "192.0.2.2 198.51.100.1 : PSK \"one\"\n");
    let outcome = host.import(&format!("{CONN} left=%defaultroute\n right=%any\n"));
    assert!(outcome.key("192.0.2.2", "198.51.100.1").is_some());
    assert!(outcome.key("192.0.2.2", "198.51.100.2").is_none());
}

#[test]
fn libreswans_first_key_stays_the_one_in_use() {
    let line = |key| format!("192.0.2.2 198.51.100.1 : PSK \"{key}\"\n");
    let host = host(Format::Libreswan, &(line("first") + &line("second")));
    let outcome = host.import(&format!("{CONN} left=192.0.2.2\n right=198.51.100.1\n"));
    assert_eq!(outcome.key("192.0.2.2", "198.51.100.1").unwrap(), b"first");
}

#[test]
fn our_address_decides_the_side_and_a_missing_key_is_noted() {
    let host = host(Format::StrongSwan, "");
    let outcome = host.import(&format!("{CONN} left=%defaultroute\n right=192.0.2.2\n"));
    outcome.has(&["local_addrs = [\"192.0.2.2\"]"]);
    outcome.notes(Changed, "no secret");
}

#[test]
fn narrow_children_precede_those_that_contain_them() {
    let ends = " left=192.0.2.2\n right=198.51.100.1\n rightsubnet=172.16.0.0/24\n";
    let subnets = " leftsubnet=10.0.0.0/8\n leftsubnets={192.168.0.0/24 10.1.0.0/24}\n";
    let outcome = host(Format::Libreswan, "").import(&format!("{CONN}{ends}{subnets}"));
    let children = outcome.connection("a").children.iter();
    let order: Vec<String> = children.map(|c| c.local_ts[0].to_string()).collect();
    assert_eq!(order, ["10.1.0.0/24", "10.0.0.0/8", "192.168.0.0/24"]);
}

#[test]
fn a_secret_on_the_line_of_its_owner_is_not_shown() {
    for owner in ["10.0.0.1", "@gw"] {
        let text = format!("secrets {{\n ike-b {{\n id = {owner} secret = hunter2\n }}\n}}\n");
        let import = Host::new(Some(Format::Swanctl)).import(&text).import;
        assert!(import.policy.contains("no secret") && !import.policy.contains("hunter2"));
    }
}

#[test]
fn a_pattern_of_ppks_and_a_bypass_need_nothing_else() {
    let text = "connections {
        rw { ppk_id = *@example.org
            local { auth = psk }
            remote { auth = psk }
            children { net { local_ts = '10.1.0.0/16', 10.2.0.0/16 } } }
        lan { children { lan { local_ts = 10.3.0.0/16
            remote_ts = 10.3.0.0/16
            mode = pass
            start_action = trap } } }
    }
    secrets { ike-1 { id = a.example.org
        secret = hunter2 } }";
    let outcome = Host::new(Some(Format::Swanctl)).import(text);
    assert_eq!(outcome.connection("rw").children[0].local_ts.len(), 2);
    outcome.notes(Changed, "any of the keys");
    assert!(!outcome.import.policy.contains("no secret matches"));
}

#[test]
fn uniqueids_no_has_a_meaning_for_each_dialect() {
    for (format, unique) in [(Format::Libreswan, "never"), (Format::StrongSwan, "no")] {
        let source = format!("config setup\n uniqueids=no\n{CONN} left=192.0.2.2\n right=%any\n");
        host(format, "")
            .import(&source)
            .has(&[&format!("unique = \"{unique}\"")]);
    }
}

fn conn(format: Format, lines: &str) -> Outcome {
    host(format, "").import(&format!(
        "{CONN} left=192.0.2.2\n right=198.51.100.1\n {lines}\n"
    ))
}

fn child(line: &str) -> Outcome {
    Host::new(Some(Format::Swanctl)).import(&format!(
        "connections {{ a {{ remote_addrs = 198.51.100.1
            local {{ auth = psk }} remote {{ auth = psk }}
            children {{ c {{ remote_ts = 10.1.0.0/16\n {line} }} }} }} }}"
    ))
}

#[test]
fn a_conn_overrides_a_default_that_has_another_name() {
    let lines = "lifetime=2h\n margintime=20m\nconn %default\n keylife=1h\n rekeymargin=3m";
    conn(Format::StrongSwan, lines).has(&[r#"life_time = "2h""#, r#"rekey_time = "100m""#]);
    let lines = "salifetime=2h\nconn %default\n keylife=1h";
    conn(Format::Libreswan, lines).has(&[r#"life_time = "2h""#]);
}

#[test]
fn strongswan_sends_its_certificate_only_on_request() {
    child("").has(&[r#"send_cert = "ifasked""#]);
    conn(Format::StrongSwan, "").has(&[r#"send_cert = "ifasked""#]);
}

#[test]
fn a_limit_of_volume_implies_a_rekey() {
    child("life_bytes = 1100000000").has(&["rekey_bytes = 1000000000"]);
    child("life_packets = 1100000").has(&["rekey_packets = 1000000"]);
}

#[test]
fn route_is_a_trap_that_outlives_its_sa() {
    let outcome = child("start_action = route");
    let child = &outcome.connection("a").children[0];
    assert_eq!(child.close_action, child.start_action);
}

#[test]
fn a_replay_window_of_minus_one_is_that_of_the_daemon() {
    let host = host(Format::StrongSwan, "");
    host.write("etc/strongswan.conf", "charon { replay_window = 256 }");
    let outcome = host.import(&format!("{CONN} replay_window=-1\n"));
    outcome.has(&["replay_window = 256"]);
}

#[test]
fn libreswans_reorder_window_is_kept() {
    conn(Format::Libreswan, "iptfs=yes").has(&["iptfs_reorder_window = 3"]);
}

#[test]
fn none_is_not_an_identity() {
    conn(Format::Libreswan, "rightid=%none").has(&[r#"id = "198.51.100.1""#]);
}

#[test]
fn no_has_other_spellings() {
    let outcome = conn(
        Format::Libreswan,
        "esp=aes_gcm256\n pfs=no\n esn=No\n ikev2=false",
    );
    outcome.has(&[r#"esp_proposals = ["aes256gcm16-noesn"]"#]);
    outcome.notes(Changed, "IKEv2 is used instead");
}

#[test]
fn the_mark_of_a_bypass_is_noted() {
    conn(Format::StrongSwan, "type=passthrough\n mark=5").notes(Changed, "any mark");
}
