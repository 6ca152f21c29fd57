//! Measures what one user's flood of UDP flows does to the members and to another user.

use super::{G, install, set_up};
use crate::{binaries, measure::say};
use anyhow::Context;
use evergate_cluster_tests::cluster::{MEMBERS, Pace, Trio, host};
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::inner::TcpConnections;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::lab::{PROTECTED, inside};
use evergate_cluster_tests::member::WITH_FENCER;
use evergate_cluster_tests::pings::Pings;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, secs};
use std::net::{IpAddr, UdpSocket};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The number of the peer that floods.
const FLOODER: u8 = 3;

/// The number of flows that differ only in their destination port.
const PORTS: u16 = 50_000;

/// Datagrams that are sent without a pause.
const BURST: u32 = 100;

/// The time between messages on a busy connection.
const BUSY: Duration = secs(2);

/// No flow of the flood expires, so the table fills on a slow machine too.
const LONG_TIMEOUT: &str = "net.netfilter.nf_conntrack_udp_timeout=600";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of UDP flows, of one datagram each
    #[arg(default_value_t = 1_000_000)]
    flows: u32,
    /// New flows per second
    #[arg(long, default_value_t = 15_000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Number of TCP connections that the other user opens before the flood, and again after it
    #[arg(long, default_value_t = 500)]
    connections: usize,
    #[command(flatten)]
    gateway: binaries::Gateway,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    args.gateway.release()?;
    install("conntrack")?;
    let second = Connection::peer(FLOODER, V4);
    let mut trio = set_up(Pace::Usual, |c| c.tables = second.mirrored().toml())?;
    trio.on_all_hosts(&["sysctl", "-qw", LONG_TIMEOUT])?;
    trio.start_members(&[WITH_FENCER])?;
    trio.up(G)?;
    let its_host = trio.lab.add_peer(FLOODER)?;
    let its_connections = std::slice::from_ref(&second);
    let flooder = StrongSwan::start(&trio.lab, &its_host, Esp::InUdp, its_connections)?;
    flooder.initiate(&second.name, &second.name)?;
    let earlier = trio.connect(V4, args.connections, BUSY)?;
    let pings = Pings::start(&trio.lab, "peer1", PROTECTED[0], "0.02")?;
    say("| when | member | role | entries | RSS, MiB | peak, MiB | leases expired | alerts |")?;
    say(&format!("{}|", "| --- ".repeat(8)))?;
    print_members(&mut trio, "before")?;

    let took = trio.lab.on(&its_host, || flood(args.flows, args.rate))?;
    print_members(&mut trio, "after")?;
    let (sent, arrived) = (args.flows, unanswered_datagrams(&trio)?);
    say(&format!(
        "\n{arrived} of {sent} flows arrived in {took:.0?}"
    ))?;
    let (answered, lost) = (pings.answered()?, pings.lost()?);
    say(&format!(
        "the other user's pings: {answered} answered, {lost} lost"
    ))?;
    let owner = trio.active(G)?;
    say(&format!(
        "the doctor: {}",
        trio.members[owner].ctl(&["doctor"])?
    ))?;

    let later = trio.connect(V4, args.connections, BUSY)?;
    sleep(secs(1));
    trio.members[owner].kill9()?;
    trio.active(G)?;
    print_outcome("before", &earlier)?;
    print_outcome("after", &later)?;
    trio.lab.passed();
    Ok(())
}

/// Sends one datagram for each flow, and returns the time that it took.
fn flood(flows: u32, rate: u32) -> Result<Duration> {
    let (from, to): (IpAddr, IpAddr) = (inside(FLOODER)[0].parse()?, PROTECTED[0].parse()?);
    let (started, mut sent) = (Instant::now(), 0_u32);
    for source in 20_000..u16::MAX {
        let socket = UdpSocket::bind((from, source))?;
        for destination in 1..=PORTS {
            if sent == flows {
                return Ok(started.elapsed());
            }
            if sent.is_multiple_of(BURST) {
                sleep((secs(1) * sent / rate).saturating_sub(started.elapsed()));
            }
            socket.send_to(&[0], (to, destination))?;
            sent += 1;
        }
    }
    anyhow::bail!("there are no ports for {flows} flows")
}

/// The number of datagrams that the protected host has received for closed ports.
fn unanswered_datagrams(trio: &Trio) -> Result<u64> {
    let counters = trio.lab.exec("host", &["cat", "/proc/net/snmp"])?;
    let udp = counters.lines().rfind(|line| line.starts_with("Udp: "));
    let no_ports = udp.and_then(|line| line.split(' ').nth(2));
    Ok(no_ports.context("no UDP counters")?.parse()?)
}

fn print_members(trio: &mut Trio, when: &str) -> Result<()> {
    let owner = trio.active(G)?;
    for n in 0..MEMBERS {
        let role = if n == owner { "owner" } else { "standby" };
        let entries = trio.lab.exec(&host(n), &["conntrack", "-C"])?;
        let pid = trio.members[n].process()?.pid();
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let mib = |key: &str| -> Result<u64> {
            let mut words = status.split_whitespace().skip_while(|word| *word != key);
            Ok(words.nth(1).context("no memory")?.parse::<u64>()? / 1024)
        };
        let log = trio.members[n].log()?;
        let logged = |event: &str| log.matches(&format!("event=\"{event}\"")).count();
        say(&format!(
            "| {when} | m{} | {role} | {} | {} | {} | {} | {} |",
            n + 1,
            entries.trim(),
            mib("VmRSS:")?,
            mib("VmHWM:")?,
            logged("lease-expired"),
            logged("stream-incomplete")
        ))?;
    }
    Ok(())
}

fn print_outcome(when: &str, connections: &TcpConnections) -> Result<()> {
    let outcome = connections.probe(secs(30))?;
    say(&format!(
        "connections from {when} the flood, after a kill: {} survived, {} reset, {} hung",
        outcome.survived, outcome.reset, outcome.hung
    ))
}
