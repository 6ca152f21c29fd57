//! strongSwan's ipsec.conf and ipsec.secrets.

use super::{Host, minutes};
use evergate_ike::policy::{StartAction, Unique};
use evergate_import::{
    Format,
    NoteKind::{Changed, Ignored, LeftOut},
};

pub(super) const SITE: &str = r#"
config setup
    charondebug="ike 2, \
cfg 2"
conn %default
    authby=secret
    mobike=no
    dpdaction=restart
conn ends
    left=198.51.100.7      # Zürich
    leftsubnet=10.1.0.0/255.255.0.0
    leftprotoport=udp/0
    right=192.0.2.2
    rightid=@#0a0b
    rightsubnet=10.2.0.0/16,10.3.0.1[tcp/22]
    lifetime=2h
conn branch
    also=ends
    lifetime=0.5h
    mobike=
    ike=aes256-sha384-ecp384!
    esp=aes256gcm16
    auto=start
conn spare
"#;

fn host() -> Host {
    Host::new(Some(Format::StrongSwan))
}

#[test]
fn a_conn_inherits_and_is_oriented() {
    let host = host();
    host.write("etc/ipsec.secrets", ": PSK \"a key of some length\"\n");
    let done = host.import(SITE);
    done.has(&[
        r#"local_addrs = ["192.0.2.2"]"#,
        r#"remote_addrs = ["198.51.100.7"]"#,
        r#"id = "keyid:0x0a0b""#,
        r#"local_ts = ["10.2.0.0/16", "10.3.0.1[tcp/22]"]"#,
        r#"remote_ts = ["10.1.0.0/16[udp]"]"#,
        r#"proposals = ["aes256-sha384-ecp384"]"#,
    ]);
    let policy = &done.import.policy;
    assert!(policy.contains(r#"esp_proposals = ["aes256gcm16", "default", "#));
    let branch = done.connection("branch");
    assert!(branch.mobike);
    // Without `rightid` only the address is accepted as the identity.
    assert_eq!(branch.remote_id.to_string(), "198.51.100.7");
    done.notes(Ignored, "conn spare");
    done.notes(Ignored, "charondebug");
    done.notes(Changed, "MOBIKE");
    assert_eq!((done.import.notes.len(), done.import.connections), (3, 1));
}

#[test]
fn its_defaults_are_spelt_out() {
    let done = host().import(SITE);
    let a = done.connection("branch");
    let c = &done.connection("branch").children[0];
    assert_eq!(
        [a.rekey_time, a.reauth_time, a.over_time],
        [0, 171, 9].map(minutes)
    );
    assert_eq!(
        [c.rekey_time, c.life_time, c.rand_time],
        [21, 30, 9].map(minutes)
    );
    assert_eq!(
        (a.keyingtries, a.unique, a.dpd_delay.as_secs()),
        (3, Unique::Replace, 30)
    );
    assert_eq!(
        (c.close_action, c.dpd_action),
        (StartAction::None, StartAction::Start)
    );
}

#[test]
fn conns_between_the_same_ends_become_children_of_one_connection() {
    let more = "conn lab\n also=branch\n rightsubnet=10.7.0.0/16\n auto=add
conn odd\n also=branch\n novelty=yes\nconn other\n also=branch\n leftid=other";
    let done = host().import(&format!("{SITE}{more}"));
    let children = done.connection("branch").children.iter();
    assert_eq!(
        Vec::from_iter(children.map(|c| &*c.name)),
        ["branch", "lab"]
    );
    assert_eq!(done.connection("other").children.len(), 1);
    assert_eq!(done.import.connections, 2);
}

#[test]
fn left_is_ours_if_no_address_tells() {
    let mut host = host();
    host.options.addresses.clear();
    let done = host.import(SITE);
    done.has(&[r#"local_addrs = ["198.51.100.7"]"#]);
    done.notes(Changed, "left is taken to be ours");
}

#[test]
fn the_last_also_wins() {
    let done = host().import(
        "conn x\n lifetime=2h\n also=a\n auto=ignore\nconn y\n lifetime=3h
conn a\n also=x\n also=y\n authby=psk\n auto=add",
    );
    assert_eq!(done.connection("a").children[0].life_time, minutes(180));
    assert!(
        host()
            .error("conn a\n also=b")
            .ends_with(":2: there is no conn \"b\"")
    );
}

#[test]
fn remote_access_shares_a_pool_and_leaves_out_what_we_lack() {
    let done = host().import(
        "conn %default\n authby=psk\n auto=add\n rightsourceip=10.9.0.0/24\n rightdns=10.2.0.53
conn a\n dpdaction=restart\nconn b\n rightid=*@example.org\nconn c\n rightauth=eap-md5
conn d\n rightsourceip=%dhcp\nconn e\n keyexchange=ikev1\nconn f\n rightgroups=staff",
    );
    assert_eq!(
        (done.policy.connections.len(), done.policy.pools.len()),
        (2, 1)
    );
    assert_eq!(done.connection("a").pools, done.connection("b").pools);
    done.has(&[r#"dns = ["10.2.0.53"]"#]);
    done.notes(Changed, "dpdaction = restart");
    for cause in [
        "rightauth = eap",
        "no pool \"dhcp\"",
        "keyexchange = ikev1",
        "rightgroups",
    ] {
        done.notes(LeftOut, cause);
    }
}

#[test]
fn secrets_are_read_with_their_includes() {
    let host = host();
    host.write(
        "etc/ipsec.secrets",
        "# keys\n192.0.2.2 2001:db8:: : PSK \"0x41 # b\" # c\n\"C=CH, CN=a\" : PSK 0x41
carol : EAP \"hunter2\"\n: hunter2\ninclude more.*",
    );
    host.write("etc/more.secrets", "@b.example: psk 'c'\n");
    let done = host.import(SITE);
    let key = |peer| done.key("192.0.2.2", peer);
    assert_eq!(key("2001:db8::").unwrap(), b"0x41 # b");
    assert_eq!(key("C=CH, CN=a").unwrap(), b"A");
    assert_eq!(key("b.example").unwrap(), b"c");
    assert_eq!(key("carol"), None);
    done.notes(LeftOut, "type or form");
    assert!(!done.import.policy.to_lowercase().contains("hunter2"));
    host.write("etc/more.secrets", "\nhunter2");
    assert!(
        host.error(SITE)
            .ends_with("more.secrets:2: expected [ID ...] : TYPE SECRET")
    );
}

#[test]
fn long_names_port_4500_and_utf16_leave_nothing_out() {
    let host = Host::new(Some(Format::StrongSwan));
    host.write("etc/ipsec.secrets", "\u{feff}: PSK \"hunter2\"\r\n");
    let conn = |n: u8| {
        format!(
            "conn {}{n}\r\n authby=secret\r\n leftikeport=4500\r\n right=198.51.100.{n}\r\n \
             auto=add\r\n",
            "x".repeat(70)
        )
    };
    let text = format!("\u{feff}{}{}", conn(1), conn(2));
    let utf16 = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    host.write("etc/windows.conf", utf16);
    let done = host.import("include windows.conf\n");
    assert_eq!((done.policy.connections.len(), done.children()), (2, 2));
    done.notes(Changed, "the name is too long");
    done.notes(Changed, "both 500 and 4500");
    assert!(!done.import.policy.contains("ike_port"));
}
