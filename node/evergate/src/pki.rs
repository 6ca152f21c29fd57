//! `evergate pki`: member certificates for a cluster without an existing CA.

use evergate_cluster::pki;
use std::{
    io::{self, Write},
    path::PathBuf,
    process::ExitCode,
};

/// Subcommands of `evergate pki`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum PkiCommand {
    /// Create a CA: ca.pem, and ca.key, which no member needs
    Init {
        /// The directory to create it in
        directory: PathBuf,
    },
    /// Issue a certificate for a member: NAME.pem and NAME.key
    Issue {
        /// The name of the member, as in its configuration
        #[arg(long)]
        name: String,
        /// The directory of the CA
        directory: PathBuf,
    },
}

/// Creates files that only their owner can read. Existing files are left alone.
pub(crate) fn run(command: &PkiCommand) -> ExitCode {
    let made = match command {
        PkiCommand::Init { directory } => pki::init(directory),
        PkiCommand::Issue { name, directory } => pki::issue_in(directory, name),
    };
    match made {
        Ok(_) => ExitCode::SUCCESS,
        Err(e) => {
            let _ = writeln!(io::stderr(), "error: {e}");
            ExitCode::FAILURE
        }
    }
}
