//! The daemon: a member or its fencer, and the commands that work on a member's state and host.
//!
//! This process holds the keys, so it links none of the tools (`tests/layers.rs`).

mod arbiter;
mod check;
mod cleanup;
mod fencer;
mod heap;
mod log_events;
mod member;
mod recovery;
mod restart;
mod run;
mod status;
mod stored;

use clap::Parser;
use evergate_process::{daemon::DaemonCommand, exit::finish};
use std::process::ExitCode;

/// The daemon of Evergate. `evergate` has the same commands, and runs this program for them.
#[derive(Debug, Parser)]
#[command(version, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: DaemonCommand,
}

fn main() -> ExitCode {
    // `evergate check` and operators' monitors find a member by this name, however it was started.
    let _ = nix::sys::prctl::set_name(c"evergate");
    if let Err(misplaced) = evergate_config::check_command_line() {
        return finish(Err(misplaced.into()));
    }
    match Cli::parse().command {
        DaemonCommand::Run(arguments) => run::run(&arguments),
        DaemonCommand::Fencer(arguments) => fencer::run(&arguments),
        DaemonCommand::Cleanup(arguments) => finish(cleanup::run(&arguments)),
        DaemonCommand::Check(arguments) => check::run(&arguments),
        DaemonCommand::AwaitRestart(arguments) => finish(restart::run(&arguments)),
        DaemonCommand::Recover(arguments) => finish(recovery::recover(&arguments)),
        DaemonCommand::Restore(arguments) => finish(recovery::restore(&arguments)),
    }
}

#[cfg(test)]
mod tests {
    use evergate_catalog::{EventDeclaration, LimitDeclaration};
    use evergate_console as _;
    use evergate_import as _;
    use evergate_portal as _;

    /// This test links all crates of both programs that have declarations.
    #[test]
    fn the_reference_of_events_and_limits_is_current() {
        let events = EventDeclaration::table(&EventDeclaration::all());
        events.assert_is_in("reference/events.md", "log events");
        let limits = LimitDeclaration::table(&LimitDeclaration::all());
        limits.assert_is_in("internals/limits.md", "limits");
    }
}
