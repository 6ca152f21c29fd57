//! Connections inside a tunnel survive moves and kills, through a stateful firewall and through
//! masquerading.

use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::{MEMBERS, Pace, Trio, host};
use evergate_cluster_tests::inner::{TcpConnections, UdpConnection};
use evergate_cluster_tests::lab::Family::{V4, V6};
use evergate_cluster_tests::lab::{GATEWAY_INSIDE, PROTECTED, inside};
use evergate_cluster_tests::prometheus::Prometheus;
use evergate_cluster_tests::{Result, secs, until};
use std::time::Duration;

const G: &str = "g1";

/// The number of TCP connections in each family.
const COUNT: usize = 100;

/// The time between messages on a busy connection.
const BUSY: Duration = secs(2);

/// Far more than a TCP window, so that the windows in a former owner's entries are out of date.
const BULK: usize = 1 << 20;

/// Starts a cluster with these lines in these tables, and a tunnel. Also returns the members'
/// indices, with the owner's first.
fn start(settings: &[(&str, &str)]) -> Result<(Trio, [usize; MEMBERS])> {
    let mut trio = Trio::with_firewalls(Pace::Patient, |_| {})?;
    for (table, line) in settings {
        trio.configure_all(table, line)?;
    }
    trio.serve_metrics()?;
    trio.start_members(&[])?;
    trio.up(G)?;
    let owner = trio.active(G)?;
    Ok((trio, [0, 1, 2].map(|n| (owner + n) % MEMBERS)))
}

/// TCP connections and a UDP flow, in IPv4 and in IPv6.
struct Traffic {
    tcp: [TcpConnections; 2],
    udp: [UdpConnection; 2],
}

impl Traffic {
    fn open(trio: &Trio) -> Result<Self> {
        let clients = inside(1);
        let udp = |n: usize| {
            UdpConnection::open(&trio.lab, ("peer1", &*clients[n]), ("host", PROTECTED[n]))
        };
        Ok(Self {
            tcp: [
                trio.connect(V4, COUNT, BUSY)?,
                trio.connect(V6, COUNT, BUSY)?,
            ],
            udp: [udp(0)?, udp(1)?],
        })
    }

    /// The clients' addresses, as the servers see them.
    fn sources(&self) -> [String; 2] {
        self.udp.each_ref().map(|udp| udp.source().to_string())
    }

    fn survived(&self, what: &str) -> Result<()> {
        self.udp.iter().try_for_each(|udp| udp.survived(what))?;
        self.tcp.iter().try_for_each(|tcp| tcp.survived(what))
    }

    fn is_tracked_by(&self, trio: &Trio, n: usize) -> Result<()> {
        for (tcp, udp) in self.tcp.iter().zip(&self.udp) {
            trio.tracks(n, tcp.port(), COUNT)?;
            trio.tracks(n, udp.port(), 1)?;
        }
        Ok(())
    }

    /// Moves the gateway without waiting for the copies, which is the handover's duty.
    fn moves_and_returns(&self, trio: &Trio, from: usize, to: usize) -> Result<()> {
        move_gateway(trio, to)?;
        self.survived("a move")?;
        self.tcp[0].push(BULK)?;
        move_gateway(trio, from)?;
        self.survived("a move back")
    }

    /// Kills the owner when its only possible successor has just started with an empty table.
    fn outlives_the_owner(&self, trio: &mut Trio, members: [usize; MEMBERS]) -> Result<()> {
        let [owner, other, successor] = members;
        trio.members[successor].kill9()?;
        trio.lab.exec(&host(successor), &["conntrack", "-F"])?;
        trio.start_again(successor)?;
        trio.has_caught_up(successor)?;
        self.is_tracked_by(trio, successor)?;
        let drained = format!("m{}", other + 1);
        trio.members[other].ctl(&["drain", &drained])?;
        trio.members[owner].kill9()?;
        ensure!(trio.active(G)? == successor, "a drained member took over");
        self.survived("a kill")?;
        trio.members[other].ctl(&["drain", &drained, "--undo"])?;
        Ok(())
    }

    /// Closes the TCP connections, and waits until a standby has forgotten them.
    fn closes_and_is_forgotten_by(self, trio: &Trio, standby: usize) -> Result<()> {
        self.is_tracked_by(trio, standby)?;
        for tcp in self.tcp {
            let port = tcp.port();
            tcp.close()?;
            trio.tracks(standby, port, 0)?;
        }
        Ok(())
    }
}

fn move_gateway(trio: &Trio, to: usize) -> Result<()> {
    trio.move_to(to, G, to)?;
    until(secs(20), "the successor serves", || trio.serves(to, G))
}

/// Idle connections that a member tracks, but that are in no tunnel: its host's own, and those that
/// it forwards between two local networks.
struct Bystanders {
    member: usize,
    all: [TcpConnections; 2],
}

impl Bystanders {
    fn open(trio: &Trio, member: usize) -> Result<Self> {
        let lab = &trio.lab;
        let number = 11 + member;
        let own = format!("10.10.2.{number}");
        let server = ("host", PROTECTED[0]);
        lab.ip("gw", "addr add 10.77.0.1/24 dev raft")?;
        lab.ip(
            "gw",
            &format!("route add 10.10.2.0/24 via 10.77.0.{number}"),
        )?;
        lab.ip("host", &format!("route add 10.77.0.1 via {own}"))?;
        let all = [
            TcpConnections::open(lab, (&*host(member), &*own), server, 2, BUSY)?,
            TcpConnections::open(lab, ("gw", "10.77.0.1"), server, 2, BUSY)?,
        ];
        Ok(Self { member, all })
    }

    /// Checks that the member has their entries with the kernel's timeout of days, and that no
    /// other member has them.
    fn are_left_alone(&self, trio: &Trio) -> Result<()> {
        for connections in &self.all {
            for n in 0..MEMBERS {
                let entries = trio.tracked(n, connections.port())?;
                let expected = if n == self.member { 2 } else { 0 };
                ensure!(entries.len() == expected, "m{}: {entries:?}", n + 1);
                for entry in entries {
                    let timeout = entry.split_whitespace().nth(2).context("no timeout")?;
                    ensure!(timeout.parse::<u32>()? > 3600, "{entry}");
                }
            }
            connections.survived("moves of the gateway")?;
        }
        Ok(())
    }
}

#[drill]
fn connections_survive_behind_a_firewall_and_other_entries_are_left_alone() -> Result<()> {
    let (mut trio, members) = start(&[])?;
    let [owner, other, _] = members;
    let bystanders = Bystanders::open(&trio, owner)?;
    let traffic = Traffic::open(&trio)?;
    assert_eq!(traffic.sources(), inside(1));
    traffic.moves_and_returns(&trio, owner, other)?;
    bystanders.are_left_alone(&trio)?;
    let all = f64::from(u32::try_from(2 * COUNT)?);
    for (n, role) in [(owner, "owned"), (other, "copy")] {
        let series = format!("streamed_entries{{kind=\"flows\",role=\"{role}\"}}");
        trio.has_metric(n, &series, all..all + 10.0)?;
    }
    traffic.outlives_the_owner(&mut trio, members)?;
    traffic.closes_and_is_forgotten_by(&trio, other)?;
    trio.finish().map(drop)
}

#[drill]
fn masqueraded_connections_survive() -> Result<()> {
    let (mut trio, members) = start(&[("dataplane", "masquerade = true")])?;
    let [owner, other, _] = members;
    let traffic = Traffic::open(&trio)?;
    assert_eq!(traffic.sources(), GATEWAY_INSIDE);
    traffic.moves_and_returns(&trio, owner, other)?;
    traffic.outlives_the_owner(&mut trio, members)?;
    traffic.closes_and_is_forgotten_by(&trio, other)?;
    trio.finish().map(drop)
}

/// Also shows that the firewall lets no connection of the other drills survive by itself.
#[drill]
fn without_conntrack_sync_no_connection_survives_a_move() -> Result<()> {
    let (mut trio, [owner, successor, _]) = start(&[])?;
    trio.members[successor].stop()?;
    trio.members[successor].reconfigure("[cluster]\n", "[cluster]\nconntrack_sync = false\n")?;
    trio.start_again(successor)?;
    let old = trio.connect(V4, 8, BUSY)?;
    trio.doctor_says(
        owner,
        &["takes no flows, because it has conntrack_sync = false"],
    )?;
    let target = format!("10.10.2.{}:9451", 11 + owner);
    Prometheus::start(&trio.lab, "host", &[target])?.fires(&trio.lab, &["StateNotReplicated"])?;
    let warnings = trio.members[owner]
        .log()?
        .matches("stream-incomplete")
        .count();
    ensure!(warnings == 1, "{warnings} warnings");
    move_gateway(&trio, successor)?;
    trio.connect(V4, 2, BUSY)?.close()?;
    let outcome = old.probe(secs(1))?;
    ensure!(outcome.survived == 0, "{outcome:?}");
    trio.tracks(successor, old.port(), 0)?;
    trio.finish().map(drop)
}
