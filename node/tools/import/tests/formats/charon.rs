//! strongswan.conf.

use super::{Format, Host, NoteKind::Changed, Outcome};
use std::time::Duration;

const PEOPLE: &str = "connections { a { pools = p\n local { auth = psk } remote { auth = psk }
        children { c { local_ts = 0.0.0.0/0 } } } }
    pools { p { addrs = 10.9.0.0/24\n dns = 10.0.0.1 } }
    secrets { ike { secret = \"a key of some length\" } }";

fn with(settings: &str) -> Outcome {
    let host = Host::new(Some(Format::Swanctl));
    let main = "charon { load_modular = yes\n plugins { include strongswan.d/charon/*.conf\n } }
        include strongswan.d/*.conf";
    host.write("strongswan.conf", main);
    host.write("strongswan.d/charon/attr.conf", "attr { load = yes }");
    host.write("strongswan.d/charon/lan.conf", "bypass-lan { load = no }");
    host.write(
        "strongswan.d/others.conf",
        "pki { x = 1 } swanctl { x = 1 }",
    );
    host.write(
        "strongswan.d/own.conf",
        format!("charon {{ {settings}\n }}"),
    );
    host.import(PEOPLE)
}

#[test]
fn attributes_for_all_peers_are_added_to_each_pool() {
    let done = with(
        "dns2 = 10.0.0.3\n dns1 = 10.0.0.2\n nbns1 = 10.0.0.4\n plugins { farp { load = yes }
         attr { dns = 10.0.0.2, 10.0.0.5\n subnet = 10.1.0.0/16\n 25 = corp.test
                28672 = hello } }",
    );
    done.has(&[
        r#"dns = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.5"]"#,
        r#"nbns = ["10.0.0.4"]"#,
        r#"subnet = ["10.1.0.0/16"]"#,
        r#"domains = ["corp.test"]"#,
        r#"attributes.28672 = ["hello"]"#,
        "proxy_arp = true",
    ]);
    assert_eq!(done.import.notes, []);
    let unloaded = with("dns1 = 10.0.0.2\n plugins { attr { load = no } }");
    assert_eq!(unloaded.policy.pools[0].dns.len(), 1);
}

#[test]
fn settings_for_all_connections_are_kept() {
    let done = with(
        "retransmit_timeout = 0.5\n fragment_size = 1000\n follow_redirects = no
         replay_window = 256\n make_before_break = yes\n port = 500\n cisco_unity = no",
    );
    let a = done.connection("a");
    assert!(!a.follow_redirects);
    assert_eq!(done.policy.retransmit.timeout, Duration::from_millis(500));
    done.has(&["tries = 5", "fragment_size = 1000", "replay_window = 256"]);
    assert_eq!(done.import.notes, []);
}

#[test]
fn all_else_is_a_change() {
    for (settings, words) in [
        ("port = 5000", "ike_port"),
        ("make_before_break = no", "overlaps"),
        ("install_routes = no", "routed into the tunnel"),
        ("multiple_authentication = no", "not translated"),
        ("from_the_future = hunter2", "from_the_future"),
        ("plugins { attr { split-include = 10.1.0.0/16 } }", "IKEv1"),
        ("plugins { bypass-lan { load = yes } }", "pass"),
        ("plugins { ext-auth { script = /bin/check } }", "admitted"),
        ("plugins { eap-radius { secret = hunter2 } }", "eap-radius"),
    ] {
        let done = with(settings);
        done.notes(Changed, words);
        assert!(done.import.is_complete() && !done.import.policy.contains("hunter2"));
    }
}

#[test]
fn it_may_be_named_and_then_tells_the_dialect() {
    let mut host = Host::new(None);
    let settings = "charon { dns1 = 10.0.0.2 } charon-systemd { dns1 = 10.0.0.9 }";
    host.options.strongswan_conf = Some(host.write("elsewhere.conf", settings));
    let conn = "conn a\n authby=secret\n auto=add\n";
    let done = host.import(&format!("{conn} rightsourceip=10.9.0.0/24"));
    done.has(&[r#"dns = ["10.0.0.2"]"#]);
    host.import(conn).notes(Changed, "address of a pool");
}

#[test]
fn the_plugin_dhcp_becomes_a_pool() {
    let host = Host::new(Some(Format::StrongSwan));
    let plugins = "dhcp { server = 10.1.0.2\n force_server_address = yes } farp { load = yes }";
    let conf = format!("charon {{ load_modular = yes\n plugins {{ {plugins} }} }}");
    host.write("etc/strongswan.conf", conf);
    let done = host.import("conn a\n authby=psk\n rightsourceip=%dhcp\n auto=add");
    done.has(&[r#"dhcp.servers = ["10.1.0.2"]"#, "proxy_arp = true"]);
    done.notes(Changed, "reservations");
    assert_eq!(done.connection("a").pools, ["dhcp"]);
}
