//! Starts and stops the systemd services of the member, its console and its portal.

use super::say;
use anyhow::{Context, anyhow, ensure};
use evergate_ctl as ctl;
use evergate_process::{daemon, service_manager::ARBITER_HAS_LEADER};
use std::{
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

const UNIT: &str = "evergate.service";
const CONSOLE_UNIT: &str = "evergate-console.service";
const PORTAL_UNIT: &str = "evergate-portal.service";

/// Time that a new member gets to catch up with its cluster.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Pause before each look at an arbiter's status.
const ARBITER_PAUSE: Duration = Duration::from_millis(250);

/// Whether systemd manages this host.
pub(super) fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

fn systemctl(unit: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let done = Command::new("systemctl").args(arguments).arg(unit).output();
    let done = done.context("cannot run systemctl")?;
    let said = String::from_utf8_lossy(&done.stderr);
    ensure!(
        done.status.success(),
        "systemctl {}: {}",
        arguments[0],
        match said.trim() {
            "" => "failed",
            reason => reason,
        }
    );
    Ok(String::from_utf8_lossy(&done.stdout).trim().to_owned())
}

/// A property of the member's unit.
fn property(name: &str) -> anyhow::Result<String> {
    systemctl(UNIT, &["show", "--value", "--property", name])
}

fn is_running() -> bool {
    property("SubState").is_ok_and(|state| state == "running")
}

/// Checks that there are a daemon and a service to start.
pub(super) fn check_installed() -> anyhow::Result<()> {
    daemon::command()?;
    ensure!(
        property("LoadState")? == "loaded",
        "{UNIT} is not installed, or is masked: install the package, or add --no-start"
    );
    Ok(())
}

/// Stops the member, if there is a service.
pub(super) fn stop() -> anyhow::Result<()> {
    disable(UNIT)
}

/// Stops the console, if there is a service.
pub(super) fn stop_console() -> anyhow::Result<()> {
    disable(CONSOLE_UNIT)
}

/// Stops the portal, if there is a service.
pub(super) fn stop_portal() -> anyhow::Result<()> {
    disable(PORTAL_UNIT)
}

fn disable(unit: &str) -> anyhow::Result<()> {
    let state = || systemctl(unit, &["show", "--value", "--property", "LoadState"]);
    match has_systemd() && state().is_ok_and(|state| state == "loaded") {
        true => systemctl(unit, &["disable", "--now"]).map(drop),
        false => Ok(()),
    }
}

/// Starts the console, now and at every boot. An error has the end of the console's log.
pub(super) fn start_console() -> anyhow::Result<()> {
    let started = systemctl(CONSOLE_UNIT, &["enable", "--now", "--quiet"]);
    started.map(drop).map_err(|error| {
        // It would be started again for ever.
        drop(stop_console());
        anyhow!("{error:#}\n{}", last_lines(CONSOLE_UNIT))
    })
}

/// Starts the member, now and at every boot, and repeats `is_ready` until it succeeds. Each call of
/// `is_ready` must take a moment. An error has the end of the member's log.
pub(super) fn start(is_ready: impl Fn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let began = Instant::now();
    let started = || {
        systemctl(UNIT, &["enable", "--now", "--quiet"])?;
        loop {
            let Err(error) = is_ready() else {
                return Ok(());
            };
            ensure!(is_running(), "the member has stopped");
            if began.elapsed() > START_TIMEOUT {
                return Err(error);
            }
        }
    };
    started().map_err(|error| {
        let error = anyhow!("{error:#}\n{}", last_lines(UNIT));
        // A member that fails would be started again for ever. One that runs may have a vote.
        if !is_running() {
            drop(stop());
        }
        error
    })
}

/// Waits a moment for a member that has the API.
pub(super) fn member_serves() -> anyhow::Result<()> {
    ctl::output_of(&["wait", "--for", "ready", "--timeout", "2"]).map(drop)
}

/// Waits a moment for an arbiter, which has no API, to hear from its leader.
pub(super) fn arbiter_has_leader() -> anyhow::Result<()> {
    thread::sleep(ARBITER_PAUSE);
    let status = property("StatusText")?;
    ensure!(status.starts_with(ARBITER_HAS_LEADER), "{status}");
    Ok(())
}

/// Says how to start a member whose files were only written.
pub(super) fn say_not_started() {
    say(
        "The files are written. Start the member with `systemctl enable --now evergate`, or with `evergate run`.",
    );
}

fn last_lines(unit: &str) -> String {
    let arguments = [
        "--unit",
        unit,
        "--lines",
        "8",
        "--output",
        "cat",
        "--no-pager",
    ];
    let journal = Command::new("journalctl").args(arguments).output();
    let lines = journal.map(|done| done.stdout).unwrap_or_default();
    let lines = String::from_utf8_lossy(&lines);
    format!("The log of {unit} ends with:\n{}", lines.trim_end())
}
