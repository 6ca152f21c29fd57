//! Peers' keys from DNS (RFC 4025), with zones that Knot DNS signs and serves.

use anyhow::{Context, ensure};
use evergate_cluster_tests::connection::{Auth, Connection, Plane};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::knot::{Knot, Signing};
use evergate_cluster_tests::lab::{Family::V4, Lab, PROTECTED, inside};
use evergate_cluster_tests::libreswan::{Libreswan, Release, Setup};
use evergate_cluster_tests::member::{Member, RESOLV_CONF, binary};
use evergate_cluster_tests::pki::{Certificate, Key, Pki};
use evergate_cluster_tests::process::run;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, millis, secs, until};
use std::fs;

const MEMBER: &str = r#"[member]
name = "m1"
state_dir = "{dir}/state"
key_file = "{dir}/key"
admin_socket = "{dir}/admin.sock"
"#;

/// The gateway's side of a connection with peer 1.
fn connection(name: &str, (id, own): (&str, &Certificate), remote: &str) -> String {
    let public = &own.public;
    let key = &own.key;
    format!(
        "[connections.{name}]\nlocal_addrs = ['192.0.2.2']\nremote_addrs = ['192.0.2.1']\n\
         local = {{ id = '{id}', pubkeys = [{public:?}] }}\nremote = {{ {remote} }}\n\
         [connections.{name}.children.{name}]\n\
         local_ts = ['10.10.2.0/24']\nremote_ts = ['10.10.1.0/24']\n\
         [secrets.{name}]\nfile = {key:?}\n"
    )
}

fn gateway(lab: &Lab, policy: &str, env: &[(&str, &str)]) -> Result<Member> {
    let config = [MEMBER, Plane::usual().toml(), policy].concat();
    let mut member = Member::with_config(lab, "gw", &config)?;
    let key = member.dir().join("key").display().to_string();
    run(&[&binary()?, "keygen", "--out", &key])?;
    member.start_again(env)?;
    Ok(member)
}

/// Returns the output of `evergate ipseckey` for an identity with this key.
fn record(lab: &Lab, id: &str, own: &Certificate) -> Result<String> {
    let file = lab.dir().join("publish.toml");
    let remote = "id = 'gw.test', ipseckey = true";
    fs::write(&file, connection("c", (id, own), remote))?;
    run(&[&binary()?, "ipseckey", file.to_str().context("path")?])
}

/// The keys of the peers.
struct Keys {
    rsa: Certificate,
    p384: Certificate,
    ed25519: Certificate,
    /// Published wherever a zone is wrong.
    usual: Certificate,
    other: Certificate,
}

fn publish(lab: &Lab, knot: &mut Knot, keys: &Keys) -> Result<()> {
    let usual = |id: &str| record(lab, id, &keys.usual);
    // As during a rollover, and too long for UDP.
    let rsa = record(lab, "many.signed.test", &keys.rsa)?;
    let many =
        (1..7).map(|n| rsa.replace("IPSECKEY 10 0 2 .", &format!("IPSECKEY {n} 3 2 gw.test.")));
    let signed = [
        record(lab, "rsa.signed.test", &keys.rsa)?,
        record(lab, "p384.signed.test", &keys.p384)?,
        record(lab, "ed25519.signed.test", &keys.ed25519)?,
        many.collect(),
        usual("many.signed.test")?,
        usual("a.signed.test")?,
        usual("pinned.signed.test")?,
        "alias CNAME a\nleaving CNAME a.unsigned.test.\n".to_owned(),
    ];
    let unsigned = usual("a.unsigned.test")? + "alias CNAME a.signed.test.\n";
    let genuine = record(lab, "a.forged.test", &keys.other)?;
    let key_in = |record: &str| record.split_whitespace().last().map(str::to_owned);
    let (old, new) = (key_in(&genuine).zip(key_in(&usual("a.test")?))).context("no key")?;
    knot.serve(&[
        ("signed.test.", Signing::Valid, &signed.concat()),
        ("in-addr.arpa.", Signing::Valid, &usual("192.0.2.1")?),
        ("island.test.", Signing::Island, &usual("a.island.test")?),
        ("unsigned.test.", Signing::Unsigned, &unsigned),
        ("forged.test.", Signing::Forged(&old, &new), &genuine),
        ("expired.test.", Signing::Expired, &usual("a.expired.test")?),
        (
            "stripped.test.",
            Signing::Stripped,
            &usual("a.stripped.test")?,
        ),
    ])
}

/// Identities, the keys that they sign with, and why they are refused, if they are.
fn cases(keys: &Keys) -> [(&'static str, &Certificate, Option<&'static str>); 16] {
    const UNSIGNED: Option<&str> = Some("the IPSECKEY record is not protected by DNSSEC");
    const BOGUS: Option<&str> = Some("DNSSEC validation failed");
    let Keys { usual, other, .. } = keys;
    [
        ("rsa.signed.test", &keys.rsa, None),
        ("p384.signed.test", &keys.p384, None),
        ("ed25519.signed.test", &keys.ed25519, None),
        ("many.signed.test", usual, None),
        ("alias.signed.test", usual, None),
        ("192.0.2.1", usual, None),
        ("a.island.test", usual, None),
        (
            "a.signed.test",
            other,
            Some("the peer signed with none of the keys"),
        ),
        ("absent.signed.test", usual, Some("DNS has no IPSECKEY")),
        (
            "pinned.signed.test",
            usual,
            Some("connection \"pinned\" has"),
        ),
        ("a.unsigned.test", usual, UNSIGNED),
        ("alias.unsigned.test", usual, UNSIGNED),
        ("leaving.signed.test", usual, UNSIGNED),
        ("a.forged.test", usual, BOGUS),
        ("a.expired.test", usual, BOGUS),
        ("a.stripped.test", usual, BOGUS),
    ]
}

#[drill(idle)]
fn only_keys_that_dnssec_proves_let_a_peer_in() -> Result<()> {
    let pki = Pki::new("unused", Key::P256)?;
    let own = pki.issue("gw.test", Key::P256)?;
    let keys = Keys {
        rsa: pki.issue("rsa", Key::Rsa)?,
        p384: pki.issue("p384", Key::P384)?,
        ed25519: pki.issue("ed25519", Key::Ed25519)?,
        usual: pki.issue("usual", Key::P256)?,
        other: pki.issue("other", Key::P256)?,
    };
    let mut lab = Lab::new(1500)?;
    lab.add_peer(1)?;
    let mut knot = Knot::new(&mut lab, 5)?;
    publish(&lab, &mut knot, &keys)?;

    let by_dns = |name: &str, id: &str, zone: &str| -> Result<String> {
        let anchor = knot.trust_anchor(zone)?;
        let server = &knot.address;
        let remote = format!(
            "id = '{id}', ipseckey = true, trust_anchors = [{anchor:?}], name_servers = ['{server}']"
        );
        Ok(connection(name, ("gw.test", &own), &remote))
    };
    let pinned = format!(
        "id = 'pinned.signed.test', pubkeys = [{:?}]",
        keys.other.public
    );
    let policy = [
        by_dns("island", "a.island.test", "island.test.")?,
        by_dns("names", "*.test", ".")?,
        by_dns("address", "192.0.2.1", ".")?,
        connection("pinned", ("gw.test", &own), &pinned),
    ];
    // One host plays all these peers, which therefore have the same network.
    let ranked = |(n, text): (usize, &String)| {
        text.replace("remote_ts", &format!("priority = {n}\nremote_ts"))
    };
    let policy = String::from_iter(policy.iter().enumerate().map(ranked));
    let member = gateway(&lab, &policy, &[])?;
    let peer = StrongSwan::start(&lab, "peer1", Esp::InUdp, &[Connection::peer(1, V4)])?;
    for (id, key, refusal) in cases(&keys) {
        peer.load(&[Connection {
            local_id: id.to_owned(),
            local_auth: Auth::RawKey(key.clone()),
            remote_auth: Auth::RawKey(own.clone()),
            ..Connection::peer(1, V4)
        }])?;
        let Some(why) = refusal else {
            // On a loaded machine a lookup may time out.
            until(secs(60), id, || peer.initiate(C1, C1).map(|()| true))?;
            let [there, _] = inside(1);
            let a = ("peer1", &there[..]);
            let b = ("host", PROTECTED[0]);
            Flow::start(&lab, a, b, millis(10), 200)?.runs(3, secs(20))?;
            peer.terminate(C1)?;
            continue;
        };
        let line = format!("the key of {id} is not accepted: {why}");
        let mut is_accepted = false;
        // Lines about unauthenticated peers are rate-limited, so one attempt may leave none.
        until(secs(60), &line, || {
            is_accepted = peer.initiate(C1, C1).is_ok();
            Ok(is_accepted || member.log()?.contains(&line))
        })?;
        ensure!(!is_accepted, "{id} is accepted");
    }

    // A key that the zone replaces takes its tunnel with it.
    let id = "rsa.signed.test";
    peer.load(&[Connection {
        local_id: id.to_owned(),
        local_auth: Auth::RawKey(keys.rsa.clone()),
        remote_auth: Auth::RawKey(own.clone()),
        ..Connection::peer(1, V4)
    }])?;
    until(secs(60), id, || peer.initiate(C1, C1).map(|()| true))?;
    let rsa = keys.other.clone();
    publish(&lab, &mut knot, &Keys { rsa, ..keys })?;
    until(secs(60), "the tunnel ends", || {
        member.ctl(&["reload"])?;
        Ok(member.log()?.contains("access-withdrawn") && peer.sas()?.is_empty())
    })?;
    drop((peer, member, knot));
    lab.passed();
    Ok(())
}

/// Each end prints its own record, and finds the other's through the host's `resolv.conf`. The
/// member begins, because Libreswan as initiator does not wait for its lookup.
#[drill(quick)]
fn libreswan_and_a_member_know_each_other_only_from_dns() -> Result<()> {
    let pki = Pki::new("unused", Key::P256)?;
    // Libreswan's resolver answers for `test.` itself (RFC 6761 §6.2).
    let id = "gw.example";
    let own = pki.issue("gw.example", Key::Rsa)?;
    for (release, key, auth) in [
        (Release::V4, Key::Rsa, "leftauth=rsasig"),
        (Release::V5, Key::P256, "leftauth=ecdsa"),
    ] {
        let mut lab = Lab::new(1500)?;
        lab.add_peer(1)?;
        let mut knot = Knot::new(&mut lab, 5)?;
        let dir = lab.dir_of("peer1")?;
        let anchor = dir.join("root.key");
        let resolv_conf = dir.join("resolv.conf");
        fs::copy(knot.trust_anchor(".")?, &anchor)?;
        fs::write(&resolv_conf, format!("nameserver {}\n", knot.address))?;
        let lines = [
            "left=192.0.2.1",
            "leftsubnet=10.10.1.0/24",
            "rightsubnet=10.10.2.0/24",
            "leftcert=own",
            "leftsendcert=never",
            auth,
            "rightauth=rsasig",
            "rightrsasigkey=%dnsondemand",
        ];
        let theirs = pki.issue("peer1.test", key)?;
        let option = format!("dnssec-rootkey-file={}", anchor.display());
        let setup = Setup {
            certificate: Some(&theirs),
            options: &[&option],
            gateway: id,
            ..Setup::new(release, &lines)
        };
        let peer = Libreswan::start(&lab, &setup)?;
        knot.serve(&[
            (
                "test.",
                Signing::Valid,
                &format!("peer1 {}", peer.ipseckey()?),
            ),
            ("example.", Signing::Valid, &record(&lab, id, &own)?),
        ])?;
        let remote = format!("id = 'peer1.test', ipseckey = true, trust_anchors = [{anchor:?}]");
        let env = [(RESOLV_CONF, resolv_conf.to_str().context("path")?)];
        let member = gateway(&lab, &connection(C1, (id, &own), &remote), &env)?;
        until(secs(60), "the tunnel is up", || {
            member.initiate(C1, C1).map(|()| true)
        })?;
        peer.agrees(&member, 1, |_| true)?;
        drop((peer, member, knot));
        lab.passed();
    }
    Ok(())
}
