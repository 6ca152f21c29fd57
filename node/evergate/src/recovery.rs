//! `evergate recover` and `evergate restore`: start a new generation of a cluster.

use crate::secrecy::keep_secrets;
use evergate_admin::check::check_start_files;
use evergate_config::Config;
use evergate_member::recovery;
use std::path::{Path, PathBuf};

/// Arguments of `evergate recover`.
#[derive(Debug, clap::Args)]
pub(crate) struct Recover {
    /// The configuration file of this member
    #[arg(long, default_value = "/etc/evergate/evergate.toml")]
    config: PathBuf,
    /// Confirm that the other members are dead and will not be restarted with their state. Without
    /// this flag, only show what would be done
    #[arg(long)]
    the_others_are_gone: bool,
}

/// Arguments of `evergate restore`.
#[derive(Debug, clap::Args)]
pub(crate) struct Restore {
    /// The configuration file of this member
    #[arg(long, default_value = "/etc/evergate/evergate.toml")]
    config: PathBuf,
    /// Confirm that no member of the former cluster is running or will be restarted with its state.
    /// Without this flag, only show what would be done
    #[arg(long)]
    the_others_are_gone: bool,
    /// Prove that the backup can be restored, in memory. This uses no network and writes nothing,
    /// so it is safe beside a running cluster
    #[arg(long, conflicts_with = "the_others_are_gone")]
    rehearse: bool,
    /// A file written by `evergate ctl backup`
    backup: PathBuf,
}

/// Starts a new generation from one member's state.
///
/// # Errors
/// If there is no state to recover, another member answers, or the directory cannot be used.
pub(crate) fn recover(arguments: &Recover) -> anyhow::Result<()> {
    recovery::recover(begin(&arguments.config)?, arguments.the_others_are_gone)
}

/// Starts a new generation from a backup, in an empty directory.
///
/// # Errors
/// If the backup is invalid, a former member answers, or the directory is not empty.
pub(crate) fn restore(arguments: &Restore) -> anyhow::Result<()> {
    let config = begin(&arguments.config)?;
    if arguments.rehearse {
        check_start_files(&config)?;
        return recovery::rehearse(config, &arguments.backup);
    }
    recovery::restore(config, &arguments.backup, arguments.the_others_are_gone)
}

/// Prepares this process, and reads the configuration.
fn begin(file: &Path) -> anyhow::Result<Config> {
    keep_secrets()?;
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .with_target(false)
        .init();
    Ok(evergate_config::load(file)?)
}
