//! People get their addresses from the DHCP server of the protected network.

use super::laptop::{LOCAL, Laptop, USERS, apply, ctl, policy};
use crate::credentials::openssl::Files;
use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::{Gateway, Pace, Trio};
use evergate_cluster_tests::lab::Lab;
use evergate_cluster_tests::process::Process;
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};
use std::fs;

/// Leases are short, so that the drill sees them renewed and lost.
const KEA: &str = r#"{ "Dhcp4": {
    "interfaces-config": { "interfaces": ["eth0"] },
    "lease-database": { "type": "memfile", "persist": false },
    "valid-lifetime": 16, "renew-timer": 2,
    "subnet4": [{ "id": 1, "subnet": "10.10.2.0/24", "pools": [{ "pool": "10.10.2.200-10.10.2.209" }] }]
} }"#;

/// Starts a server on a host, and waits for this line.
fn server(lab: &Lab, host: &str, command: &str, ready: &str) -> Result<Process> {
    let dir = lab.dir_of(host)?;
    let namespace = lab.namespace(host);
    let text = dir.to_str().context("path")?;
    let line = format!(
        "ip netns exec {namespace} {}",
        command.replace("{dir}", text)
    );
    let env = [("KEA_PIDFILE_DIR", text), ("KEA_LOCKFILE_DIR", text)];
    let words: Vec<&str> = line.split_whitespace().collect();
    fs::write(dir.join("dhcp.log"), "")?;
    let process = Process::start(&words, &env, &dir.join("dhcp.log"))?;
    until(secs(30), ready, || Ok(logged(&process, ready)? > 0))?;
    Ok(process)
}

fn logged(server: &Process, text: &str) -> Result<usize> {
    Ok(fs::read_to_string(server.log_path())?.matches(text).count())
}

fn from_dhcp(table: &str) -> String {
    let people = policy(&format!("{LOCAL}\npools = ['lan']"));
    format!("{people}{USERS}[pools.lan]\ndhcp = {table}\nproxy_arp = true\n")
}

#[drill]
fn a_lease_from_kea_is_renewed_after_a_takeover_and_not_used_beyond_its_end() -> Result<()> {
    let mut trio = Trio::start(Pace::Patient, Esp::InUdp, &[Gateway::usual()], |_| {})?;
    fs::write(trio.lab.dir_of("host")?.join("kea.json"), KEA)?;
    let command = "/usr/sbin/kea-dhcp4 -c {dir}/kea.json";
    let mut kea = server(&trio.lab, "host", command, "DHCP4_STARTED")?;
    apply(&trio.members, &from_dhcp("{}"))?;
    let laptop = Laptop::of(&mut trio.lab, 3, Esp::InUdp, "carol")?;
    laptop.connect();
    let address = laptop.works(&trio.lab, "10.10.2.20")?;
    let before = Spis::of(&laptop.charon.sas()?);

    let owner = trio.active("g1")?;
    trio.members[owner].kill9()?;
    let successor = trio.active("g1")?;
    let granted = format!("lease {address} has been allocated");
    let so_far = logged(&kea, &granted)?;
    until(secs(30), "the successor renews", || {
        Ok(logged(&kea, &granted)? >= so_far + 2)
    })?;
    laptop.works(&trio.lab, &address)?;
    Spis::of(&laptop.charon.sas()?).are_still(&before)?;

    // A server that has lost its leases offers that address again.
    kea.kill9()?;
    let second = Laptop::of(&mut trio.lab, 4, Esp::InUdp, "dave")?;
    let mut kea = server(&trio.lab, "host", command, "DHCP4_STARTED")?;
    second.connect();
    assert_ne!(second.works(&trio.lab, "10.10.2.20")?, address);

    kea.kill9()?;
    until(secs(30), "the doctor tells", || {
        let said = trio.members[successor].ctl(&["doctor"]);
        Ok(format!("{said:?}").contains("have not renewed"))
    })?;
    until(secs(60), "the tunnel ends", || {
        Ok(laptop.charon.sas()?.is_empty())
    })?;
    ensure!(trio.members[successor].log()?.contains("dhcp-lost"));
    trio.lab.passed();
    Ok(())
}

#[drill]
fn dnsmasq_gives_each_device_an_address_and_a_name_server() -> Result<()> {
    let files = Files::made_by("")?;
    let mut lab = Lab::new(1500)?;
    let command = "/usr/sbin/dnsmasq --no-daemon --conf-file=/dev/null --port=0 \
                   --dhcp-leasefile={dir}/leases --dhcp-range=10.10.2.200,10.10.2.209 \
                   --dhcp-option=option:dns-server,10.10.2.53";
    let _dnsmasq = server(&lab, "host", command, "IP range")?;
    let member = files.member(&lab, "gw", &from_dhcp("{ servers = ['10.10.2.10'] }"))?;
    let laptop = Laptop::of(&mut lab, 1, Esp::InUdp, "carol")?;
    let phone = Laptop::of(&mut lab, 3, Esp::InUdp, "carol")?;
    laptop.connect();
    let first = laptop.works(&lab, "10.10.2.20")?;
    ensure!(
        laptop.charon.logged("CPRP(ADDR DNS)")? == 1,
        "no name server"
    );
    phone.connect();
    assert_ne!(phone.works(&lab, "10.10.2.20")?, first);
    assert_eq!(ctl(&member, "pools")?[0]["leased"], 2);
    laptop.charon.terminate("home")?;
    laptop.connect();
    laptop.works(&lab, &first)?;
    // The pool stays if a file has no pools.
    let naming = |pool: &str| policy(&format!("{LOCAL}\npools = ['{pool}']"));
    apply(std::slice::from_ref(&member), &naming("lan"))?;
    ensure!(apply(std::slice::from_ref(&member), &naming("other")).is_err());
    lab.passed();
    Ok(())
}

#[drill]
fn dnsmasq_may_run_on_the_gateway_itself() -> Result<()> {
    let files = Files::made_by("")?;
    let mut lab = Lab::new(1500)?;
    let member = files.member(&lab, "gw", &from_dhcp("{ servers = ['10.10.2.1'] }"))?;
    let laptop = Laptop::of(&mut lab, 1, Esp::InUdp, "carol")?;
    for (binding, address) in [
        ("", "10.10.2.1"),
        ("", "10.10.2.255"),
        ("--bind-interfaces", "10.10.2.1"),
        ("--bind-dynamic", "10.10.2.1"),
    ] {
        let command = format!(
            "/usr/sbin/dnsmasq --no-daemon --conf-file=/dev/null --port=0 --leasefile-ro --no-ping \
             --dhcp-range=10.10.2.200,10.10.2.209 {binding}"
        );
        let dnsmasq = server(&lab, "gw", &command, "IP range")?;
        apply(
            std::slice::from_ref(&member),
            &from_dhcp(&format!("{{ servers = ['{address}'] }}")),
        )?;
        laptop.connect();
        laptop.works(&lab, "10.10.2.20").context(command)?;
        ensure!(logged(&dnsmasq, "DHCPACK")? > 0, "the server was not asked");
        laptop.charon.terminate("home")?;
    }
    lab.passed();
    Ok(())
}
