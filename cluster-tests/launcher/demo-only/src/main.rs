//! The commands of `evergate` that the demo runs, so that `cargo demo` compiles no other tool.

use clap::Parser;
use evergate_process::{daemon, exit::finish};
use std::process::ExitCode;

#[derive(Debug, Parser)]
#[command(bin_name = "cargo")]
enum Cli {
    /// Demonstrate on this machine that tunnels survive a killed member
    Demo(evergate_demo::Args),
    /// Run a member
    Run(daemon::RunArgs),
}

fn main() -> ExitCode {
    finish(match Cli::parse() {
        Cli::Demo(arguments) => evergate_demo::run(arguments),
        Cli::Run(_) => daemon::hand_over(),
    })
}
