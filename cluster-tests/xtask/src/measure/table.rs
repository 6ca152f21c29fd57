//! The table of Evergate beside its peers and floors, with the targets.

use super::{
    case::{OLD, Settings},
    results::{Key, Line, Results, Target},
};
use crate::{
    binaries::Both,
    project::{self, absolute, need_root, script},
};
use Target::{AtLeast, AtMost};
use anyhow::Result;
use clap::ValueEnum;
use std::{collections::BTreeSet, path::PathBuf};

/// The case that stands for the kernel's forwarding, which is measured within each case of IMIX.
const FORWARDING: &str = "forwarding";
/// The start of the name of a case that runs both binaries.
const SAVINGS: &str = "savings-";

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The rows to measure [default: all]
    #[arg(long, value_delimiter = ',')]
    rows: Vec<Row>,
    /// Number of rounds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// An earlier evergate binary, with which the rows savings, latency, idle and disk are
    /// compared
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    old_binary: Option<PathBuf>,
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    binaries: Both,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Row {
    /// IMIX for 1,000 peers on the default path, beside kernel forwarding and the floor by TUN
    Imix,
    /// The same on the fast path, beside the floor by AF_XDP
    FastPath,
    /// One TCP stream, beside wireguard-go
    Tcp,
    /// One TCP stream from a peer that sends UDP checksums of zero
    Checksums,
    /// The cases of other makers' gateways, and IMIX, beside the earlier binary
    Savings,
    /// One flow in one Child SA with two workers, beside one worker
    Spread,
    /// The delay of IMIX at half load and at low load
    Latency,
    /// Handshakes per CPU second of one and of three members, beside charon
    Handshakes,
    /// Memory per SA at 10,000, beside charon
    Memory,
    /// CPU time and wake-ups of an idle member
    Idle,
    /// Writes to disk while one tunnel carries 20 packets per second
    Disk,
}

/// A line for a figure of two cases.
fn line(title: &str, figure: &str, [own, other]: [&str; 2], target: Option<Target>) -> Line {
    Line {
        title: title.to_owned(),
        own: Key::new(own, figure),
        other: Some(Key::new(other, figure)),
        target,
    }
}

impl Row {
    #[rustfmt::skip]
    fn lines(self) -> Vec<Line> {
        let imix = |title: &str, case: &str, target| {
            line(&format!("IMIX, CPU µs per packet: {title}"), "us", [case, FORWARDING], target)
        };
        let tcp = |title: &str, figure: &str, cases: [&str; 2], target| {
            line(&format!("TCP, CPU s/GB: {title}"), figure, cases, target)
        };
        let rate = |title: &str, cases: [&str; 2], least| {
            let title = format!("handshakes per CPU second: {title} at a time");
            line(&title, "per_cpu_second", cases, Some(AtLeast(least)))
        };
        let since = |title: &str, case: &str, figure: &str, target| {
            line(title, figure, [case, &format!("{OLD}{case}")], target)
        };
        let gateways = "gateways_s_per_gb";
        let saving = |title: &str, case: &str, most: Option<f64>| {
            let key = |build| Key::new(&format!("{SAVINGS}{case}"), build);
            let (title, target) = (title.to_owned(), most.map(AtMost));
            Line { title, own: key("new"), other: Some(key("old")), target }
        };
        match self {
            Self::Imix => vec![
                imix("by default", "imix", Some(AtMost(7.0))),
                imix("minimal forwarder by TUN", "floor-tun", None),
            ],
            Self::FastPath => vec![
                imix("fast path, outer side", "imix-fast-outer", None),
                imix("fast path, both sides", "imix-fast", Some(AtMost(3.5))),
                imix("minimal forwarder by AF_XDP", "floor-xdp", None),
            ],
            Self::Tcp => vec![
                tcp("ESP in UDP", gateways, ["tcp", "wireguard-go"], Some(AtMost(0.3))),
                tcp("the same with source and sink", "all_s_per_gb", ["tcp", "wireguard-go"], None),
                tcp("plain ESP", gateways, ["tcp-plain", "wireguard-go"], None),
            ],
            Self::Checksums => vec![
                tcp("checksums of zero", gateways, ["tcp-zero-checksums", "tcp-checksums"], None),
            ],
            Self::Savings => vec![
                saving("TCP, CPU s/GB: ESP in UDP", "tcp", Some(1.0)),
                saving("TCP, CPU s/GB: plain ESP", "plain", Some(0.7)),
                saving("  the new build by the fast path", "plain-fast", None),
                saving("TCP, CPU s/GB: checksums of zero", "zero", Some(0.75)),
                saving("  the new build by the fast path", "zero-fast", None),
                saving("IMIX, CPU µs per packet: by default", "imix", Some(0.8)),
                saving("IMIX, CPU µs per packet: fast path", "imix-fast", Some(0.75)),
            ],
            Self::Spread => spread_lines(),
            Self::Latency => vec![
                since("latency, µs: half load, median", "latency", "half_median_us", None),
                since("latency, µs: half load, 99 %", "latency", "half_p99_us", None),
                since("latency: half load in packets per second", "latency", "half_pps", None),
                since("latency, µs: low load, median", "latency", "low_median_us", None),
                since("latency, µs: low load, 99 %", "latency", "low_p99_us", None),
            ],
            Self::Handshakes => vec![
                rate("one member, 256", ["one-256", "charon-256"], 6.0),
                rate("three members, 256", ["three-256", "charon-256"], 3.0),
                rate("one member, 16", ["one-16", "charon-16"], 3.0),
                rate("three members, 16", ["three-16", "charon-16"], 1.2),
            ],
            Self::Memory => vec![
                line("memory, KiB per SA", "kib", ["memory", "charon-memory"], Some(AtMost(0.15))),
            ],
            Self::Idle => vec![
                since("idle member, % of a core", "idle", "percent", Some(AtMost(0.1))),
                since("idle member, wake-ups per second", "idle", "wake_ups", None),
            ],
            Self::Disk => vec![
                since("disk, MiB per hour", "disk", "mib_per_hour", Some(AtMost(0.02))),
            ],
        }
    }
}

/// The throughput with two workers beside that with one, and the share of the work that one thread
/// must do. Its inverse is the most that any number of workers can gain.
fn spread_lines() -> Vec<Line> {
    let mut lines = Vec::new();
    for (cipher, least) in [("gcm", 1.3), ("cbc", 1.6)] {
        for carrier in ["udp", "plain"] {
            let [two, one] = [2, 1].map(|workers| format!("{cipher}-{carrier}-{workers}"));
            for direction in ["out", "in"] {
                let title = format!("two workers, Mbit/s: {cipher}, {carrier}, {direction}");
                let figure = format!("{direction}_mbit");
                lines.push(line(&title, &figure, [&two, &one], Some(AtLeast(least))));
                lines.push(Line {
                    title: "  the share that stays serial".to_owned(),
                    own: Key::new(&two, &format!("{direction}_serial")),
                    other: None,
                    target: None,
                });
            }
        }
    }
    lines
}

pub(super) fn run(args: &Args, results: &mut Results) -> Result<()> {
    need_root()?;
    project::run(&mut script("measure-tools"))?;
    let (new, bench) = args.binaries.release()?;
    let is_chosen = |row: &&Row| args.rows.is_empty() || args.rows.contains(row);
    let rows = Row::value_variants().iter().filter(is_chosen);
    let mut lines: Vec<Line> = rows.flat_map(|row| row.lines()).collect();
    let cases = cases_of(&lines, args.old_binary.is_some());
    let mut programs = BTreeSet::new();
    results.rounds(args.rounds, &cases, |turn| {
        let name = &cases[turn.case];
        let old = args.old_binary.as_deref();
        let binary = old.filter(|_| name.starts_with(OLD)).unwrap_or(&new);
        programs.insert(args.settings.measure(name, (binary, old), &bench, turn)?);
        Ok(())
    });
    add_forwarding(results, &cases, args.rounds)?;
    lines.extend(cases.iter().filter_map(|case| losses(results, case)));
    for program in programs {
        println!("{program}");
    }
    results.print(&lines)
}

/// The cases that these lines need, each once.
fn cases_of(lines: &[Line], has_old_binary: bool) -> Vec<String> {
    let mut cases = Vec::new();
    for line in lines {
        for Key { case, .. } in [&line.own].into_iter().chain(&line.other) {
            let needs_old = case.starts_with(OLD) || case.starts_with(SAVINGS);
            let can_run = case != FORWARDING && (has_old_binary || !needs_old);
            if can_run && !cases.contains(case) {
                cases.push(case.clone());
            }
        }
    }
    cases
}

/// Adds the lowest cost of forwarding in each round. That cost varies by half on a virtual machine,
/// and a slow sample must not improve a ratio.
fn add_forwarding(results: &mut Results, cases: &[String], rounds: u32) -> Result<()> {
    for round in 0..rounds as usize {
        let keys = cases.iter().map(|case| Key::new(case, "forwarding_us"));
        let costs = keys.filter_map(|key| results.values(&key).get(round).copied());
        if let Some(lowest) = costs.reduce(f64::min) {
            results.add(Key::new(FORWARDING, "us"), lowest)?;
        }
    }
    Ok(())
}

/// A line for the packets that a case has lost, if it has lost any.
fn losses(results: &Results, case: &str) -> Option<Line> {
    let own = Key::new(case, "lost");
    let has_lost = results.values(&own).iter().any(|share| *share > 0.0);
    has_lost.then(|| Line {
        title: format!("{case}: share of the packets that were lost"),
        own,
        other: None,
        target: None,
    })
}
