//! The same cases for two binaries, in turns.

use super::{
    case::{OLD, Settings},
    kills,
    results::Results,
};
use crate::{
    binaries::Peers,
    project::{self, absolute, need_root, script},
};
use anyhow::Result;
use std::path::PathBuf;

/// The cases of `cluster-tests/scripts/measure-case` that run Evergate, and `kills`.
const CASES: [&str; 17] = [
    "imix",
    "imix-fast-outer",
    "imix-fast",
    "tcp",
    "tcp-plain",
    "tcp-zero-checksums",
    "tcp-checksums",
    "latency",
    "one-256",
    "one-16",
    "one-16-ecdsa",
    "three-256",
    "three-16",
    "memory",
    "idle",
    "disk",
    "kills",
];

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The earlier evergate binary
    #[arg(value_parser = absolute)]
    old: PathBuf,
    /// The later evergate binary
    #[arg(value_parser = absolute)]
    new: PathBuf,
    /// Number of rounds
    #[arg(long, default_value_t = 10)]
    rounds: u32,
    /// The cases of `table` to run, or `kills`. Handshakes are named by the number of members and
    /// the number at a time
    #[arg(long, value_delimiter = ',', value_parser = CASES)]
    #[arg(default_value = "imix,tcp,tcp-plain,one-16,one-16-ecdsa,kills")]
    cases: Vec<String>,
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    kills: kills::Plan,
    #[command(flatten)]
    peers: Peers,
}

pub(super) fn run(args: &Args, results: &mut Results) -> Result<()> {
    need_root()?;
    project::run(&mut script("measure-tools"))?;
    let bench = args.peers.beside(&args.new)?;
    let pair = |case: &String| [format!("{OLD}{case}"), case.clone()];
    let pairs: Vec<_> = args.cases.iter().map(pair).collect();
    let cases = pairs.concat();
    results.rounds(args.rounds, &cases, |turn| {
        let name = &cases[turn.case];
        let binary = [&args.old, &args.new][turn.case % 2];
        match name.trim_start_matches(OLD) {
            "kills" => args.kills.measure(binary, turn),
            _ => (args.settings.measure(name, (binary, None), &bench, turn)).map(drop),
        }
    });
    let lines = pairs.iter().map(|[old, new]| results.lines(new, Some(old)));
    results.print(&Vec::from_iter(lines.flatten()))
}
