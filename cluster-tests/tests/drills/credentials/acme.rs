//! A cluster that gets its certificate from an ACME server.

use crate::people::laptop::{USERS, apply, ctl};
use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::{Gateway, Trio, host};
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::console::{Console, PORT};
use evergate_cluster_tests::lab::{Family, GATEWAY_INSIDE, Lab, PROTECTED};
use evergate_cluster_tests::member::{Member, WITH_CONSOLE};
use evergate_cluster_tests::pebble::Pebble;
use evergate_cluster_tests::pings::Pings;
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, patience, secs, until};
use serde_json::Value;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const G: &str = "g1";

const PEOPLE: &str = "[pools.people]\naddrs = '10.99.0.0/24'\n\
                      [connections.people]\npools = ['people']\nremote.auth = 'eap-mschapv2'\n\
                      children.net.local_ts = ['10.10.2.0/24']\n";

/// Keeps the CA's requests for challenges back. It retransmits them, and gives up after 15 s.
const HOLD: &str = "add table inet hold { chain out { type filter hook output priority 0; \
                    tcp dport 80 drop; }; }";

fn run(member: &Member, line: &str) -> Result<String> {
    member.ctl(&Vec::from_iter(line.split(' ')))
}

/// Waits until a member has an ACME certificate with another serial number than this one.
fn certificate_after(member: &Member, serial: &Value) -> Result<Value> {
    let mut own = Value::Null;
    until(secs(30), "a certificate is issued", || {
        let all = ctl(member, "certificates")?;
        let mut listed = all.as_array().into_iter().flatten();
        let found = listed.find(|c| c["acme"]["name"] == "gw");
        own = found.context("the certificate is not listed")?.clone();
        ensure!(own["serial"] != *serial, "{own}");
        Ok(true)
    })?;
    Ok(own)
}

/// Whether the gateway accepts connections at port 80.
fn is_open(lab: &Lab) -> Result<bool> {
    let port = SocketAddr::from(([192, 0, 2, 2], 80));
    lab.on("peer1", || {
        Ok(TcpStream::connect_timeout(&port, secs(1)).is_ok())
    })
}

/// The number of orders that failed because of [`HOLD`], as they can on a busy machine. Each is
/// rightly followed by another order. Either the hold has outlasted the CA's patience, or a held
/// validation has found the port closed after a second validation had made the order ready
/// (cluster-tests/findings/pebble-invalidates-an-order-after-issuing.sh).
fn failed_by_the_hold(members: &[Member]) -> Result<usize> {
    let logs = members.iter().map(Member::log);
    let all = logs.collect::<Result<String>>()?.to_lowercase();
    let refused = all
        .lines()
        .filter(|line| line.contains("acme:error:connection"));
    let is_late = |line: &&str| line.contains("timeout") || line.contains("deadline exceeded");
    // Only the order that was pending during the hold has two validations.
    let was_invalidated = all.contains("acme:error:ordernotready");
    Ok(refused.filter(is_late).count() + usize::from(was_invalidated))
}

/// Connects the client on a host with a profile, which has only the root of the gateway's chain.
fn connect(client: &StrongSwan, on: &str, lab: &Lab, member: &Member, ca: &Pebble) -> Result<()> {
    let out = lab.dir_of(on)?;
    let password = lab.dir().join("password");
    std::fs::write(&password, "password of carol")?;
    let line = format!(
        "profile --user carol --format strongswan --title office --address 192.0.2.2 --force \
         --out {} --password-file {} --authority {}",
        out.display(),
        password.display(),
        ca.root.display()
    );
    run(member, &line)?;
    client.load_files()?;
    client.initiate("office", "office")
}

#[drill]
fn a_successor_completes_the_renewal_under_a_tunnel() -> Result<()> {
    let mut trio = Trio::unstarted(Esp::InUdp, Gateway::usual(), |_| {})?;
    let ca = Pebble::start(&mut trio.lab, 5, secs(20) * patience())?;
    let mut client = |n: u8| {
        let on = trio.lab.add_peer(n)?;
        StrongSwan::shipped(&trio.lab, &on, Esp::InUdp, "connections {\n}\n")
    };
    let early = client(3)?;
    let late = client(4)?;
    trio.start_members(&[])?;
    apply(&trio.members, &format!("{PEOPLE}{USERS}"))?;
    let owner = trio.active(G)?;
    let other = (owner + 1) % trio.members.len();

    // The first order fails, because a web server has the port.
    let listen = || Ok(TcpListener::bind("0.0.0.0:80")?);
    let web_server = trio.lab.on(&host(owner), listen)?;
    let create = format!(
        "set acme gw --create names=vpn.example,2001:db8::2 contact=it@example.org \
         accept_terms=true directory={} cacert={}",
        ca.directory,
        ca.tls_root.display()
    );
    run(&trio.members[other], &create)?;
    run(&trio.members[other], "set connection people local.acme=gw")?;
    trio.doctor_says(other, &["192.0.2.2:80: Address already in use"])?;
    drop(web_server);
    run(&trio.members[other], "renew gw")?;
    let first = certificate_after(&trio.members[owner], &Value::from(""))?;
    trio.lab.exec(&ca.host, &["nft", HOLD])?;
    for member in &trio.members {
        ensure!(certificate_after(member, &Value::from(""))?["serial"] == first["serial"]);
    }
    assert_eq!(ca.counts()?, [1, 2, 1]);
    until(secs(5), "the port is closed", || Ok(!is_open(&trio.lab)?))?;
    connect(&early, "peer3", &trio.lab, &trio.members[other], &ca)?;
    let before = Spis::of(&early.sas()?);
    let version = trio.members[other].status()?["policy_version"].clone();
    let pings = Pings::start(&trio.lab, "peer3", PROTECTED[0], "0.05")?;
    pings.run(5, secs(10))?;

    // The owner dies while the challenges of the renewal are pending.
    until(secs(30), "the renewal begins", || is_open(&trio.lab))?;
    trio.members[owner].kill9()?;
    until(secs(30), "a successor listens", || is_open(&trio.lab))?;
    trio.lab
        .exec(&ca.host, &["nft", "delete table inet hold"])?;
    certificate_after(&trio.members[other], &first["serial"])?;
    ensure!(ca.counts()?[0] == 1, "another account was made");
    let renewals = ca.outcomes()?.split_off(2);
    let failed = failed_by_the_hold(&trio.members)?;
    // The successor has completed the owner's order. Only the CA can have given cause for another.
    let is_completed = match renewals.get(failed..) {
        Some([(issued, _)]) => *issued,
        Some([(true, true), (true, _)]) => true,
        _ => false,
    };
    ensure!(is_completed, "{renewals:?}, of which {failed} were held");
    ensure!(trio.members[other].status()?["policy_version"] == version);

    // From now on, a client accepts only the new certificate.
    let end = Duration::from_millis(first["not_after_ms"].as_u64().context("no end")?);
    until(secs(30), "the first certificate has expired", || {
        Ok(SystemTime::now() > UNIX_EPOCH + end + secs(1))
    })?;
    connect(&late, "peer4", &trio.lab, &trio.members[other], &ca)?;
    pings.run(5, secs(10))?;
    Spis::of(&early.sas()?).are_still(&before)?;
    trio.lab.passed();
    Ok(())
}

#[drill(quick)]
fn the_console_of_a_standalone_member_presents_its_certificate() -> Result<()> {
    let mut lab = Lab::new(1500)?;
    let ca = Pebble::start(&mut lab, 5, secs(3600))?;
    let connections = [Connection::peer(1, Family::V4).mirrored()];
    let member = Member::start_with(&lab, "gw", &connections, &[], &[WITH_CONSOLE])?;
    let address = GATEWAY_INSIDE[0];
    let _console = Console::start(&lab, "gw", &member, address)?;
    let create = format!(
        "set acme console --create names=console.example accept_terms=true directory={} cacert={}",
        ca.directory,
        ca.tls_root.display()
    );
    run(&member, &create)?;
    let fetch = format!(
        "curl -sS --fail --noproxy * --cacert {} --resolve console.example:{PORT}:{address} \
         https://console.example:{PORT}/sign-in",
        ca.root.display()
    );
    until(secs(30), "the console has the CA's certificate", || {
        lab.exec("host", &Vec::from_iter(fetch.split(' ')))?;
        Ok(true)
    })?;
    lab.passed();
    Ok(())
}
