//! Measures the effect of an attacker's load on peers, compared with another build.

mod attacker;
mod gateway;
mod liveness;
mod logins;
mod padded;
mod redirects;
mod report;
mod selectors;

use super::{append_line, read_lines, say};
use crate::{
    binaries::{Both, Peers},
    project::{absolute, names},
};
use anyhow::Result;
use evergate_cluster_tests::member::choose_binary;
use std::path::PathBuf;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The earlier evergate binary
    #[arg(value_parser = absolute)]
    old: PathBuf,
    /// The later evergate binary
    #[arg(value_parser = absolute)]
    new: PathBuf,
    /// Number of rounds; medians are printed
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// The attacks to measure
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "liveness,logins,padded,selectors"
    )]
    parts: Vec<Part>,
    /// Append the result of each run to this file as a line of JSON, and report on the whole file
    #[arg(long, value_name = "FILE")]
    results: Option<PathBuf>,
    #[command(flatten)]
    peers: Peers,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Part {
    /// Answers to liveness checks and to new peers, during a flood of first messages
    Liveness,
    /// Logins that fail
    Logins,
    /// The bytes that members write for one padded login
    Padded,
    /// The cost of another site's traffic selectors
    Selectors,
}

pub(super) fn run(args: Args) -> Result<()> {
    args.peers.beside(&args.new)?;
    let temporary = tempfile::NamedTempFile::new()?;
    let results = args.results.as_deref().unwrap_or(temporary.path());
    for round in 1..=args.rounds {
        for (part, name) in args.parts.iter().zip(names(&args.parts)) {
            for (build, binary) in [("old", &args.old), ("new", &args.new)] {
                eprintln!("round {round} of {}: {name}, {build}", args.rounds);
                choose_binary("evergate", binary);
                let mut line = match part {
                    Part::Liveness => liveness::measure()?,
                    Part::Logins => logins::measure()?,
                    Part::Padded => padded::measure()?,
                    Part::Selectors => selectors::measure()?,
                };
                line["part"] = name.as_str().into();
                line["build"] = build.into();
                append_line(results, &line)?;
            }
        }
    }
    report::print(&read_lines(results)?)
}

pub(super) fn run_redirects(binaries: &Both) -> Result<()> {
    binaries.release()?;
    redirects::measure()
}
