//! The cost of clients that connect to three members at once, each up to its first answered packet.
//!
//! The members have their default limits, apart from those for one address, since all clients come
//! from one. An established tunnel carries a steady flow meanwhile.

use super::{Args, PATIENCE, settle};
use crate::measure::{
    ms, reported,
    results::{Line, Results, Target, Turn},
};
use anyhow::ensure;
use evergate_cluster_tests::cluster::{MEMBERS, Pace};
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::crowd::Crowd;
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::lab::{Family, PROTECTED, inside};
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, millis, secs};

/// The number of clients with which the many are compared.
const FEW: u32 = 1000;

const CPU: &str = "CPU ms of all members for each";

pub(super) fn measure(args: &Args, results: &mut Results) -> Vec<Line> {
    let sizes = [FEW, args.clients];
    let cases = sizes.map(|size| format!("{size} clients at once"));
    results.rounds(args.rounds, &cases, |turn| round(sizes[turn.case], turn));
    let mut lines = results.lines(&cases[1], Some(&cases[0]));
    for line in lines.iter_mut().filter(|line| line.own.figure == CPU) {
        line.target = Some(Target::AtMost(1.5));
    }
    lines
}

fn round(clients: u32, turn: &mut Turn<'_>) -> Result<()> {
    let probe = Connection::peer(3, Family::V4);
    // The clients share the machine with the members, and leave little CPU time for leases.
    let mut crowd = Crowd::unstarted(Pace::Patient, 1, |peers| {
        peers.limits = "cookie_threshold_ip = 0\nblock_threshold = 0".into();
        peers.tables = probe.mirrored().toml();
    })?;
    crowd.run()?;
    let host = crowd.lab.add_peer(3)?;
    let prober = Member::start(&crowd.lab, &host, std::slice::from_ref(&probe), &[])?;
    prober.initiate(&probe.name, &probe.name)?;
    let owner = crowd.place(true)?;
    let mut peers = crowd.bench("scale", &["--count", "1", "--timeout", "1800"])?;
    peers.line(secs(60))?;
    let pids = (0..MEMBERS).map(|n| crowd.pid(n));
    let pids = pids.collect::<Result<Vec<_>>>()?;
    let ends = (("peer3", &*inside(3)[0]), ("host", PROTECTED[0]));
    let flow = Flow::start(&crowd.lab, ends.0, ends.1, millis(10), 200)?;
    flow.runs(10, secs(60))?;

    let before = settle(&pids)?;
    peers.say(&format!("storm {clients} {}", PROTECTED[0]))?;
    let storm = peers.line(PATIENCE)?;
    let used = settle(&pids)?.cpu - before.cpu;
    let longest = flow.delays().into_iter().map(|(_, delay)| delay).max();
    let report = flow.stop();

    turn.add(CPU, ms(used) / f64::from(clients))?;
    turn.add("until all are answered, s", reported(&storm, "/seconds")?)?;
    turn.add("attempts that gave up", reported(&storm, "/failed")?)?;
    turn.add("requests sent again", reported(&storm, "/retransmits")?)?;
    let lost = report.forth.lost + report.back.lost;
    turn.add("packets lost in the established tunnel", lost as f64)?;
    turn.add("its longest delay, ms", ms(longest.unwrap_or_default()))?;
    ensure!(
        storm["succeeded"] == clients && storm["deleted"] == 0,
        "{storm}"
    );
    ensure!(crowd.active()? == owner, "the gateway has moved meanwhile");
    crowd.lab.passed();
    Ok(())
}
