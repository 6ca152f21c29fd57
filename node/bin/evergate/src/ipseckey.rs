//! `evergate ipseckey`.

use anyhow::ensure;
use evergate_config::own_ipseckey_records;
use std::{collections::BTreeSet, io::Write, path::PathBuf};

/// Arguments of `evergate ipseckey`.
#[derive(Debug, clap::Args)]
pub(crate) struct IpseckeyArgs {
    /// The configuration file
    file: PathBuf,
    /// Only the keys of this connection
    #[arg(long)]
    connection: Option<String>,
}

/// Prints each record once, as a line for a zone file.
pub(crate) fn run(arguments: &IpseckeyArgs) -> anyhow::Result<()> {
    let policy = evergate_config::load(&arguments.file)?.policy;
    let wanted = arguments.connection.as_ref();
    if let Some(name) = wanted {
        let exists = policy.connection(name).is_some();
        ensure!(exists, "there is no connection {name:?}");
    }
    let lines: BTreeSet<String> = policy
        .connections
        .iter()
        .filter(|connection| wanted.is_none_or(|name| *name == connection.name))
        .flat_map(|connection| own_ipseckey_records(&policy, connection))
        .collect();
    ensure!(
        !lines.is_empty(),
        "there is no key to publish: set local.pubkeys or local.certs"
    );
    let mut out = std::io::stdout().lock();
    Ok(lines.iter().try_for_each(|line| writeln!(out, "{line}"))?)
}
