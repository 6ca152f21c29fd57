//! `evergate-bench`: the simulated peers and the packet loads that measurements and drills start.

mod clients;
mod clock;
mod echo;
mod handshake;
mod ivs;
mod links;
mod load;
mod packets;
mod report;
mod scale;
mod storm;
#[cfg(test)]
mod tests;
mod traffic;

use clap::Parser;
use std::{
    io::{self, BufRead, Write},
    process::ExitCode,
    sync::mpsc::{Receiver, channel},
    thread,
};

/// Load for Evergate and other IKEv2 responders.
#[derive(Debug, Parser)]
#[command(version, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    what: BenchCommand,
}

#[derive(Debug, clap::Subcommand)]
enum BenchCommand {
    /// Set up many IKE SAs with any IKEv2 responder and report the rate
    Handshake(Box<handshake::Options>),
    /// Keep traffic on many SAs while members are killed or drained, and report each SA's outage
    /// and loss. Controlled from standard input
    Traffic(Box<traffic::Options>),
    /// Run liveness checks from a growing number of peers, and bursts of new ones. Controlled from
    /// standard input
    Scale(Box<scale::Options>),
    /// The IMIX load of `cargo xtask measure table`
    #[command(hide = true)]
    Imix(packets::ImixOptions),
    /// A minimal forwarder of `cargo xtask measure table`
    #[command(hide = true)]
    Floor(packets::FloorOptions),
}

fn main() -> ExitCode {
    match run(Cli::parse().what) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Runs a benchmark and prints the results. Fails if it cannot be run, or no handshake succeeds.
fn run(what: BenchCommand) -> anyhow::Result<()> {
    match what {
        BenchCommand::Handshake(options) => handshake::run(&options),
        BenchCommand::Traffic(options) => traffic::run(&options),
        BenchCommand::Scale(options) => scale::run(&options),
        BenchCommand::Imix(options) => packets::run_imix(&options),
        BenchCommand::Floor(options) => packets::run_floor(&options),
    }
}

/// Returns a channel that receives the lines of standard input.
fn commands() -> Receiver<String> {
    let (sender, receiver) = channel();
    thread::spawn(move || {
        let lines = io::stdin().lock().lines();
        for line in lines.map_while(Result::ok) {
            if sender.send(line).is_err() {
                break;
            }
        }
    });
    receiver
}
