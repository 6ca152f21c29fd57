//! The program that plays seeds (`docs/internals/simulation.md`).

use clap::Parser;
use evergate_simulation::{scaling, seeds};
use std::process::ExitCode;

/// Simulates clusters under faults, in virtual time.
#[derive(Debug, Parser)]
#[command(max_term_width = 100)]
struct Arguments {
    /// Run this seed and print its trace
    #[arg(long)]
    seed: Option<u64>,
    /// Number of seeds to run
    #[arg(long, default_value_t = 200)]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Number of parallel runs; defaults to one per CPU
    #[arg(long)]
    jobs: Option<usize>,
    /// Log filter for all processes, such as "info" or "debug"
    #[arg(long, default_value = "info,openraft=error")]
    log: String,
    /// Print no trace, even with --seed
    #[arg(long)]
    quiet: bool,
    /// Succeed once an invariant whose name starts with this is violated, and fail otherwise
    #[arg(long, value_name = "INVARIANT")]
    expect: Option<String>,
    /// Print figures for this many members behind one shared address, instead of running seeds
    #[arg(long, value_name = "MEMBERS", conflicts_with = "seed")]
    #[arg(value_parser = clap::value_parser!(u8).range(3..=200))]
    scaling: Option<u8>,
    /// Number of peers for --scaling
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    peers: u16,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(members) = arguments.scaling {
        seeds::fix_addresses();
        seeds::stay_on_this_processor();
        return scaling::measure(members, arguments.peers, &arguments.log);
    }
    match arguments.seed {
        Some(seed) => seeds::one(seed, !arguments.quiet, &arguments.log),
        None => seeds::many(&seeds::Range {
            from: arguments.from,
            count: arguments.seeds,
            jobs: arguments.jobs,
            log: &arguments.log,
            expect: arguments.expect.as_deref(),
        }),
    }
}
