//! Encrypted DNS (RFC 9464) between two members: no other implementation of it could be had.

use crate::people::addresses::roaming;
use anyhow::Context;
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::lab::Lab;
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::process::run;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, secs, until};
use std::fs;
use std::os::unix::fs::PermissionsExt;

const POOLS: &str = r#"
[pools.v6]
addrs = "fd00:99::/64"
[pools.v4]
addrs = "10.99.0.0/24"
dns = ["10.10.2.54"]
domains = ["corp.test"]
[[pools.v4.encrypted_dns]]
name = "dot.corp.test"
addrs = ["10.10.2.53", "fd00:10:2::53"]
priority = 7
[[pools.v4.encrypted_dns]]
name = "pinned.corp.test"
addrs = ["10.10.2.55"]
alpn = ["h2", "dot"]
port = 8443
dohpath = "/dns-query{?dns}"
"#;

/// Stands in for resolvectl, which would change this machine, and is the `updown` program, too.
const PROGRAM: &str = r#"#!/bin/sh
cd "$(dirname "$0")"
case $1 in
revert) rm -f link ;;
dns* | domain) echo "$@" >>link ;;
*) env | grep ^EVERGATE_ENCDNS | sort >hook ;;
esac
"#;

const LINK: &str = "domain evergate0 ~corp.test
dnsovertls evergate0 yes
dns evergate0 10.10.2.53:853#dot.corp.test [fd00:10:2::53]:853#dot.corp.test
";

const SPKI_HASH: &str = r#"openssl pkey -pubin -in "$0" -outform der | sha256sum | cut -c-64"#;

#[drill]
fn a_client_uses_the_encrypted_resolvers_of_its_pool_also_after_a_kill() -> Result<()> {
    let mut lab = Lab::new(1500)?;
    lab.add_peer(1)?;
    // The lab's directory may be mounted without the right to execute.
    let directory = tempfile::tempdir()?;
    let tools = directory.path();
    let program = directory.path().join("resolvectl");
    fs::write(&program, PROGRAM)?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
    let holds = |file: &str, text: Option<&str>| {
        until(secs(30), &format!("{file} holds {text:?}"), || {
            let found = fs::read_to_string(tools.join(file)).ok();
            anyhow::ensure!(found.as_deref() == text, "{found:?}");
            Ok(true)
        })
    };
    let pki = Pki::new("root", Key::P256)?;
    let pinned = pki.issue("pinned.corp.test", Key::P256)?;
    let hash = run(&[
        "sh",
        "-c",
        SPKI_HASH,
        pinned.public.to_str().context("path")?,
    ])?;

    let (mut peer, mut gateway) = roaming(1, &["0.0.0.0", "::"]);
    gateway.tables = format!("{POOLS}cert = {:?}\n", pinned.chain);
    peer.actions += &format!("\nupdown = {program:?}");
    let gateway = Member::start(&lab, "gw", &[gateway], &[])?;
    let mut client = Member::start(&lab, "peer1", &[peer], &[])?;
    client.stop()?;
    client.reconfigure("[member]\n", "[member]\nresolver = \"systemd-resolved\"\n")?;
    let path = format!("{}:{}", tools.display(), std::env::var("PATH")?);
    let env = [("PATH", path.as_str())];
    client.start_again(&env)?;

    client.initiate(C1, C1)?;
    holds("link", Some(LINK))?;
    let all = format!(
        "EVERGATE_ENCDNS_1=2 pinned.corp.test addrs=10.10.2.55 alpn=h2,dot port=8443 \
         dohpath=/dns-query{{?dns}} spki-sha256={hash}\
         EVERGATE_ENCDNS_2=7 dot.corp.test addrs=10.10.2.53 alpn=dot\n\
         EVERGATE_ENCDNS_3=7 dot.corp.test addrs=fd00:10:2::53 alpn=dot\n"
    );
    holds("hook", Some(&all))?;
    client.kill9()?;
    holds("link", None)?;
    client.start_again(&env)?;
    holds("link", Some(LINK))?;
    client.terminate(C1)?;
    holds("link", None)?;
    client.stop()?;
    drop(gateway);
    lab.passed();
    Ok(())
}
