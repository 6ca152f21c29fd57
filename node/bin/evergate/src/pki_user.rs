//! `evergate pki user`: a small CA for remote access, for those without one.

use anyhow::Context;
use clap::{
    builder::{PossibleValuesParser, TypedValueParser},
    value_parser,
};
use evergate_ctl::password;
use evergate_provision::authority::{
    Authority, Issued, KeyType, MAX_GATEWAY_DAYS, Terms, random_password,
};
use std::{
    io::{self, Write},
    path::{Path, PathBuf},
};

/// Subcommands of `evergate pki user`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum UserPkiCommand {
    /// Create the CA: ca.pem, its revocation list crl.pem, and ca.key, which no member needs
    Init {
        /// The name that devices show for the CA
        #[arg(long, default_value = "Evergate users")]
        name: String,
        /// The type of the CA's key and of all keys that it certifies; built-in clients accept only
        /// rsa
        #[arg(long, default_value = "rsa", value_parser = key_type())]
        key_type: KeyType,
        /// The gateway's name or address, or a domain that has all its names. Devices
        /// trust the CA as a root, and it can certify no other host name
        #[arg(long, value_name = "DOMAIN", required_unless_present = "unlimited")]
        permit: Option<String>,
        /// Let the CA certify any host name, and users whose names are no e-mail addresses
        #[arg(long, conflicts_with = "permit")]
        unlimited: bool,
        /// The directory to create the CA in
        directory: PathBuf,
    },
    /// Issue a certificate for a gateway that all built-in clients accept
    Gateway {
        /// A host name or address by which clients reach the gateway; may be repeated
        #[arg(long, required = true)]
        name: Vec<String>,
        /// Days for which the certificate is valid
        #[arg(long, default_value_t = MAX_GATEWAY_DAYS, value_parser = value_parser!(u16).range(1..=i64::from(MAX_GATEWAY_DAYS)))]
        days: u16,
        /// Issue a certificate although the gateway has a valid one
        #[arg(long)]
        renew: bool,
        /// The directory of the CA
        directory: PathBuf,
    },
    /// Issue a certificate for a user, with its key in a PKCS #12 file
    Issue {
        /// The user's name or e-mail address
        #[arg(long)]
        name: String,
        /// Days for which the certificate is valid
        #[arg(long, default_value_t = 730, value_parser = value_parser!(u16).range(1..=3660))]
        days: u16,
        /// Issue a certificate although the user has a valid one, which stays valid
        #[arg(long)]
        renew: bool,
        /// File with the password for the PKCS #12 file, or -; by default one is made and printed
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
        /// The directory of the CA
        directory: PathBuf,
    },
    /// Revoke certificates, and write crl.pem anew
    Revoke {
        /// The holder's name, to revoke all its certificates, or the serial number of one
        /// certificate
        #[arg(long, visible_alias = "serial")]
        name: String,
        /// The directory of the CA
        directory: PathBuf,
    },
    /// List the certificates that were issued
    List {
        /// The directory of the CA
        directory: PathBuf,
    },
}

/// Parses the name of a kind of key.
fn key_type() -> impl TypedValueParser<Value = KeyType> {
    PossibleValuesParser::new(KeyType::all().map(KeyType::keyword)).try_map(|name| {
        KeyType::all()
            .find(|kind| kind.keyword() == name)
            .ok_or("no such kind of key")
    })
}

pub(crate) fn run(command: &UserPkiCommand) -> anyhow::Result<()> {
    let mut out = io::stdout();
    match command {
        UserPkiCommand::Init {
            name,
            key_type,
            permit,
            unlimited: _,
            directory,
        } => {
            Authority::create(directory, name, *key_type, permit.as_deref())?;
            print_paths(&["ca.pem", "crl.pem"].map(|file| directory.join(file)))?;
        }
        UserPkiCommand::Gateway {
            name,
            days,
            renew,
            directory,
        } => {
            let terms = Terms {
                days: *days,
                renew: *renew,
            };
            print_paths(&Authority::open(directory)?.issue_gateway(name, terms)?)?;
        }
        UserPkiCommand::Issue {
            name,
            days,
            renew,
            password_file,
            directory,
        } => {
            let terms = Terms {
                days: *days,
                renew: *renew,
            };
            issue(directory, name, terms, password_file.as_deref())?;
        }
        UserPkiCommand::Revoke { name, directory } => {
            write!(out, "{}", table(&Authority::open(directory)?.revoke(name)?))?;
            writeln!(
                io::stderr(),
                "to put crl.pem into force, run `evergate ctl set authority NAME crl=FILE`, or `evergate ctl config apply`"
            )?;
        }
        UserPkiCommand::List { directory } => {
            write!(out, "{}", table(&Authority::open(directory)?.list()?))?;
        }
    }
    Ok(())
}

fn issue(directory: &Path, name: &str, terms: Terms, file: Option<&Path>) -> anyhow::Result<()> {
    let password = match file {
        Some(_) => password::obtain(file).context("cannot read the password")?,
        None => random_password()?,
    };
    print_paths(&Authority::open(directory)?.issue_user(name, &password, terms)?)?;
    if file.is_none() {
        writeln!(io::stdout(), "password, shown only now: {}", *password)?;
    }
    Ok(())
}

fn print_paths(paths: &[PathBuf]) -> io::Result<()> {
    let print = |path: &PathBuf| writeln!(io::stdout(), "{}", path.display());
    paths.iter().try_for_each(print)
}

fn table(all: &[Issued]) -> String {
    let row = |issued: &Issued| {
        let status = match issued.revoked {
            Some(at) => format!("revoked {}", at.date()),
            None if issued.is_valid() => "valid".to_owned(),
            None => "expired".to_owned(),
        };
        let kind = if issued.is_gateway { "gateway" } else { "user" };
        let serial = issued.serial.clone();
        let expires = issued.expires.date().to_string();
        [
            issued.names.join(","),
            kind.to_owned(),
            serial,
            expires,
            status,
        ]
    };
    let head = ["NAME", "KIND", "SERIAL", "EXPIRES", "STATUS"];
    evergate_ctl::table(head, all.iter().map(row).collect())
}
