//! Measures what listing many IKE SAs costs a member and the traffic through it.
//!
//! A machine delays some packets whatever runs on it. Listings therefore alternate with idle times
//! under one flow, and the delays of both kinds are set side by side.

use crate::binaries;
use anyhow::ensure;
use evergate_cluster_tests::crowd::Crowd;
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::lab::{PROTECTED, inside};
use evergate_cluster_tests::member::binary;
use evergate_cluster_tests::process::Process;
use evergate_cluster_tests::{Result, secs};
use evergate_testkit::usage::Usage;
use std::collections::BTreeMap;
use std::io::Write;
use std::ops::Range;
use std::time::Duration;

/// Pairs of a listing and as long a time without one.
const ROUNDS: usize = 5;
/// Interval between the datagrams of the flow, in each direction.
const INTERVAL: Duration = Duration::from_micros(500);
/// Interval at which the member's memory is read.
const SAMPLING: Duration = Duration::from_millis(20);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of IKE SAs
    #[arg(default_value_t = 100_000)]
    sas: u32,
    #[command(flatten)]
    binaries: binaries::Both,
}

pub(super) fn run(args: Args) -> Result<()> {
    args.binaries.release()?;
    let (mut crowd, _peers, _prober) = Crowd::standalone_with(&args.sas.to_string())?;
    // A snapshot may still be in progress.
    std::thread::sleep(secs(3));
    let mut out = std::io::stdout();
    writeln!(
        out,
        "{} IKE SAs, {} KiB resident",
        crowd.sas(0)?.0,
        Usage::of(&[crowd.pid(0)?])?.rss_kib
    )?;
    let ends = (("peer3", &*inside(3)[0]), ("host", PROTECTED[0]));
    let flow = Flow::start(&crowd.lab, ends.0, ends.1, INTERVAL, 200)?;
    let (mut listing, mut idle, held) = (Vec::new(), Vec::new(), holds(&crowd)?);
    writeln!(out, "listing  seconds  member's CPU s  KiB more")?;
    for _ in 0..ROUNDS {
        let time = round(&mut crowd, &flow, None)?;
        idle.push(round(&mut crowd, &flow, Some(time.end - time.start))?);
        listing.push(time);
    }
    let (delays, report) = (flow.delays(), flow.stop());
    let head = ["count", "median", "99 %", "99.9 %", "longest", "over 1 ms"];
    writeln!(
        out,
        "\n{:<26}{}",
        "ms",
        head.map(|h| format!("{h:>11}")).concat()
    )?;
    for (name, times) in [
        ("packets beside a listing", listing),
        ("packets without one", idle),
    ] {
        let within = delays
            .iter()
            .filter(|(at, _)| times.iter().any(|t| t.contains(at)));
        summarise(name, within.map(|(_, delay)| *delay).collect())?;
    }
    let since = holds(&crowd)?.into_iter().flat_map(|(micros, count)| {
        let before = held.get(&micros).copied().unwrap_or(0);
        std::iter::repeat_n(Duration::from_micros(micros), count - before)
    });
    summarise("state held by a listing", since.collect())?;
    writeln!(out, "{} packets lost", report.forth.lost + report.back.lost)?;
    crowd.lab.passed();
    Ok(())
}

/// Returns a histogram of the time for which lists have held the replicated state, in microseconds.
fn holds(crowd: &Crowd) -> Result<BTreeMap<u64, usize>> {
    let all = crowd.members[0].status()?["listing_holds_us"].take();
    Ok(serde_json::from_value::<Vec<_>>(all)?.into_iter().collect())
}

/// Prints a row of percentiles.
fn summarise(name: &str, mut times: Vec<Duration>) -> Result<()> {
    ensure!(!times.is_empty(), "{name}: nothing was measured");
    times.sort();
    let ms = |permille: usize| times[(times.len() - 1) * permille / 1000].as_secs_f64() * 1000.0;
    let columns = [500, 990, 999, 1000].map(|permille| format!("{:>11.3}", ms(permille)));
    let long = times.iter().filter(|time| time.as_micros() > 1000).count();
    let (count, columns) = (times.len(), columns.concat());
    Ok(writeln!(
        std::io::stdout(),
        "{name:<26}{count:>11}{columns}{long:>11}"
    )?)
}

/// Lists the SAs, or waits for as long as `idle` says. Returns that time on the flow's clock.
fn round(crowd: &mut Crowd, flow: &Flow, idle: Option<Duration>) -> Result<Range<Duration>> {
    let pids = [crowd.pid(0)?];
    let (before, began) = (Usage::of(&pids)?, flow.elapsed());
    let socket = crowd.members[0].dir().join("admin.sock");
    let socket = socket.display().to_string();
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
    while flow.elapsed() - began < idle.unwrap_or(secs(3600)) {
        peak = peak.max(Usage::of(&pids)?.rss_kib);
        if let Some(status) = client.as_mut().map(Process::ended).transpose()?.flatten() {
            ensure!(status.success(), "the listing failed: {status}");
            break;
        }
        std::thread::sleep(SAMPLING);
    }
    let (ended, cpu) = (flow.elapsed(), Usage::of(&pids)?.cpu - before.cpu);
    writeln!(
        std::io::stdout(),
        "{:>7}{:>9.2}{:>16.2}{:>10}",
        if idle.is_some() { "no" } else { "yes" },
        (ended - began).as_secs_f64(),
        cpu.as_secs_f64(),
        peak - before.rss_kib,
    )?;
    Ok(began..ended)
}
