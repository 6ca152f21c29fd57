//! `evergate pki`: certificates of members and operators, for a cluster without an existing CA.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use evergate_process::exit;
use evergate_provision::pki;
use evergate_state::ApiRole;
use std::{
    io::{self, Write},
    path::PathBuf,
    process::ExitCode,
};

/// Subcommands of `evergate pki`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum PkiCommand {
    /// Create a CA: ca.pem, an empty ca.crl, and ca.key, which can stay off the members
    Init {
        /// The directory to create the CA in
        directory: PathBuf,
    },
    /// Issue a certificate for a member, or with --role for an operator: NAME.pem and NAME.key.
    /// To renew a member's certificate for the same key, delete only NAME.pem first
    Issue {
        /// The name of the member, as in its configuration, or of the operator
        #[arg(long)]
        name: String,
        /// Issue the certificate for an arbiter, which may only vote
        #[arg(long, conflicts_with = "role")]
        arbiter: bool,
        /// What the operator may do through the administration API
        #[arg(long, value_parser = role())]
        role: Option<ApiRole>,
        /// Days for which the operator's certificate is valid
        #[arg(long, requires = "role", default_value_t = 90, value_parser = clap::value_parser!(u16).range(1..=3660))]
        days: u16,
        /// The directory of the CA
        directory: PathBuf,
    },
    /// Revoke the certificate NAME.pem: add it to ca.crl, which members read as `crl`
    Revoke {
        /// The name of the member or operator
        #[arg(long)]
        name: String,
        /// The directory of the CA
        directory: PathBuf,
    },
    /// Run a small CA for the users of remote access and for their gateways
    #[command(subcommand)]
    User(crate::pki_user::UserPkiCommand),
}

/// Parses the name of a role.
fn role() -> impl TypedValueParser<Value = ApiRole> {
    PossibleValuesParser::new(ApiRole::ALL.map(ApiRole::label)).try_map(|name| {
        let mut roles = ApiRole::ALL.into_iter();
        roles
            .find(|role| role.label() == name)
            .ok_or("no such role")
    })
}

/// Creates the files of a CA or of a certificate. Existing files are left alone.
pub(crate) fn run(command: &PkiCommand) -> ExitCode {
    let made = match command {
        PkiCommand::Init { directory } => pki::init(directory).map(drop),
        PkiCommand::Revoke { name, directory } => pki::revoke_in(directory, name).map(drop),
        PkiCommand::User(command) => return exit::finish(crate::pki_user::run(command)),
        PkiCommand::Issue {
            name,
            arbiter,
            role,
            days,
            directory,
        } => match role {
            Some(role) => pki::issue_caller_in(directory, name, &role.uri(), *days),
            None if *arbiter => pki::issue_arbiter_in(directory, name),
            None => pki::issue_in(directory, name),
        }
        .map(drop),
    };
    match made {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            let _ = writeln!(io::stderr(), "error: {e}");
            ExitCode::FAILURE
        }
    }
}
