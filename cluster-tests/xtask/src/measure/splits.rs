//! Measures what a tunnel loses in faults that touch only the other members, the paths to them, or
//! disks. One box has none of these, so one strongSwan shows what the lab itself costs.

use super::{ms, results::Results};
use crate::binaries;
use anyhow::Context;
use evergate_cluster_tests::cluster::{Conditions, MEMBERS, Network, Pace, Trio};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::ecmp::{Ecmp, Gateways};
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::lab::{Lab, PROTECTED, inside};
use evergate_cluster_tests::member::binary;
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::{AS_IMPATIENT_AS_ANDROID, Esp, StrongSwan};
use evergate_cluster_tests::{Result, millis, secs};
use std::{fs, thread::sleep, time::Duration};

const G: &str = "g1";
const OWNER: usize = 0;
const STANDBY: usize = 1;

const ONE_BOX: &str = "one strongSwan";

/// The duration of most faults. Android gives up within it.
const SHORT: Duration = secs(20);

/// The time for which traffic is counted after a repair.
const AFTERWARDS: Duration = secs(8);

/// The figures of one fault.
type Figures = Vec<(&'static str, f64)>;

/// Measures one fault with one build.
type Fault = fn(Build<'_>) -> Result<Figures>;

const FAULTS: [(&str, Fault); 5] = [
    ("two rooms", two_rooms),
    ("inner switch", inner_switch),
    ("no carrier", no_carrier),
    ("disks hang", disks_hang),
    ("members' switch", members_switch),
];

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// An earlier evergate binary to compare with, whose `init` sets up one path between members
    #[arg(long, value_name = "FILE")]
    old_binary: Option<String>,
    #[command(flatten)]
    gateway: binaries::Gateway,
}

#[derive(Clone, Copy)]
struct Build<'a> {
    name: &'a str,
    program: &'a str,
    has_second_path: bool,
}

impl Build<'_> {
    /// Starts a cluster with a tunnel at [`OWNER`].
    fn start(self, mut trio: Trio, env: &[(&str, &str)]) -> Result<Trio> {
        self.install(&mut trio);
        trio.start_members(env)?;
        trio.move_to(OWNER, G, OWNER)?;
        trio.up(G)?;
        trio.is_well(OWNER)?;
        Ok(trio)
    }

    fn install(self, trio: &mut Trio) {
        for member in &mut trio.members {
            member.use_program(self.program);
        }
    }
}

pub(super) fn run(args: &Args, results: &mut Results) -> Result<()> {
    args.gateway.for_drills()?;
    let program = &binary()?;
    let mut builds = vec![Build {
        name: "this build",
        program,
        has_second_path: true,
    }];
    builds.extend(args.old_binary.as_deref().map(|program| Build {
        name: "the earlier build",
        program,
        has_second_path: false,
    }));
    let mut all = vec![ONE_BOX.to_owned()];
    results.at_once(&all, |_| one_box());
    for (name, fault) in FAULTS {
        let cases = Vec::from_iter(builds.iter().map(|build| format!("{name}, {}", build.name)));
        results.at_once(&cases, |case| fault(builds[case]));
        all.extend(cases);
    }
    results.print_each(&all)
}

fn two_rooms(build: Build<'_>) -> Result<Figures> {
    let trio = Trio::with_defaults()?;
    // As `ctl site add` writes it. The other faults end before a liveness check.
    trio.configure_all("connections.c1", "dpd_delay = '30s'")?;
    split(build.start(trio, &[])?, &Network::ALL, secs(240))
}

fn inner_switch(build: Build<'_>) -> Result<Figures> {
    let trio = build.start(Trio::with_defaults()?, &[])?;
    split(trio, &[Network::Inner, Network::Members], SHORT)
}

fn no_carrier(build: Build<'_>) -> Result<Figures> {
    let trio = Trio::with_defaults()?;
    trio.make_arbiter(true)?;
    let trio = build.start(trio, &[])?;
    trio.lab
        .ip("inet", &format!("link set p{} down", 11 + STANDBY))?;
    split(trio, &[Network::Members], SHORT)
}

fn split(trio: Trio, networks: &[Network], time: Duration) -> Result<Figures> {
    of_cluster(trio, |trio| {
        trio.split(OWNER, networks)?;
        sleep(time);
        trio.repair()
    })
}

fn disks_hang(build: Build<'_>) -> Result<Figures> {
    let trio = Trio::with_defaults_but(AS_IMPATIENT_AS_ANDROID)?;
    let library = Conditions::default().library(&trio)?;
    let file = trio.lab.dir().join("hangs");
    let file = file.to_str().context("path")?;
    let trio = build.start(trio, &[("LD_PRELOAD", &library), ("SYNC_HANGS", file)])?;
    of_cluster(trio, |trio| {
        fs::write(file, "")?;
        trio.peer.rekey_child(C1)?;
        sleep(SHORT);
        Ok(fs::remove_file(file)?)
    })
}

fn members_switch(build: Build<'_>) -> Result<Figures> {
    let mut ecmp = Ecmp::unstarted(
        Pace::Usual,
        MEMBERS,
        Gateways::Shared,
        Esp::InUdp,
        |_, _| Ok(()),
    )?;
    build.install(&mut ecmp.trio);
    if build.has_second_path {
        ecmp.trio.add_second_path()?;
    }
    ecmp.start(&[])?;
    // The packets to the peer are relayed.
    ecmp.route_outer(&[OWNER])?;
    ecmp.route_inner("10.0.0.0/8", &[STANDBY])?;
    ecmp.trio.peer.initiate(C1, C1)?;
    of_cluster(ecmp.trio, |trio| {
        trio.lab.ip("gw", "link set raft down")?;
        sleep(SHORT);
        trio.lab.ip("gw", "link set raft up")
    })
}

fn of_cluster(mut trio: Trio, fault: impl FnOnce(&Trio) -> Result<()>) -> Result<Figures> {
    let figures = measure(&trio.lab, &trio.peer, || fault(&trio))?;
    trio.lab.passed();
    Ok(figures)
}

/// A rekey is all that reaches one box of these faults.
fn one_box() -> Result<Figures> {
    let swanctl = |peer: &str, gw: &str| {
        format!(
            "connections {{\n{C1} {{\n{peer}_addrs = 192.0.2.1\n{gw}_addrs = 192.0.2.2\n\
             local {{\nauth = psk\n}}\nremote {{\nauth = psk\n}}\n\
             children {{\n{C1} {{\n{peer}_ts = {}\n{gw}_ts = 10.10.2.0/24\n}}\n}}\n}}\n}}\n\
             secrets {{\nike {{\nsecret = 5d0e7a41c98b2f63\n}}\n}}\n",
            inside(1)[0]
        )
    };
    let mut lab = Lab::new(1500)?;
    lab.add_peer(1)?;
    let gateway = StrongSwan::shipped(&lab, "gw", Esp::InUdp, &swanctl("remote", "local"))?;
    let peer = StrongSwan::shipped(&lab, "peer1", Esp::InUdp, &swanctl("local", "remote"))?;
    peer.initiate(C1, C1)?;
    let figures = measure(&lab, &peer, || peer.rekey_child(C1))?;
    drop((gateway, peer));
    lab.passed();
    Ok(figures)
}

/// Sends 100 datagrams a second each way, around a `fault` that ends with its repair.
fn measure(lab: &Lab, peer: &StrongSwan, fault: impl FnOnce() -> Result<()>) -> Result<Figures> {
    let before = Spis::of(&peer.sas()?);
    let [far, _] = inside(1);
    let flow = Flow::start(
        lab,
        ("peer1", &far),
        ("host", PROTECTED[0]),
        millis(10),
        200,
    )?;
    flow.runs(400, secs(20))?;
    fault()?;
    sleep(AFTERWARDS);
    let is_kept = flow.runs(10, secs(1)).is_ok() && Spis::of(&peer.sas()?).ike == before.ike;
    let report = flow.stop();
    let forth = &report.forth;
    let back = &report.back;
    Ok(vec![
        ("tunnels lost", f64::from(!is_kept)),
        ("datagrams sent", (forth.sent + back.sent) as f64),
        ("datagrams lost", (forth.lost + back.lost) as f64),
        (
            "longest gap, ms",
            ms(forth.longest_gap.max(back.longest_gap)),
        ),
    ])
}
