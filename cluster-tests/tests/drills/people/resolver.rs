//! A member as a client uses the DNS servers that it is given.

use crate::people::addresses::roaming;
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::lab::Lab;
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, secs, until};
use std::fs;
use std::os::unix::fs::PermissionsExt;

const POOLS: &str = r#"
[pools.v4]
addrs = "10.99.0.0/24"
dns = ["10.10.2.53"]
domains = ["corp.test", "lab.test"]
[pools.v6]
addrs = "fd00:99::/64"
dns = ["fd00:10:2::53"]
"#;

/// Stands in for resolvconf, which would change this machine, and is the `updown` program, too.
const PROGRAM: &str = r#"#!/bin/sh
cd "$(dirname "$0")"
case $1 in
-a) cat >"$2" ;;
-d) rm -f "$2" ;;
*) echo "$PLUTO_DNS4_1 $PLUTO_DNS6_1 $PLUTO_PEER_DOMAIN_INFO" >hook ;;
esac
"#;

const SERVERS: &str = "nameserver 10.10.2.53\nnameserver fd00:10:2::53\n";

#[drill]
fn dns_servers_are_used_while_the_tunnel_is_up_and_not_after_a_kill() -> Result<()> {
    resolver_is_given(&format!("{SERVERS}search corp.test lab.test\n"), None)
}

#[drill]
fn a_full_tunnel_gets_all_queries_whatever_domains_its_peer_names() -> Result<()> {
    resolver_is_given(SERVERS, Some("0.0.0.0/0"))
}

/// `behind` replaces the networks behind the gateway.
fn resolver_is_given(given: &str, behind: Option<&str>) -> Result<()> {
    let mut lab = Lab::new(1500)?;
    lab.add_peer(1)?;
    // The lab's directory may be mounted without the right to execute.
    let directory = tempfile::tempdir()?;
    let tools = directory.path();
    let program = directory.path().join("resolvconf");
    fs::write(&program, PROGRAM)?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
    let holds = |file: &str, text: Option<&str>| {
        until(secs(30), &format!("{file} holds {text:?}"), || {
            Ok(fs::read_to_string(tools.join(file)).ok().as_deref() == text)
        })
    };
    let (mut peer, mut gateway) = roaming(1, &["0.0.0.0", "::"]);
    gateway.tables = POOLS.into();
    if let Some(behind) = behind {
        (peer.remote_ts, gateway.local_ts) = (vec![behind.into()], vec![behind.into()]);
    }
    peer.actions += &format!("\nupdown = {program:?}");
    let gateway = Member::start(&lab, "gw", &[gateway], &[])?;
    let mut client = Member::start(&lab, "peer1", &[peer], &[])?;
    client.stop()?;
    client.reconfigure("[member]\n", "[member]\nresolver = \"resolvconf\"\n")?;
    let path = format!("{}:{}", tools.display(), std::env::var("PATH")?);
    let env = [("PATH", path.as_str())];

    // As if an earlier process had been killed together with all its children.
    let record = "lo.evergate0";
    fs::write(tools.join(record), "nameserver 10.10.2.99")?;
    fs::write(client.dir().join("state/resolver-in-use"), "")?;
    client.start_again(&env)?;
    holds(record, None)?;

    client.initiate(C1, C1)?;
    holds(record, Some(given))?;
    holds(
        "hook",
        Some("10.10.2.53 fd00:10:2::53 corp.test lab.test\n"),
    )?;
    client.rekey_ike(C1)?;
    client.kill9()?;
    holds(record, None)?;
    client.start_again(&env)?;
    holds(record, Some(given))?;
    client.terminate(C1)?;
    holds(record, None)?;
    client.stop()?;
    drop(gateway);
    lab.passed();
    Ok(())
}
