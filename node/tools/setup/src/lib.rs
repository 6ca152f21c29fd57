//! `evergate init`, `join`, `grow` and `reset`: the commands that set a host up, as the packages
//! expect it.
//!
//! Each command checks all that it can before it writes. It then notes its request
//! (`files::Pending`), writes the configuration as the last file, starts the service, and deletes
//! the note. After an interruption at any point the same command can be run again.

mod console;
mod files;
mod firewall;
pub mod init;
pub mod join;
mod network;
mod paths;
pub mod reset;
mod service;
mod templates;

use anyhow::{Context, ensure};
use evergate_ctl as ctl;
use evergate_interconnect::tls::is_certifiable_name;
use evergate_process::block_on;
use std::io::{self, Write};

/// Options of all commands that make a member.
#[derive(Debug, clap::Args)]
struct HostArgs {
    /// This host's address for the traffic between members, optionally with a port other than 4510
    #[arg(long, value_name = "ADDRESS", value_parser = network::endpoint)]
    listen: Option<std::net::SocketAddr>,
    /// Only write the files; without systemd this is the default
    #[arg(long)]
    no_start: bool,
    /// Run the commands that let tunnels through ufw, firewalld or Docker; by default they are only
    /// printed
    #[arg(long)]
    open_firewall: bool,
    #[command(flatten)]
    web: console::ConsoleChoice,
}

impl HostArgs {
    fn starts(&self) -> bool {
        !self.no_start && service::has_systemd()
    }
}

/// Tells the operator of progress. Standard output is for the result.
fn say(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}

/// The member's name: the given one, or the first label of the host name.
fn member_name(given: Option<&str>) -> anyhow::Result<String> {
    let name = match given {
        Some(name) => name.to_owned(),
        None => {
            let host = std::fs::read_to_string("/proc/sys/kernel/hostname");
            let host = host.context("cannot read the host name: give --name")?;
            host.trim()
                .split('.')
                .next()
                .unwrap_or_default()
                .to_lowercase()
        }
    };
    ensure!(
        is_certifiable_name(&name) && !name.contains(char::is_uppercase),
        "{name:?} cannot be a member's name: give --name, with lower-case letters, digits and hyphens"
    );
    Ok(name)
}

/// Prints the command for the next host.
fn invite_next_host() -> anyhow::Result<()> {
    let token = ctl::output_of(&["member", "invite"]).context("cannot make a join token")?;
    say(
        "On the next host, run this within an hour; `evergate ctl member invite` makes another token:",
    );
    Ok(write!(io::stdout(), "evergate join {token}")?)
}
