//! Wrong lines, and the right ones that they are answered with.

use super::*;

/// Lines of a connection, and the end of the message for each.
const IN_CONNECTION: [(&str, &str); 30] = [
    (
        "pools = 'a, b'",
        r#"expected a list; write pools = ["a", "b"]"#,
    ),
    (
        "remote_addrs = ['::1, ::2']",
        r#"write remote_addrs = ["::1", "::2"]"#,
    ),
    ("remote.id = ['a.test']", r#"write id = "a.test""#),
    ("mobike = 'no'", "write mobike = false"),
    ("mobike = no", "write mobike = false"),
    ("fragmentation = true", r#"write fragmentation = "yes""#),
    ("remote_port = '500'", "write remote_port = 500"),
    ("remote.id = %any", r#"write remote.id = "%any""#),
    (
        "remote.id = “a.test”",
        "typographic quotation marks, expected \"",
    ),
    (
        r#"remote.id = "O=A\, Inc.""#,
        r"single quotes: 'O=Example\, Inc.'",
    ),
    ("rekey_time = 4h", r#"write rekey_time = "4h""#),
    ("rekey_bytes = 2M", "write rekey_bytes = 2097152"),
    (
        "local_addrs = ::1, ::2",
        r#"write local_addrs = ["::1", "::2"]"#,
    ),
    (
        "keyingtries = -1",
        "write keyingtries = 0, which means without end",
    ),
    ("keyingtries = '%forever'", "which means without end"),
    ("children.x.remotets = []", "did you mean `remote_ts`?"),
    ("children.x.start_action = 'route'", "here this is \"trap\""),
    ("ike = 'aes256-sha256-modp2048'", "here this is `proposals`"),
    (
        "rightsubnet = '10.1.0.0/16'",
        "here this is `remote_ts` of a child",
    ),
    (
        "rightsubnet=10.1.0.0/16",
        "here this is `remote_ts` of a child",
    ),
    ("version = 2", "only IKEv2 is supported: leave it out"),
    ("dpd_timeout = '120s'", "when a peer is dead: leave it out"),
    (
        "local_ts = []",
        "the key belongs in [connections.NAME.children.NAME]",
    ),
    ("include = ['a.toml']", "before the first table"),
    ("remote.cacert = 'a.pem'", "did you mean `cacerts`?"),
    (
        "conn branch",
        "this is ipsec.conf, not TOML: `evergate import` translates it",
    ),
    (
        "children {",
        "this is swanctl.conf, not TOML: `evergate import` translates it",
    ),
    ("{", "this is JSON, expected TOML"),
    ("include conf.d/*.conf", r#"include = ["conf.d/*.toml"]"#),
    ("inherit = 'x'", "expected [templates.x]"),
];

#[test]
fn a_wrong_line_is_answered_with_the_right_one() {
    let wrong = IN_CONNECTION.iter().filter_map(|(line, end)| {
        let message = refused(&format!("[connections.a]\n{line}\n"));
        (!message.starts_with("2:") || !message.ends_with(end)).then_some((line, message))
    });
    assert_eq!(wrong.collect::<Vec<_>>(), []);
}

#[test]
fn algorithms_and_names_are_explained() {
    for (value, part) in [
        ("aes128-sha1-modp1024", "modp1024 is too weak"),
        ("3des-sha1-modp2048", "3des is too weak"),
        ("aes128-sha1-group2", "group2 is too weak"),
        ("aes256-sha256-ecp256bp", "ecp256bp is not supported"),
        ("aes256-sha256-dh14", "did you mean modp2048?"),
        ("aes256-sha265-x25519", "did you mean sha256?"),
        ("aes256-sha256-modp2048!", "leave out the \"!\""),
        ("aes256-sha2_256;modp2048", "joined by \"-\""),
        ("default, aes128-md5-x25519", "md5 is too weak"),
    ] {
        let message = refused(&format!("[connections.a]\nproposals = ['{value}']"));
        assert!(message.contains(part), "{message}");
    }
    let message = refused("[connections.a]\nremote.id = 'C=DE, S=Bayern, CN=gw'");
    assert!(message.contains("write ST for a state"), "{message}");
}

#[test]
fn advice_repeats_no_secret() {
    for text in [
        "[secrets.a]\nsecret = hunter2",
        "[secrets.a]\nsecret = ['hunter2']",
        "[secrets.a]\npsk = hunter2",
        "[secrets.a]\nkey = 'hunter2'",
        "[secrets]\na = 'hunter2'",
        "[secrets]\na = { secret = hunter2 }",
        "[connections.a]\npassword = hunter2",
    ] {
        let message = refused(text);
        assert!(!message.contains("hunter2"), "{message}");
    }
}

#[test]
fn forms_of_swanctl_are_taken() {
    let config = good(
        "[connections.a]\nrekey_time = 5400\ndpd_delay = '30'\n\
         proposals = ['aes256-sha256-modp2048, aes128-sha256-ecp256']\n\
         children.x = { inactivity = 300, updown = '/usr/lib/up \"two words\" iptables' }",
    );
    let connection = &config.policy.connections[0];
    let inactivity = connection.children[0].inactivity;
    let times = [connection.rekey_time, connection.dpd_delay, inactivity];
    assert_eq!(times.map(|t| t.as_secs()), [5400, 30, 300]);
    assert_eq!(connection.proposals.len(), 2);
    for (command, part) in [
        ("up iptables", "expected an absolute path"),
        ("/bin/up \"open", "expected an absolute path"),
        ("/bin/up >/tmp/log", "without a shell"),
        ("/bin/up $PLUTO_VERB", "without a shell"),
    ] {
        let message = refused(&format!("[connections.a.children.x]\nupdown = '{command}'"));
        assert!(message.contains(part), "{message}");
    }
}

#[test]
fn a_trap_without_a_peer_needs_hosts_to_call() {
    let text = |peers: &str, child: &str| {
        format!(
            "[connections.a]\nremote_addrs = ['{peers}']\n[connections.a.children.x]\nstart_action = 'trap'\n{child}"
        )
    };
    for text in [
        text(
            "%any",
            "mode = 'transport'\nremote_ts = ['192.0.2.0/24[gre]']",
        ),
        text("192.0.2.0/24", "remote_ts = ['dynamic[gre]']"),
    ] {
        let connection = &good(&text).policy.connections[0];
        let child = &connection.children[0];
        assert!(connection.is_mesh(child));
        assert_eq!(child.remote_ts, ["192.0.2.0/24[gre]".parse().unwrap()]);
    }
    for child in ["", "mode = 'transport'", "remote_ts = ['10.1.0.0/16']"] {
        let message = refused(&text("%any", child));
        assert!(message.contains("needs a peer to connect to"), "{message}");
    }
}
