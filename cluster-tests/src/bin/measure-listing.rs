//! Measures what listing many IKE SAs costs a member and the traffic through it.
//! `cluster-tests/measure-listing` builds and starts it.

use anyhow::ensure;
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::crowd::Crowd;
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::lab::{Family, Lab, PROTECTED, inside};
use evergate_cluster_tests::member::{Member, binary};
use evergate_cluster_tests::process::Process;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, millis, secs};
use evergate_testkit::usage::Usage;
use std::io::Write;
use std::time::{Duration, Instant};

/// Pairs of a listing and as long a time without one.
const ROUNDS: usize = 5;
/// Interval between the datagrams of the flow, in each direction.
const INTERVAL: Duration = Duration::from_micros(500);
/// Interval at which the member's memory is read.
const SAMPLING: Duration = Duration::from_millis(20);

fn main() -> Result<()> {
    let count = std::env::args().nth(1).unwrap_or_else(|| "100000".into());
    let mut lab = Lab::new(1500)?;
    lab.add_peer(1)?;
    let host = lab.add_peer(3)?;
    let probe = Connection::peer(3, Family::V4);
    let connections = [Crowd::peers().mirrored(), probe.mirrored()];
    let member = Member::start(&lab, "gw", &connections, &[])?;
    let peer = Member::start(&lab, &host, std::slice::from_ref(&probe), &[])?;
    peer.initiate(&probe.name, &probe.name)?;
    let mut crowd = Crowd {
        members: vec![member],
        lab,
        gateway: String::new(),
    };
    let arguments = [
        "--count",
        &count,
        "--concurrency",
        "32",
        "--timeout",
        "3600",
    ];
    let mut peers = crowd.bench("scale", &arguments)?;
    peers.line(secs(3600))?;
    // A snapshot may still be in progress.
    std::thread::sleep(secs(3));
    let mut out = std::io::stdout();
    writeln!(
        out,
        "{} IKE SAs, {} KiB resident",
        crowd.sas(0)?.0,
        Usage::of(&[crowd.pid(0)?])?.rss_kib
    )?;
    writeln!(
        out,
        "listing  seconds  member's CPU s  KiB more  longest gap ms  lost"
    )?;
    for _ in 0..ROUNDS {
        let took = round(&mut crowd, &host, None)?;
        round(&mut crowd, &host, Some(took))?;
    }
    crowd.lab.passed();
    Ok(())
}

/// Runs traffic beside a listing, or for as long as `idle` says without one. Returns the time.
fn round(crowd: &mut Crowd, host: &str, idle: Option<Duration>) -> Result<Duration> {
    let pids = [crowd.pid(0)?];
    let flow = Flow::start(
        &crowd.lab,
        (host, &inside(3)[0]),
        ("host", PROTECTED[0]),
        INTERVAL,
        200,
    )?;
    std::thread::sleep(millis(50));
    let (before, began) = (Usage::of(&pids)?, Instant::now());
    let socket = crowd.members[0]
        .dir()
        .join("admin.sock")
        .display()
        .to_string();
    // The client would be on another machine, so it gets only the time that is left over.
    let command = [
        "chrt",
        "--idle",
        "0",
        &binary()?,
        "ctl",
        "--socket",
        &socket,
        "sas",
    ];
    let output = crowd.lab.dir().join("listing");
    let mut client = idle
        .is_none()
        .then(|| Process::start(&command, &[], &output))
        .transpose()?;
    let mut peak = before.rss_kib;
    while began.elapsed() < idle.unwrap_or(secs(3600)) {
        peak = peak.max(Usage::of(&pids)?.rss_kib);
        if let Some(status) = client.as_mut().map(Process::ended).transpose()?.flatten() {
            ensure!(status.success(), "the listing failed: {status}");
            break;
        }
        std::thread::sleep(SAMPLING);
    }
    let (took, cpu) = (began.elapsed(), Usage::of(&pids)?.cpu - before.cpu);
    let report = flow.stop();
    writeln!(
        std::io::stdout(),
        "{:>7}{:>9.2}{:>16.2}{:>10}{:>16.1}{:>6}",
        if idle.is_some() { "no" } else { "yes" },
        took.as_secs_f64(),
        cpu.as_secs_f64(),
        peak - before.rss_kib,
        report
            .forth
            .longest_gap
            .max(report.back.longest_gap)
            .as_secs_f64()
            * 1000.0,
        report.forth.lost + report.back.lost,
    )?;
    Ok(took)
}
