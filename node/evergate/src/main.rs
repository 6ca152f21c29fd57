//! The `evergate` binary. Its commands talk to a member, start one, or read its files. The demo and
//! benchmarks come from the lab crate.

mod check;
mod ctl;
mod founding;
mod keygen;
mod member;
mod pki;
mod run;

use clap::{Parser, Subcommand};
use evergate_lab::{bench, demo};
use std::{
    io::{self, Write},
    process::ExitCode,
};

/// A clustered IKEv2/IPsec gateway.
#[derive(Debug, Parser)]
#[command(version, about, max_term_width = 100)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a member
    Run(run::Arguments),
    /// Check a configuration file
    Check(check::Arguments),
    /// Administer a running member
    Ctl(ctl::Arguments),
    /// Demonstrate on this machine that tunnels survive a killed member
    Demo(demo::Args),
    /// Benchmark a responder under load
    Bench(bench::Args),
    /// Generate a cluster key
    Keygen(keygen::Arguments),
    /// Recover a cluster that has permanently lost its majority from one member, which must be
    /// stopped
    Recover(founding::Recover),
    /// Restore a cluster from a backup, on one member that has no state
    Restore(founding::Restore),
    /// Create certificates for the members of a cluster
    #[command(subcommand)]
    Pki(pki::Command),
}

fn main() -> ExitCode {
    match Arguments::parse().command {
        Command::Run(arguments) => run::run(&arguments),
        Command::Check(arguments) => check::run(&arguments),
        Command::Ctl(arguments) => ctl::run(&arguments),
        Command::Demo(arguments) => finish(demo::run(arguments)),
        Command::Bench(arguments) => finish(bench::run(arguments)),
        Command::Keygen(arguments) => keygen::run(&arguments),
        Command::Recover(arguments) => finish(founding::recover(&arguments)),
        Command::Restore(arguments) => finish(founding::restore(&arguments)),
        Command::Pki(command) => pki::run(&command),
    }
}

/// Prints an error with its chain of causes.
fn finish(result: anyhow::Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Arguments;
    use clap::CommandFactory;

    #[test]
    fn command_lines_are_as_clap_wants_them() {
        Arguments::command().debug_assert();
    }
}
