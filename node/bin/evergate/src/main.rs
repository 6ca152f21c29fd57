//! The `evergate` program: all tools. It hands the commands of a member over to `evergated`.

mod console;
mod import;
mod ipseckey;
mod keygen;
mod manual;
mod pki;
mod pki_user;
mod portal;
#[cfg(test)]
mod reference;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use evergate_ctl as ctl;
use evergate_process::{
    daemon::{self, DaemonCommand},
    exit::finish,
};
use evergate_setup as setup;
use std::process::ExitCode;

/// A clustered IKEv2/IPsec gateway.
#[derive(Debug, Parser)]
#[command(version, about, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: CliCommand,
}

#[derive(Debug, Subcommand)]
enum CliCommand {
    /// Set this host up as a gateway, and start it
    Init(setup::init::InitArgs),
    /// Set this host up as a further member of a cluster, and start it
    Join(setup::join::JoinArgs),
    /// Make this standalone gateway the first member of a cluster, and keep its tunnels
    Grow(setup::init::GrowArgs),
    /// Stop the member, and delete its configuration and state from this host
    Reset(setup::reset::ResetArgs),
    #[command(flatten)]
    Daemon(DaemonCommand),
    /// Serve the web console and the JSON API of a member
    Console(console::ConsoleArgs),
    /// Serve the portal, at which people sign in and get profiles for their devices
    Portal(portal::PortalArgs),
    /// Print the JSON Schema of configuration files, for editors
    Schema,
    /// Translate the configuration of strongSwan or Libreswan
    Import(import::ImportArgs),
    /// Print our public keys as IPSECKEY records for DNS
    Ipseckey(ipseckey::IpseckeyArgs),
    /// Administer a running member
    Ctl(Box<ctl::CtlArgs>),
    /// Demonstrate on this machine that tunnels survive a killed member
    Demo(evergate_demo::Args),
    /// Generate a cluster key
    Keygen(keygen::KeygenArgs),
    /// Create certificates for the members of a cluster, and for users
    #[command(subcommand)]
    Pki(pki::PkiCommand),
    /// Print a script that completes these commands in a shell
    Completions(manual::CompletionsArgs),
    /// Write a manual page for each command
    Man(manual::ManArgs),
}

fn main() -> ExitCode {
    if let Err(misplaced) = evergate_config::check_command_line() {
        return finish(Err(misplaced.into()));
    }
    let line = Cli::command().mut_subcommand("ctl", ctl::group_by_task);
    let cli = Cli::from_arg_matches(&line.get_matches()).unwrap_or_else(|error| error.exit());
    match cli.command {
        CliCommand::Init(arguments) => finish(setup::init::init(arguments)),
        CliCommand::Join(arguments) => finish(setup::join::join(&arguments)),
        CliCommand::Grow(arguments) => finish(setup::init::grow(&arguments)),
        CliCommand::Reset(arguments) => finish(setup::reset::reset(&arguments)),
        CliCommand::Daemon(_) => finish(daemon::hand_over()),
        CliCommand::Console(arguments) => console::run(&arguments),
        CliCommand::Portal(arguments) => portal::run(&arguments),
        CliCommand::Schema => finish(manual::print_schema()),
        CliCommand::Import(arguments) => import::run(arguments).unwrap_or_else(|e| finish(Err(e))),
        CliCommand::Ipseckey(arguments) => finish(ipseckey::run(&arguments)),
        CliCommand::Ctl(arguments) => ctl::run(&arguments),
        CliCommand::Demo(arguments) => finish(evergate_demo::run(arguments)),
        CliCommand::Keygen(arguments) => keygen::run(&arguments),
        CliCommand::Pki(command) => pki::run(&command),
        CliCommand::Completions(arguments) => finish(manual::complete(&arguments, Cli::command())),
        CliCommand::Man(arguments) => finish(manual::write_pages(&arguments, Cli::command())),
    }
}

#[cfg(test)]
mod tests {
    use super::Cli;
    use clap::CommandFactory;

    #[test]
    fn command_lines_are_as_clap_wants_them() {
        Cli::command().debug_assert();
    }
}
