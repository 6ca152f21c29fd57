//! A host's firewall stops the tunnels, and the doctor's commands cure that.

use super::{Services, Site, cluster, has, trace};
use anyhow::Context;
use evergate_cluster_tests::cluster::{MEMBERS, host};
use evergate_cluster_tests::host_firewall::HostFirewall;
use evergate_cluster_tests::lab::{Lab, PROTECTED, inside};
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::outage::{is_cleared, is_reported};
use evergate_cluster_tests::{Result, secs, until};

type Start = fn(&Lab, &str) -> Result<HostFirewall>;

/// The clients use the address family with the index `family`.
fn is_found_and_cured(
    lab: &Lab,
    member: &Member,
    firewalls: &[HostFirewall],
    family: usize,
) -> Result<()> {
    let services = Services::open(lab)?;
    let works = || services.office[family].works(lab);
    let doctor = is_reported(member, works)?.doctor;
    let clients = inside(1).into_iter().chain(PROTECTED.map(String::from));
    let all = Vec::from_iter(clients.zip(services.office.iter().chain(&services.branch)));
    for (client, service) in &all {
        has(
            &trace(member, &format!("{client} {}", service.address), false)?,
            "ENDS firewall",
        )?;
    }
    let commands = doctor
        .lines()
        .find_map(|line| line.split_once("on every member: "));
    let (_, commands) = commands.with_context(|| format!("no commands in {doctor}"))?;
    for firewall in firewalls {
        commands
            .split("; ")
            .try_for_each(|command| firewall.run(command).map(drop))?;
    }
    is_cleared(member, works)?;
    for (client, service) in &all {
        until(secs(30), "each service works", || service.works(lab))?;
        trace(member, &format!("{client} {}", service.address), true)?;
    }
    Ok(())
}

fn alone(start: Start, family: usize) -> Result<()> {
    let site = Site::start()?;
    is_found_and_cured(&site.lab, &site.member, &[start(&site.lab, "gw")?], family)?;
    site.finish()
}

fn in_a_cluster(start: Start, family: usize) -> Result<()> {
    let (mut trio, services) = cluster::start(&[])?;
    let firewalls: Result<Vec<_>> = (0..MEMBERS).map(|n| start(&trio.lab, &host(n))).collect();
    let firewalls = firewalls?;
    let standby = (trio.active(cluster::G)? + 1) % MEMBERS;
    is_found_and_cured(&trio.lab, &trio.members[standby], &firewalls, family)?;
    trio.move_to(standby, cluster::G, standby)?;
    is_cleared(&trio.members[standby], || {
        services.branch[family].works(&trio.lab)
    })?;
    drop(firewalls);
    trio.finish().map(drop)
}

#[drill(idle, everything)]
fn ufw_on_one_member() -> Result<()> {
    alone(HostFirewall::ufw, 1)
}

#[drill(long)]
fn ufw_on_a_cluster() -> Result<()> {
    in_a_cluster(HostFirewall::ufw, 0)
}

/// A reload of firewalld that waits for a CPU exceeds the timeout of D-Bus.
#[drill(timed, long)]
fn firewalld_on_one_member() -> Result<()> {
    alone(HostFirewall::firewalld, 1)
}

#[drill(everything, timed)]
fn firewalld_on_a_cluster() -> Result<()> {
    in_a_cluster(HostFirewall::firewalld, 0)
}

#[drill(idle, everything)]
fn the_rules_of_docker() -> Result<()> {
    alone(HostFirewall::as_docker, 0)
}
