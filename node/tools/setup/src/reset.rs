//! `evergate reset`: makes a host ready for `evergate init` or `evergate join` again.

use super::{
    files::{
        self, CONSOLE_SETTINGS, CONSOLE_STATE, JOINING_KEY, PENDING, PORTAL_SETTINGS, PORTAL_STATE,
        Pending, STATE, WRITTEN,
    },
    say, service,
};
use anyhow::{Context, bail, ensure};
use evergate_ctl as ctl;
use evergate_process::{DEFAULT_CONFIG, daemon};
use std::path::Path;

/// Arguments of `evergate reset`.
#[derive(Debug, clap::Args)]
pub struct ResetArgs {
    /// Confirm the deletion. Without this flag, only show what would be deleted
    #[arg(long)]
    yes: bool,
}

/// Stops the member, its console and its portal, and deletes their files and their state.
pub fn reset(arguments: &ResetArgs) -> anyhow::Result<()> {
    let _lock = Pending::lock("reset".to_owned())?;
    let has_state = std::fs::read_dir(STATE).is_ok_and(|mut all| all.next().is_some());
    let written = WRITTEN
        .into_iter()
        .chain([PENDING, JOINING_KEY, CONSOLE_SETTINGS, CONSOLE_STATE])
        .chain([PORTAL_SETTINGS, PORTAL_STATE]);
    let written: Vec<&str> = written.filter(|path| Path::new(path).exists()).collect();
    let all = [&written[..], has_state.then_some(STATE).as_slice()].concat();
    if all.is_empty() {
        say("This host has no member.");
        return Ok(());
    }
    let all = all.join(", ");
    if !arguments.yes {
        bail!(
            "nothing was changed. With --yes, the member is stopped, and these are deleted: {all}. A copy of the cluster key stays, for the backups. If the cluster lives on, first run `evergate ctl member remove NAME` there"
        );
    }
    let mut daemon = daemon::command().context("nothing was changed")?;
    service::stop_console()?;
    service::stop()?;
    // Otherwise systemd would start the portal again.
    files::remove(files::PORTAL_MARKER)?;
    service::stop_portal()?;
    ensure!(
        ctl::output_of(&["status"]).is_err(),
        "the member still runs: stop it first"
    );
    if evergate_config::load(Path::new(DEFAULT_CONFIG)).is_ok() {
        let cleaned = daemon.arg("cleanup").status()?;
        ensure!(
            cleaned.success(),
            "nothing was deleted, because `evergate cleanup` has failed"
        );
    }
    let kept = files::set_cluster_key_aside()?;
    files::empty(Path::new(STATE))?;
    written.into_iter().try_for_each(files::remove)?;
    say(&format!(
        "Deleted {all}. Backups, and anything else in {}, are kept.",
        files::DIRECTORY
    ));
    if let Some(file) = kept {
        say(&format!(
            "The cluster key is now in {}. Delete that file if the cluster lives on, or when no backup needs it.",
            file.display()
        ));
    }
    Ok(())
}
