//! swanctl.conf.

use super::{Host, Outcome, minutes};
use evergate_ike::policy::StartAction::{self, Start, Trap};
use evergate_import::Format;
use evergate_import::NoteKind::{Changed, LeftOut};

pub(super) const SITE: &str = r#"
keys { local { auth = psk
               id = gw.example }
       remote { auth = psk } }
short { rekey_time = 600   # Zürich
        life_time = 12m
        rekey_bytes = 2M }
connections {
  branch : keys {
    remote_addrs = 198.51.100.7
    encap = Enabled
    mobike = no
    remote { id = "branch.example" }
    children { net : short {
        local_ts = 10.2.0.0/16,  10.3.0.0/16[tcp/443]
        life_time =
        start_action = start } }
  }
}
"#;

/// A connection with a pre-shared key, and more lines for it, its `remote` and its child.
fn with(connection: &str, remote: &str, child: &str) -> Outcome {
    Host::new(None).import(&format!(
        "connections {{ a {{ remote_addrs = 198.51.100.7\n mobike = no\n {connection}
         local {{ auth = psk }}
         remote {{ auth = psk\n {remote}\n }} children {{ c {{ {child}\n }} }} }} }}
         secrets {{ ike {{ secret = \"a key of some length\" }} }}"
    ))
}

#[test]
fn templates_are_inherited_overridden_and_cleared() {
    let key = "secrets { ike { secret = \"a key of some length\" } }";
    let done = Host::new(None).import(&format!("{SITE}{key}"));
    assert_eq!(done.import.notes, []);
    let branch = done.connection("branch");
    assert!(branch.encap);
    assert_eq!(branch.remote_id.to_string(), "branch.example");
    let net = &branch.children[0];
    assert_eq!((net.rekey_time, net.life_time), (minutes(10), minutes(11)));
    assert_eq!((net.bytes.rekey, net.local_ts.len()), (2 << 20, 2));
}

#[test]
fn defaults_that_differ_from_ours_are_spelt_out() {
    let actions = |child| {
        let done = with("", "", child);
        let (a, c) = (done.connection("a"), &done.connection("a").children[0]);
        (a.keyingtries, c.start_action, c.close_action, c.dpd_action)
    };
    let none = StartAction::None;
    assert_eq!(actions("start_action = start"), (1, Start, none, none));
    assert_eq!(actions("start_action = trap"), (0, Trap, Trap, Trap));
    assert_eq!(actions("start_action = trap|start"), (0, Start, Trap, Trap));
    assert_eq!(actions("dpd_action = restart"), (0, none, none, Start));
    // Without `auth` the source wants a signature, where we would take a key.
    let done = Host::new(None).import("connections { a { local { auth = psk } remote { } } }");
    done.notes(LeftOut, "trusts no certificate");
}

#[test]
fn includes_extend_the_section_they_are_in() {
    let host = Host::new(None);
    host.write(
        "etc/conf.d/1.conf",
        "branch { dpd_delay = 1m\n mobike = no }",
    );
    host.write("etc/conf.d/2.conf", "branch { dpd_delay = 2m }");
    host.write("etc/conf.d/.3.conf", "an editor's copy");
    host.write(
        "srv/more.conf",
        "connections { twin : connections.branch { } }",
    );
    let more = "connections { include conf.d/*.conf\n }\ninclude /srv/more.conf\ninclude gone";
    let done = host.import(&format!("{SITE}{more}"));
    let twin = done.connection("twin");
    assert_eq!((twin.dpd_delay, twin.mobike), (minutes(2), false));
    assert_eq!(twin.children[0].rekey_time, minutes(10));
    done.notes(Changed, "include gone");
}

#[test]
fn malformed_files_are_refused_with_the_place() {
    let doubling = (0..30).map(|n| format!("t{n} {{ a : t{0} {{}} b : t{0} {{}} }}", n + 1));
    let doubling = format!("pools : t0 {{}} t30 {{}} {}", String::from_iter(doubling));
    for (text, expected) in [
        ("a {\n b {\n }", ":1: this section is not closed"),
        ("a { }\n}", ":2: this } closes no section"),
        ("\na = \"b\n\n", ":2: unclosed quote"),
        ("a b", ":1: expected = or {"),
        ("pools {\n a : b { } }", ":2: there is no section \"b\""),
        ("include main.conf", "nested more than 10 deep"),
        ("pools { a : pools { } }", "references have no end"),
        ("pools : pools.a { }", "references have no end"),
        (&doubling, "references have no end"),
        (&"a {".repeat(10_000), "nested too deeply"),
    ] {
        let error = Host::new(None).error(text);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_restriction_that_we_lack_leaves_its_table_out() {
    assert_eq!(with("", "", "").children(), 1);
    for (connection, remote, child) in [
        ("version = 1\n remote_addrs = %any", "", ""),
        ("if_id_out = 7", "", ""),
        ("proposals = 3des-md5-modp1024", "", ""),
        ("pools = radius", "", ""),
        ("from_the_future = no", "", ""),
        ("mobike = perhaps", "", ""),
        ("remote-2 { auth = eap-md5 }", "", ""),
        ("", "auth = rsa-4096", ""),
        ("", "groups = staff", ""),
        ("", "id = vpn*.example", ""),
        ("", "", "ah_proposals = sha256"),
        ("", "", "esp_proposals = aes128-sha256-ecp256bp"),
        ("", "", "esp_proposals = aes128gcm16-x25519-ke1_bike3"),
        ("", "", "mode = beet"),
        ("", "", "mark_in = %unique"),
        ("", "", "policies = no"),
        ("", "", "updown = filter.sh strict"),
        ("", "", "updown = /bin/filter | logger"),
        ("", "", "remote_ts = 10.0.0.0/33"),
    ] {
        let done = with(connection, remote, child);
        let policy = &done.import.policy;
        assert!(done.policy.connections.is_empty(), "{policy}");
        assert!(!done.import.is_complete() && policy.contains("# [connections.a]"));
    }
}

#[test]
fn idle_times_arguments_meshes_and_odd_keys_are_kept() {
    let done = Host::new(None).import(
        "connections { a { local { auth = psk }\n remote { auth = psk }\n children { c {
         mode = transport\n remote_ts = 198.51.100.0/24\n start_action = trap\n inactivity = 5m
         updown = /bin/filter strict\n } } } }\n secrets { ike { secret = \"'quoted' \" } }",
    );
    let connection = done.connection("a");
    let child = &connection.children[0];
    assert!(connection.is_mesh(child));
    assert_eq!(child.inactivity, minutes(5));
    assert_eq!(child.updown.as_deref(), Some("/bin/filter strict"));
    assert_eq!(done.key("a.test", "b.test"), Some(&b"'quoted' "[..]));
}

#[test]
fn a_child_is_left_out_without_its_siblings() {
    let done = with("children { bad { local_ts = nowhere } }", "", "");
    done.notes(LeftOut, "connections.a.children.bad: ");
    assert_eq!(done.connection("a").children[0].name, "c");
}

#[test]
fn what_is_weaker_or_wider_is_said() {
    for (connection, child, words) in [
        ("remote_addrs = b.example", "", "from any address"),
        ("local_addrs = a.example", "", "any local address"),
        ("", "esp_proposals = aes128gcm16-ecp384", "accept another"),
        ("mobike = yes", "", "move only within remote_addrs"),
        ("version = 0", "", "no longer use IKEv1"),
        ("dscp = 101110", "", "without a DSCP"),
        ("", "ipcomp = yes", "not compressed"),
        ("", "tfc_padding = mtu", "not padded"),
        ("", "replay_window = 32", "64 to 4096"),
        ("", "updown = /usr/lib/ipsec/_updown iptables", "firewall"),
    ] {
        let done = with(connection, "", child);
        done.notes(Changed, words);
        assert_eq!(done.children(), 1);
    }
    assert_eq!(with("", "", "ipcomp = no").import.notes, []);
}

#[test]
fn proposals_lose_only_alternatives() {
    let ike =
        "proposals = aes256-3des-sha256-modp1024-ecp256, camellia128-sha256-x25519, aes-sha-x448";
    let done = with(ike, "", "esp_proposals = aes128gcm-prfsha256-x25519-none");
    done.has(&[
        r#"proposals = ["aes256-sha256-ecp256", "aes128-sha-x448"]"#,
        r#"esp_proposals = ["aes128gcm16-x25519"]"#,
    ]);
    done.notes(
        Changed,
        "removed: 3des, modp1024, camellia128-sha256-x25519",
    );
    assert_eq!(done.import.notes.len(), 1);
}

#[test]
fn the_default_proposals_accept_what_those_of_the_source_do() {
    let done = with("", "", "");
    let ike = done
        .connection("a")
        .proposals
        .iter()
        .map(ToString::to_string);
    let ike: Vec<String> = ike.collect();
    assert!(ike[0].contains("mlkem768"));
    let has = |words: [&str; 3]| {
        ike.iter()
            .any(|p| words.iter().all(|word| p.contains(word)))
    };
    assert!(has(["aes256-", "-sha1", "modp2048"]) && has(["aes192gcm16", "prfsha512", "ecp521"]));
}

#[test]
fn the_closest_match_comes_first() {
    let done = Host::new(None).import(
        "t { local { auth = psk } remote { auth = psk } }
         connections { anyone : t { }
           network : t { remote_addrs = 10.0.0.4-10.0.0.11 }
           staff : t { remote { id = *@example.org } }
           boss : t { remote { id = boss@example.org } } }",
    );
    let names = Vec::from_iter(done.policy.connections.iter().map(|c| c.name.as_str()));
    assert_eq!(names, ["boss", "staff", "network", "anyone"]);
    done.has(&[r#"remote_addrs = ["10.0.0.4/30", "10.0.0.8/30"]"#]);
}

#[test]
fn rounds_are_sorted_by_number() {
    let done = with(
        "remote-b { auth = psk\n round = 2\n id = b }",
        "round = 1\n id = a",
        "",
    );
    let a = done.connection("a");
    assert_eq!(a.remote_id.to_string(), "a");
    assert_eq!(a.auth.more_remote[0].id.to_string(), "b");
}

#[test]
fn identities_keep_their_type_and_bytes() {
    for (theirs, ours) in [
        ("/C=CH/O=A, B/CN=*", "C=CH, O=A\\, B, CN=*"),
        ("userfqdn:a@b.example", "a@b.example"),
        ("\"keyid:#00ff\"", "keyid:0x00ff"),
        ("keyid:0x", "keyid:0x3078"),
        ("\"ipv4:#0a000001\"", "10.0.0.1"),
        ("@10.0.0.1", "fqdn:10.0.0.1"),
    ] {
        let done = with("", &format!("id = {theirs}"), "");
        assert_eq!(done.connection("a").remote_id, ours.parse().unwrap());
    }
}

#[test]
fn a_key_serves_its_owners_and_nobody_else() {
    let secrets = "secrets {
        ike-pair { id-1 = gw.example\n id-2 = branch.example\n secret = 0x0102 }
        ike-users { id-a = alice\n id-b = bob\n secret = 0sAwQ= }
        ike-carol { id-a = carol\n id-b = %any\n secret = two words } }";
    let done = Host::new(None).import(&format!("{SITE}{secrets}"));
    let key = |peer| done.key("gw.example", peer);
    assert_eq!(key("branch.example").unwrap(), [1, 2]);
    assert_eq!([key("alice").unwrap(), key("bob").unwrap()], [[3, 4]; 2]);
    assert_eq!(key("carol").unwrap(), b"two words");
    assert_eq!(key("mallory"), None);
    let twice = Host::new(None).import("secrets { ike1 { secret = a } ike2 { secret = b } }");
    twice.notes(Changed, "only the last");
    assert_eq!(twice.key("a", "b").unwrap(), b"b");
}

#[test]
fn a_pool_begins_where_it_did_and_keeps_its_attributes() {
    let done = Host::new(None).import(
        "pools { a { addrs = 10.9.0.100/24\n nbns = 10.0.0.1\n subnet = 10.1.0.0/16
         netmask = 255.255.255.0\n 25 = corp.test\n dhcp = 10.0.0.2, fd00::2\n 28672 = hello
         split_include = 10.2.0.0/16 } }",
    );
    let pool = &done.policy.pools[0];
    assert_eq!(pool.first.to_string(), "10.9.0.100");
    assert_eq!((pool.nbns.len(), pool.subnets.len()), (1, 1));
    assert_eq!(
        (pool.prefix_len, &pool.domains[0][..]),
        (Some(24), "corp.test")
    );
    assert!(
        pool.attributes
            .iter()
            .map(|(kind, _)| kind.0)
            .eq([6, 12, 28672])
    );
    done.notes(Changed, "split_include");
}

#[test]
fn a_bypass_is_kept_only_where_it_is_no_wider_than_meant() {
    for (local, remote, action, kept) in [
        ("0.0.0.0/0", "10.1.0.0/24", "trap", 1),
        ("10.1.0.0/24", "10.1.0.0/24", "trap", 1),
        ("10.1.0.0/24", "10.1.0.0/24", "none", 0),
        ("10.1.0.5", "0.0.0.0/0", "trap", 1),
        ("dynamic", "0.0.0.0/0", "trap", 0),
        ("0.0.0.0/0", "0.0.0.0/0[tcp/22]", "trap", 1),
    ] {
        let done = Host::new(None).import(&format!(
            "connections {{ a {{ children {{ c {{ mode = pass\n local_ts = {local}
             remote_ts = {remote}\n start_action = {action} }} }} }} }}"
        ));
        assert_eq!(done.children(), kept, "{}", done.import.policy);
        for child in done.policy.connections.iter().flat_map(|c| &c.children) {
            let sources = Vec::from_iter((local != "0.0.0.0/0").then(|| local.parse().unwrap()));
            assert_eq!(child.pass_from, sources);
            assert_eq!(child.local_ts, [remote.parse().unwrap()]);
        }
        let us = [192, 0, 2, 2].into();
        let peer = [192, 0, 2, 1].into();
        assert!(!done.policy.connections.iter().any(|c| c.covers(us, peer)));
    }
}

#[test]
fn other_traffic_passes_as_in_the_source_unless_it_is_for_a_pool() {
    for (pools, remote, passes) in [
        ("", "10.1.0.0/24", true),
        ("", "dynamic[tcp/5432]", true),
        ("pools = p", "dynamic[tcp/5432]", false),
    ] {
        let done = Host::new(None).import(&format!(
            "connections {{ a {{ {pools}\n local {{ auth = psk }} remote {{ auth = psk }}
             children {{ c {{ remote_ts = {remote} }} }} }} }}
             pools {{ p {{ addrs = 10.9.0.0/24 }} }}
             secrets {{ ike {{ secret = \"a key that is long enough\" }} }}"
        ));
        let child = &done.policy.connections[0].children[0];
        assert_eq!(child.pass_other_traffic, passes, "{}", done.import.policy);
    }
}

#[test]
fn per_cpu_sas_are_kept_without_ports_of_their_own() {
    for (value, is_on) in [("no", false), ("yes", true), ("encap", true)] {
        let done = Host::new(None).import(&format!(
            "connections {{ a {{ local {{ auth = psk }} remote {{ auth = psk }}
             children {{ c {{ per_cpu_sas = {value} }} }} }} }}
             secrets {{ ike {{ secret = \"a key that is long enough\" }} }}"
        ));
        assert_eq!(done.policy.connections[0].children[0].per_cpu_sas, is_on);
        let is_noted = done.import.policy.contains("from one UDP port");
        assert_eq!(is_noted, value == "encap", "{}", done.import.policy);
    }
}

#[test]
fn no_source_is_lost_in_silence_and_no_line_of_a_key_is_quoted() {
    let host = Host::new(Some(Format::Swanctl));
    for (text, problem) in [
        ("Connections {\n}\n", "expected \"connections\""),
        ("connections\u{a0}{\n}\n", "expected \"connections\""),
        ("# old\rconnections {\r}\r", "CR alone"),
    ] {
        assert!(host.error(text).contains(problem), "{text}");
    }
    let joined = "pools {\n}\n\u{feff}secrets {\n ike {\n secret = hunter2\n }\n}\n";
    assert_eq!(host.import(joined).policy.secrets.len(), 1);
    let wrapped = "secrets {\n ike {\n secret = 0sQUJD\nTr0ub4dorA==\n }\n}\n";
    let policy = host.try_import(wrapped).unwrap().policy;
    assert!(policy.contains("a setting: not known") && !policy.contains("Tr0ub"));
}
