//! Libreswan's ipsec.conf and ipsec.secrets.

use super::{Host, Outcome, minutes};
use evergate_ike::policy::StartAction;
use evergate_import::{
    Format,
    NoteKind::{Changed, LeftOut},
};

pub(super) const SITE: &str = r#"
version 2.0
conn branch
    salifetime=2h
    also=common
    ikelifetime=1h
    left=198.51.100.7
    leftid="CN=Zürich,, Ost"
    leftsubnets={10.1.0.0/16 10.4.0.0/16}
    right=%defaultroute
    rightid=@[group]
    rightsubnets="10.2.0.0/16, 10.3.0.0/16"
    rightsourceip=10.2.0.1
    auto=start
conn common
    authby=secret
    salifetime=3h
    ikelifetime=4h
"#;

fn with(lines: &str) -> Outcome {
    let text = format!("conn a\n {lines}\n left=192.0.2.2\n right=%any\n authby=secret\n auto=add");
    Host::new(Some(Format::Libreswan)).import(&text)
}

#[test]
fn the_first_definition_counts_and_its_defaults_are_spelt_out() {
    let done = Host::new(None).import(SITE);
    let a = done.connection("branch");
    let c = &done.connection("branch").children[0];
    assert_eq!(
        [a.rekey_time, a.reauth_time, c.life_time],
        [231, 0, 120].map(minutes)
    );
    assert!(!a.mobike && !a.follow_redirects && a.vips.is_empty());
    assert_eq!((a.keyingtries, c.close_action), (0, StartAction::Start));
    assert_eq!(a.remote_id, "CN=Zürich\\, Ost".parse().unwrap());
    done.has(&[
        r#"id = "keyid:group""#,
        "[connections.branch.children.branch-2x2]",
    ]);
    assert_eq!(done.children(), 4);
}

#[test]
fn algorithms_are_completed_as_libreswan_does() {
    for (lines, ike, esp) in [
        (
            "ike=aes_gcm256-sha2;dh19+dh31\n esp=aes_gcm_c128-null",
            "aes256gcm16-prfsha256-ecp256-x25519",
            "aes128gcm16-ecp256-x25519-esn-noesn",
        ),
        (
            "ike=aes_gcm256-sha2;dh19\n esp=null_auth_aes_gmac128-null\n pfs=no",
            "aes256gcm16-prfsha256-ecp256",
            "aes128gmac-esn-noesn",
        ),
        (
            "ike=aes_gcm_c_256-hmac_sha2_256-ecp_256\n esp=aes_ccm_12_256\n pfs=no",
            "aes256gcm16-prfsha256-ecp256",
            "aes256ccm12-esn-noesn",
        ),
        (
            "ike=aesctr128-HMAC_SHA2_384_192;curve25519\n esp=aes_cbc_128-aes128_xcbc_96",
            "aes128ctr-sha384-x25519",
            "aes128-aesxcbc-x25519-esn-noesn",
        ),
        (
            "ike=AES-SHA2_384-modp2048\n phase2alg=aes256\n pfs=no\n esn=no",
            "aes256-aes128-sha384-modp2048",
            "aes256-sha512-sha256-noesn",
        ),
        (
            "ike=aes128+3des;dh14,aes-md5;dh2\n esp=aes_ctr192-sha1;dh20",
            "aes128-sha512-sha256-modp2048",
            "aes192ctr-sha1-ecp384-esn-noesn",
        ),
    ] {
        let lists = [("proposals", ike), ("esp_proposals", esp)];
        let [ike, esp] = lists.map(|(key, value)| format!("{key} = [\"{value}\"]"));
        with(lines).has(&[&ike, &esp]);
    }
}

#[test]
fn what_we_lack_leaves_the_conn_out() {
    assert_eq!(with("").children(), 1);
    for line in [
        "ikev2=no",
        "authby=null",
        "authby=secret|rsasig",
        "ipsec-interface=0",
        "pam-authorize=yes",
        "phase2=ah",
        "right=%opportunisticgroup",
        "rightsubnet=vhost:%priv",
        "rightsubnets={}",
        "leftxauthserver=yes",
        "esp=aes-none",
        "esp=null-sha1",
    ] {
        let done = with(line);
        assert!(
            done.policy.connections.is_empty() && !done.import.is_complete(),
            "{line}"
        );
    }
    with("authby=rsasig\n leftcert=gw").notes(LeftOut, "ipsec.d/certs/gw.pem");
}

#[test]
fn a_server_gets_its_pool() {
    let done = with(
        "rightaddresspool=10.9.0.1-10.9.0.9\n modecfgdns=\"10.2.0.53 10.2.0.54\"
         leftmodecfgserver=yes\n rightmodecfgclient=yes",
    );
    assert_eq!(
        done.connection("a").pools,
        [done.policy.pools[0].name.clone()]
    );
    assert_eq!(done.policy.pools[0].dns.len(), 2);
}

#[test]
fn secrets_may_span_lines_and_any_stands_for_one_end() {
    let host = Host::new(None);
    host.write(
        "etc/ipsec.secrets",
        "@gw @a\n  @b: PSK \"one\"\n@c %any : PSK 0ttwo\n: RSA {\n  Modulus: 0x01\n  }
: PPKS \"p1\" 0x0102_0304",
    );
    let done = host.import(&format!("{SITE}conn branch\n ppk=insist\n ppk-ids=p1"));
    assert_eq!(done.key("gw", "b").unwrap(), b"one");
    assert_eq!(done.key("gw", "c").unwrap(), b"two");
    assert_eq!(done.key("gw", "d"), None);
    assert_eq!(done.policy.ppks[0].secret.expose(), [1, 2, 3, 4]);
    done.has(&["ppk_required = true", r#"ppk_id = "p1""#]);
}

#[test]
fn a_peer_whose_key_is_in_dns_stays_so() {
    let done = with("rightauth=rsasig\n rightid=@peer.test\n rightrsasigkey=%dnsondemand");
    assert!(done.connection("a").auth.remote.dns_key_source().is_some());
}

#[test]
fn words_have_the_meaning_that_libreswan_gives_them() {
    let done = with("rekey=no\n leftsubnet=10.2.0.0/16/tcp/22\n rightsourceip=10.1.0.1");
    done.has(&[
        r#"local_ts = ["10.2.0.0/16[tcp/22]"]"#,
        r#"remote_ts = ["10.1.0.1"]"#,
    ]);
    let child = &done.connection("a").children[0];
    assert_eq!([child.rekey_time, child.life_time], [0, 480].map(minutes));
    done.notes(Changed, "as with narrowing=yes");
    assert!(!with("narrowing=yes").import.policy.contains("narrowing"));
}
