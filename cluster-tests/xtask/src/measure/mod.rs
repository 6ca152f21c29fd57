//! Measurements of whole gateways.

mod access;
mod availability;
mod bgp;
mod console;
mod distance;
mod judging;
mod kills;
mod leases;
mod scale;

use anyhow::{Context, Result};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    fs::{self, OpenOptions},
    io::Write,
    path::Path,
};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Task {
    /// Gaps and losses in repeated kills and drains, with traffic on a thousand SAs
    ///
    /// A kill takes five to ten seconds. The killed member is started again and rejoins.
    Kills(kills::Args),
    /// Gaps and losses of traffic that BGP routes, in moves and kills; needs bird2 and frr
    ///
    /// BIRD and FRR at either end, with and without graceful restart and BFD: 16 setups of about a
    /// minute each. An old binary may take a minute for each event.
    Bgp(bgp::Args),
    /// The gap after the death of the owner's host, with distant members and slow disks
    Distance(distance::Args),
    /// The losses of peers while a cluster has no majority, and when an owner is cut off
    Availability(availability::Args),
    /// The leases that clusters lose while nothing fails
    ///
    /// Clusters with different leases run side by side. Each minute has a line with the counts so
    /// far, and with the longest time for which a CPU did not even run a real-time thread. For
    /// load, run cluster-tests/run at the same time, or use `cargo xtask beside-load`.
    Leases(leases::Args),
    /// The cost of a growing number of peers: setup, memory, disk, liveness checks and bursts
    Scale(scale::Args),
    /// CPU time per packet with many users, with access rules and without
    ///
    /// Two members take turns, each with an SA for every user. The ratio is a geometric mean with
    /// two standard errors.
    Access(access::Args),
    /// The time to check many IKE SAs against a changed policy, and the delay of packets meanwhile
    Judging(judging::Args),
    /// The time of the console's pages with many IKE SAs, and the cost of ten open consoles
    Console(console::Args),
}

impl Task {
    pub(crate) fn run(self) -> Result<()> {
        match self {
            Self::Kills(args) => kills::run(args),
            Self::Bgp(args) => bgp::run(&args),
            Self::Distance(args) => distance::run(args),
            Self::Availability(args) => availability::run(args),
            Self::Leases(args) => leases::run(args),
            Self::Scale(args) => scale::run(args),
            Self::Access(args) => access::run(&args),
            Self::Judging(args) => judging::run(args),
            Self::Console(args) => console::run(&args),
        }
    }
}

/// Prints a line. A closed pipe is an error instead of a panic.
fn say(line: &str) -> Result<()> {
    Ok(writeln!(std::io::stdout(), "{line}")?)
}

/// Appends a result to a file, as one line of JSON.
pub(crate) fn append_line(path: &Path, result: &impl Serialize) -> Result<()> {
    let file = OpenOptions::new().create(true).append(true).open(path);
    let mut file = file.with_context(|| path.display().to_string())?;
    Ok(writeln!(file, "{}", serde_json::to_string(result)?)?)
}

/// Reads a file of results, one line of JSON each.
pub(crate) fn read_lines<T: DeserializeOwned>(path: &Path) -> Result<Vec<T>> {
    let name = || path.display().to_string();
    let text = fs::read_to_string(path).with_context(name)?;
    let results = serde_json::Deserializer::from_str(&text).into_iter();
    results.collect::<Result<_, _>>().with_context(name)
}
