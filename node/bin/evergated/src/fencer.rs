//! `evergate fencer`, and the ways in which `evergate run` gets a fencer.

use anyhow::Context;
use clap::ValueEnum;
use evergate_fencer::{FencerChannel, run_as_child, serve, supervise};
use evergate_member::{fencer::FencerSource, privileges::reduce_for_parent};
use evergate_process::{
    daemon::{FencerArgs, FencerChoice},
    logging::{self, LogFormat},
    secrecy::keep_secrets,
    service_manager,
};
use nix::sys::{
    prctl,
    signal::{SigSet, Signal},
};
use std::{
    env,
    os::unix::process::CommandExt,
    path::Path,
    process::{self, Command, ExitCode},
};

/// The running program, even if an upgrade has replaced its file.
const PROGRAM: &str = "/proc/self/exe";

/// Returns the source of the member's fencer. If the `parent` is a fencer, no child is started.
/// A child would use the given log settings.
pub(crate) fn source(
    choice: &FencerChoice,
    parent: Option<FencerChannel>,
    (format, filter): (LogFormat, &str),
) -> Option<FencerSource> {
    Some(match choice {
        FencerChoice::Off => return None,
        FencerChoice::Socket(path) => FencerSource::Socket(path.clone()),
        FencerChoice::Child if parent.is_some() => FencerSource::Parent(parent),
        FencerChoice::Child => {
            let mut command = Command::new(PROGRAM);
            command.arg0("evergate-fencer");
            command.args(["fencer", "--child", "--log", filter, "--log-format"]);
            command.arg(format.to_possible_value()?.get_name());
            // A kill of the member's process group must leave the fencer alive.
            command.process_group(0);
            FencerSource::Child(Box::new(command.into()))
        }
    })
}

/// Runs a fencer.
pub(crate) fn run(arguments: &FencerArgs) -> ExitCode {
    let watch = || {
        keep_secrets()?;
        logging::start(arguments.log_format, &arguments.log, None)?;
        match &arguments.socket {
            Some(path) => stand_alone(path),
            None => watch_parent(),
        }
    };
    logging::exit_code(arguments.log_format, watch().map(|()| ExitCode::SUCCESS))
}

/// Watches each member that connects, until SIGTERM or SIGINT.
fn stand_alone(path: &Path) -> anyhow::Result<()> {
    // The first process of a container gets no signal that it does not ask for.
    let stop = SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT]);
    stop.thread_block()?;
    service_manager::connect().context("NOTIFY_SOCKET")?;
    let Err(e) = serve(path, move || {
        // The socket exists now, so the member finds its fencer at the first try.
        service_manager::ready("Listening for the member");
        if stop.wait().is_ok() {
            process::exit(0);
        }
    });
    Err(e).with_context(|| path.display().to_string())
}

/// Watches the parent, and ends after it. Signals that are meant for both are left to the parent.
fn watch_parent() -> anyhow::Result<()> {
    use Signal::{SIGCONT, SIGHUP, SIGINT, SIGTERM, SIGTTOU};
    SigSet::from_iter([SIGHUP, SIGINT, SIGTERM, SIGTTOU]).thread_block()?;
    // A fencer that stays stopped would keep the dead-man switch from the next process.
    prctl::set_pdeathsig(SIGCONT)?;
    // Not the member's name, which a kill by name would match.
    prctl::set_name(c"fencer")?;
    let channel =
        FencerChannel::inherited().context("standard input is not connected to a member")?;
    Ok(run_as_child(channel)?)
}

/// Becomes the fencer of a member with this process's arguments, and starts it again when it dies.
///
/// # Errors
/// If the log filter is invalid, or no process can be started.
pub(crate) fn restart(format: LogFormat, filter: &str) -> anyhow::Result<ExitCode> {
    keep_secrets()?;
    reduce_for_parent().context("cannot give up privileges")?;
    logging::start(format, filter, None)?;
    let member = || {
        let mut command = Command::new(PROGRAM);
        command.arg0("evergate").args(env::args_os().skip(1));
        command.arg("--supervised");
        command
    };
    Ok(supervise(member)?.into())
}

/// Sets up a member that [`restart`] has started, and returns the channel to its parent. Called
/// before any thread is spawned.
///
/// # Errors
/// If the process was started in another way.
pub(crate) fn supervised() -> anyhow::Result<FencerChannel> {
    SigSet::all().thread_unblock()?;
    prctl::set_pdeathsig(Signal::SIGTERM)?;
    FencerChannel::inherited().context("standard input is not connected to a fencer")
}
