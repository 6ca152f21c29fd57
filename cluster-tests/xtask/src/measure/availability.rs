//! Measures what peers lose while a cluster has no majority, and when an owner is cut off.
//!
//! The peer is strongSwan as shipped.

use super::results::{Results, Turn};
use crate::binaries;
use evergate_cluster_tests::cluster::{MEMBERS, Trio};
use evergate_cluster_tests::lab::{Family::V4, Lab, PROTECTED};
use evergate_cluster_tests::member::binary;
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, millis, secs, until};
use std::{
    net::UdpSocket,
    thread,
    time::{Duration, Instant},
};

const G: &str = "g1";
const SECRET: &str = "7c1f0b9e54d2a86f3e90c4b7d15a62f8";

// The cases. The name of the last one is its setting.
const NEW: &str = "three members";
const OLD: &str = "the earlier build";
const ONE_BOX: &str = "one strongSwan";
const STOPPING: &str = "without_quorum = 'stop'";

/// Time for which traffic is counted after the majority's return. strongSwan repeats a refused
/// rekey within it.
const AFTERWARDS: Duration = Duration::from_secs(40);

/// The figures of one outage.
type Figures = Vec<(&'static str, f64)>;

/// The tunnels, and the time without a majority.
#[derive(Clone, Copy)]
struct Outage {
    tunnels: u8,
    lasts: Duration,
}

impl Outage {
    /// The swanctl.conf of the peer, or of a gateway. Each Child SA is due for a rekey in the
    /// second half of the outage, and its lifetime outlasts the measurement.
    fn swanctl(self, is_peer: bool) -> String {
        let rekey = self.lasts.as_secs();
        let life = 3600 + self.lasts.as_secs();
        let spread = rekey / 2;
        let [peer, gw] = if is_peer {
            ["local", "remote"]
        } else {
            ["remote", "local"]
        };
        let times = match is_peer {
            true => format!("rekey_time = {rekey}\nlife_time = {life}\nrand_time = {spread}\n"),
            false => String::new(),
        };
        let connection = |n| {
            format!(
                "t{n} {{\n{peer}_addrs = 192.0.2.1\n{gw}_addrs = 192.0.2.2\ndpd_delay = 30s\n\
                 {peer} {{\nauth = psk\nid = t{n}.test\n}}\n{gw} {{\nauth = psk\nid = gw.test\n}}\n\
                 children {{\nt{n} {{\n{peer}_ts = 10.20.0.{n}\n{gw}_ts = 10.10.2.0/24\n{times}}}\n}}\n}}\n"
            )
        };
        let all: String = (1..=self.tunnels).map(connection).collect();
        format!("connections {{\n{all}}}\nsecrets {{\nike {{\nsecret = {SECRET}\n}}\n}}\n")
    }

    fn toml(self) -> String {
        let connection = |n| {
            format!(
                "[connections.t{n}]\nlocal_addrs = ['192.0.2.2']\ndpd_delay = '30s'\n\
                 local = {{ auth = 'psk', id = 'gw.test' }}\nremote = {{ auth = 'psk', id = 't{n}.test' }}\n\
                 children.net = {{ local_ts = ['10.10.2.0/24'], remote_ts = ['10.20.0.{n}/32'] }}\n\
                 [secrets.t{n}]\nids = ['gw.test', 't{n}.test']\nsecret = '{SECRET}'\n"
            )
        };
        (1..=self.tunnels).map(connection).collect()
    }

    fn of_cluster(self, program: &str) -> Result<Figures> {
        let mut trio = Trio::with_defaults()?;
        for member in &mut trio.members {
            member.use_program(program);
            member.reconfigure("[gateways.g1]", &(self.toml() + "[gateways.g1]"))?;
        }
        trio.start_members(&[])?;
        let owner = trio.active(G)?;
        let switch = |state: &str| trio.lab.ip("gw", &format!("link set raft {state}"));
        let mut figures = self.measure(&trio.lab, &trio.peer, switch)?;
        let has_moved = trio.active(G)? != owner;
        figures.push(("moves of the gateway", f64::from(has_moved)));
        trio.finish()?;
        Ok(figures)
    }

    /// One box has no switch between members that could fail.
    fn of_one_box(self) -> Result<Figures> {
        let mut lab = Lab::new(1500)?;
        lab.add_peer(1)?;
        let gateway = StrongSwan::shipped(&lab, "gw", Esp::InUdp, &self.swanctl(false))?;
        let peer = StrongSwan::shipped(&lab, "peer1", Esp::InUdp, &self.swanctl(true))?;
        let figures = self.measure(&lab, &peer, |_| Ok(()))?;
        drop((gateway, peer));
        lab.passed();
        Ok(figures)
    }

    fn measure(
        self,
        lab: &Lab,
        peer: &StrongSwan,
        switch: impl Fn(&str) -> Result<()>,
    ) -> Result<Figures> {
        peer.load_text(&self.swanctl(true))?;
        let bind = |host, address: &str| lab.on(host, || Ok(UdpSocket::bind((address, 7))?));
        let mut clients = Vec::new();
        for n in 1..=self.tunnels {
            lab.ip("peer1", &format!("addr add 10.20.0.{n}/32 dev lo"))?;
            clients.push(bind("peer1", &format!("10.20.0.{n}"))?);
        }
        for n in 1..=self.tunnels {
            peer.initiate_within(&format!("t{n}"), 60)?;
        }
        let server = bind("host", PROTECTED[0])?;
        let before = Spis::of(&peer.sas()?);
        switch("down")?;
        // A tenth of the tunnels is idle, since only those have liveness checks.
        let during = echo(&clients[clients.len() / 10..], &server, self.lasts)?;
        switch("up")?;
        let afterwards = echo(&clients, &server, AFTERWARDS)?;
        let after = Spis::of(&peer.sas()?);
        let counts = [
            ("sent in the outage", during.sent),
            ("lost in the outage", during.lost),
            ("sent after it", afterwards.sent),
            ("lost after it", afterwards.lost),
            ("IKE SAs before", before.ike.len()),
            ("IKE SAs kept", after.ike.intersection(&before.ike).count()),
            (
                "Child SAs rekeyed",
                after.child.difference(&before.child).count(),
            ),
            ("rekeys refused", peer.logged("N(TEMP_FAIL)")?),
            ("liveness checks", peer.logged("sending DPD request")?),
        ];
        Ok(counts.map(|(figure, count)| (figure, count as f64)).into())
    }
}

/// Numbers of datagrams.
struct Datagrams {
    sent: usize,
    lost: usize,
}

/// Sends about two datagrams a second from each client, and counts those that are not echoed.
fn echo(clients: &[UdpSocket], server: &UdpSocket, time: Duration) -> Result<Datagrams> {
    clients
        .iter()
        .chain([server])
        .try_for_each(|socket| socket.set_nonblocking(true))?;
    let pause = millis(500) / u32::try_from(clients.len())?;
    let end = Instant::now() + time;
    let mut sent: usize = 0;
    let mut echoed = 0;
    let turns = clients.iter().cycle();
    for client in turns.take_while(|_| Instant::now() < end + secs(2)) {
        if Instant::now() < end {
            // A datagram for which the peer has no tunnel is lost like any other.
            let _ = client.send_to(&[0; 100], server.local_addr()?);
            sent += 1;
        }
        thread::sleep(pause);
        while let Ok((_, from)) = server.recv_from(&mut [0; 100]) {
            let _ = server.send_to(&[0; 100], from);
        }
        while client.recv(&mut [0; 100]).is_ok() {
            echoed += 1;
        }
    }
    let lost = sent.saturating_sub(echoed);
    Ok(Datagrams { sent, lost })
}

/// Adds the datagrams that each cut of the owner costs, at one each way every 2 ms.
fn cut_off(program: &str, settings: &str, cuts: usize, turn: &mut Turn<'_>) -> Result<()> {
    let mut trio = Trio::with_defaults()?;
    for member in &mut trio.members {
        member.use_program(program);
        member.reconfigure("[cluster]", &format!("[cluster]\n{settings}"))?;
    }
    trio.start_members(&[])?;
    trio.up(G)?;
    for _ in 0..cuts {
        let owner = trio.active(G)?;
        let flow = trio.traffic(V4, 2)?;
        flow.runs(500, secs(10))?;
        trio.cut(owner, true)?;
        until(secs(20), "another member serves", || {
            Ok(trio.serves((owner + 1) % MEMBERS, G)? || trio.serves((owner + 2) % MEMBERS, G)?)
        })?;
        flow.runs(500, secs(10))?;
        let report = flow.stop();
        let lost = report.forth.lost + report.back.lost;
        turn.add("lost when the owner is cut off", lost as f64)?;
        trio.cut(owner, false)?;
        trio.is_well(owner)?;
    }
    trio.finish().map(drop)
}

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Duration of the time without a majority
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    outage: u64,
    /// Number of tunnels
    #[arg(long, default_value_t = 200)]
    tunnels: u8,
    /// Number of times that an owner is cut off
    #[arg(long, default_value_t = 5)]
    cuts: usize,
    /// An earlier evergate binary to compare with
    #[arg(long, value_name = "FILE")]
    old_binary: Option<String>,
    #[command(flatten)]
    gateway: binaries::Gateway,
}

pub(super) fn run(args: &Args, results: &mut Results) -> Result<()> {
    args.gateway.for_drills()?;
    let outage = Outage {
        tunnels: args.tunnels,
        lasts: secs(args.outage),
    };
    let new = binary()?;
    let old = args.old_binary.as_deref();
    let mut cases = vec![ONE_BOX, NEW];
    cases.extend(old.map(|_| OLD));
    let program = |case: &str| old.filter(|_| case == OLD).unwrap_or(&new);
    results.at_once(&cases, |case| match cases[case] {
        ONE_BOX => outage.of_one_box(),
        case => outage.of_cluster(program(case)),
    });
    // One box has no owner that could be cut off.
    cases[0] = STOPPING;
    results.rounds(1, &cases, |turn| match cases[turn.case] {
        STOPPING => cut_off(&new, STOPPING, args.cuts, turn),
        case => cut_off(program(case), "", args.cuts, turn),
    });
    let mut lines = results.lines(NEW, Some(ONE_BOX));
    lines.extend(results.lines(STOPPING, None));
    lines.extend(results.lines(OLD, Some(ONE_BOX)));
    results.print(&lines)
}
