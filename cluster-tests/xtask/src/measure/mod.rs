//! `cargo xtask measure`. Each measurement gives its figures to [`Results`], which runs the rounds
//! and prints the table.

mod access;
mod availability;
mod bgp;
mod builds;
mod case;
mod compiles;
mod console;
mod distance;
mod judging;
mod kills;
mod leases;
mod results;
mod scale;
mod size;
mod splits;
mod table;

use anyhow::{Context, Result};
use results::Results;
use serde_json::Value;
use std::path::PathBuf;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    measurement: Measurement,
    /// Append each value to this file, as a line of JSON
    #[arg(long, global = true, value_name = "FILE")]
    results: Option<PathBuf>,
}

#[derive(Debug, clap::Subcommand)]
enum Measurement {
    /// Packets, handshakes, memory and idle cost beside peers and floors, with the targets
    ///
    /// A round takes about four minutes, on a machine that should be otherwise idle. On Debian, it
    /// installs the packages that it needs.
    Table(table::Args),
    /// Packets, handshakes and takeovers of two binaries, as ratios with their error
    ///
    /// Naming one binary twice shows what the machine can resolve. Needs what `table` installs.
    Builds(builds::Args),
    /// Compile times of HEAD and an earlier commit, and of `cargo check` after a change
    Compiles(compiles::Args),
    /// Gaps and losses in repeated kills and drains, with traffic on a thousand SAs
    ///
    /// A kill takes five to ten seconds. The killed member is started again and rejoins.
    Kills(kills::Args),
    /// Gaps and losses of traffic that BGP routes, in moves and kills; needs bird2 and frr
    ///
    /// BIRD and FRR at either end, with and without graceful restart and BFD: 16 setups of about a
    /// minute each.
    Bgp(bgp::Args),
    /// The gap after the death of the owner's host, with distant members and slow disks
    Distance(distance::Args),
    /// The losses of peers while a cluster has no majority, and when an owner is cut off
    Availability(availability::Args),
    /// The losses of a tunnel in five faults that one box does not have; takes seven minutes
    Splits(splits::Args),
    /// The leases that clusters lose while nothing fails
    ///
    /// Clusters with different leases run side by side. Each minute has a line with the counts so
    /// far, and with the longest time for which a CPU did not even run a real-time thread. For
    /// load, run cluster-tests/run at the same time, or use `cargo xtask beside-load`.
    Leases(leases::Args),
    /// The cost of a growing number of peers: setup, memory, disk, liveness checks and bursts
    Scale(scale::Args),
    /// The costs of 50,000 sites and 200,000 users beside those of a few, with the targets
    ///
    /// All parts together take about two hours. Needs curl, and Debian's charon-systemd and
    /// strongswan-swanctl.
    Size(size::Args),
    /// CPU time per packet with many users, with access rules and without
    Access(access::Args),
    /// The time to check many IKE SAs against a changed policy, and the delay of packets meanwhile
    Judging(judging::Args),
    /// The time of the console's pages with many IKE SAs, and the cost of ten open consoles
    Console(console::Args),
}

impl Args {
    pub(crate) fn run(self) -> Result<()> {
        let results = &mut Results::new(self.results.as_deref())?;
        match &self.measurement {
            Measurement::Table(args) => table::run(args, results),
            Measurement::Builds(args) => builds::run(args, results),
            Measurement::Compiles(args) => compiles::run(args, results),
            Measurement::Kills(args) => kills::run(args, results),
            Measurement::Bgp(args) => bgp::run(args, results),
            Measurement::Distance(args) => distance::run(args, results),
            Measurement::Availability(args) => availability::run(args, results),
            Measurement::Splits(args) => splits::run(args, results),
            Measurement::Leases(args) => leases::run(args, results),
            Measurement::Scale(args) => scale::run(args, results),
            Measurement::Size(args) => size::run(args, results),
            Measurement::Access(args) => access::run(args, results),
            Measurement::Judging(args) => judging::run(args, results),
            Measurement::Console(args) => console::run(args, results),
        }
    }
}

/// The number at a path in a report of `evergate-bench`.
fn reported(report: &Value, path: &str) -> Result<f64> {
    let value = report.pointer(path).and_then(Value::as_f64);
    value.with_context(|| format!("no {path} in {report}"))
}

/// A duration in milliseconds.
fn ms(time: std::time::Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}
