//! `evergate import`.

use anyhow::Context;
use evergate_ctl::output;
use evergate_import::{Format, NoteKind, Options, POLICY_FILE};
use std::{
    io::{self, Write},
    net::IpAddr,
    path::{Path, PathBuf},
    process::ExitCode,
};

/// The exit status if something was left out. 1 is for errors, and 2 for a wrong command line.
const INCOMPLETE: u8 = 3;
/// The exit status if all is in effect, but something behaves differently or there is no
/// connection.
const CHANGED: u8 = 4;

/// Arguments of `evergate import`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Exits with 3 if something was left out, or with 4 if something differs or no connection was found."
)]
pub(crate) struct ImportArgs {
    /// A swanctl.conf or an ipsec.conf
    file: PathBuf,
    /// Create this directory, with the policy and its secrets, or with - print both as a tar
    /// archive; without it, only print the policy
    #[arg(long, value_name = "DIRECTORY")]
    out: Option<PathBuf>,
    /// The format, if the file does not reveal it
    #[arg(long, value_name = "FORMAT")]
    from: Option<SourceFormat>,
    /// The secrets of an ipsec.conf; by default ipsec.secrets beside it
    #[arg(long, value_name = "FILE")]
    secrets: Option<PathBuf>,
    /// strongSwan's settings; by default strongswan.conf beside the file, or above a swanctl.conf
    #[arg(long, value_name = "FILE")]
    strongswan_conf: Option<PathBuf>,
    /// An address of the gateway, to tell left from right; by default those of this host
    #[arg(long)]
    address: Vec<IpAddr>,
    /// Look for absolute paths below this directory, which holds a copy of the gateway's files
    #[arg(long, value_name = "DIRECTORY")]
    root: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum SourceFormat {
    /// strongSwan's swanctl.conf
    Swanctl,
    /// strongSwan's ipsec.conf
    Strongswan,
    /// Libreswan's ipsec.conf
    Libreswan,
}

/// Imports a file. The notes and a summary go to standard error.
pub(crate) fn run(arguments: ImportArgs) -> anyhow::Result<ExitCode> {
    let options = Options {
        format: arguments.from.map(|format| match format {
            SourceFormat::Swanctl => Format::Swanctl,
            SourceFormat::Strongswan => Format::StrongSwan,
            SourceFormat::Libreswan => Format::Libreswan,
        }),
        secrets: arguments.secrets,
        strongswan_conf: arguments.strongswan_conf,
        root: arguments.root,
        addresses: match arguments.address.is_empty() {
            true => host_addresses()?,
            false => arguments.address,
        },
    };
    let import = evergate_import::import(&arguments.file, &options)?;
    let outcome = match &arguments.out {
        Some(out) if output::is_stdout(out) => {
            let files = Vec::from_iter(import.files());
            let files = files
                .iter()
                .map(|(path, content)| (Path::new(*path), content.expose()));
            output::print_archive(files)?;
            format!("next: unpack the archive, and evergate check {POLICY_FILE}")
        }
        Some(directory) => {
            import.save(directory)?;
            let policy = directory.join(POLICY_FILE);
            format!("next: evergate check {}", policy.display())
        }
        None => {
            io::stdout().write_all(import.policy.as_bytes())?;
            "nothing is saved without --out".to_owned()
        }
    };
    let mut log = io::stderr().lock();
    for note in &import.notes {
        writeln!(log, "{note}")?;
    }
    let counts = [NoteKind::LeftOut, NoteKind::Changed, NoteKind::Ignored].map(|kind| {
        let count = import.notes.iter().filter(|n| n.kind == kind).count();
        format!("{count} {kind}")
    });
    let connections = import.connections;
    let counts = counts.join(", ");
    writeln!(log, "{connections} connections; notes: {counts}; {outcome}")?;
    if connections == 0 && import.is_faithful() {
        let file = arguments.file.display();
        writeln!(log, "warning: {file} has no connection")?;
        return Ok(ExitCode::from(CHANGED));
    }
    Ok(match (import.is_complete(), import.is_faithful()) {
        (false, _) => ExitCode::from(INCOMPLETE),
        (true, false) => ExitCode::from(CHANGED),
        (true, true) => ExitCode::SUCCESS,
    })
}

fn host_addresses() -> anyhow::Result<Vec<IpAddr>> {
    let interfaces = nix::ifaddrs::getifaddrs().context("cannot list this host's addresses")?;
    let addresses = interfaces.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|a| IpAddr::V4(a.ip()));
        v4.or(address.as_sockaddr_in6().map(|a| IpAddr::V6(a.ip())))
    });
    Ok(addresses.collect())
}
