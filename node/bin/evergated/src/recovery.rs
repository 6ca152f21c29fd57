//! `evergate recover` and `evergate restore`: start a new generation of a cluster.

use evergate_admin::check::check_start_files;
use evergate_config::Config;
use evergate_member::recovery;
use evergate_process::{
    daemon::{RecoverArgs, RestoreArgs},
    secrecy::keep_secrets,
};
use std::path::Path;

/// Starts a new generation from one member's state.
///
/// # Errors
/// If there is no state to recover, another member answers, or the directory cannot be used.
pub(crate) fn recover(arguments: &RecoverArgs) -> anyhow::Result<()> {
    recovery::recover(begin(&arguments.config)?, arguments.the_others_are_gone)
}

/// Starts a new generation from a backup, in an empty directory.
///
/// # Errors
/// If the backup is invalid, a former member answers, or the directory is not empty.
pub(crate) fn restore(arguments: &RestoreArgs) -> anyhow::Result<()> {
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
