//! `evergate fencer`, and the ways in which `evergate run` gets a fencer.

use crate::{
    logging::{self, LogFormat},
    secrecy::keep_secrets,
    service_manager,
};
use anyhow::Context;
use clap::ValueEnum;
use evergate_fencer::{FencerChannel, run_as_child, serve, supervise};
use evergate_member::{fencer::FencerSource, privileges::reduce_for_parent};
use nix::sys::{
    prctl,
    signal::{SigSet, Signal},
};
use std::{
    env,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{self, Command, ExitCode},
};

/// The running program, even if an upgrade has replaced its file.
const PROGRAM: &str = "/proc/self/exe";

/// Arguments of `evergate fencer`.
#[derive(Debug, clap::Args)]
pub(crate) struct FencerArgs {
    /// The socket to listen on, which the member is given with `--fencer`
    #[arg(long, required_unless_present = "child")]
    socket: Option<PathBuf>,
    /// Watch the parent process, on the channel that is the standard input
    #[arg(long, hide = true, conflicts_with = "socket")]
    child: bool,
    /// Log format
    #[arg(long, value_enum, default_value_t = LogFormat::Human)]
    log_format: LogFormat,
    /// Log filter, such as "info" or "debug"
    #[arg(long, env = "EVERGATE_LOG", default_value = "info")]
    log: String,
}

/// The value of `evergate run --fencer`.
#[derive(Clone, Debug)]
pub(crate) enum FencerChoice {
    Child,
    Off,
    Socket(PathBuf),
}

impl FencerChoice {
    /// Parses the option.
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        match text {
            "child" => Ok(Self::Child),
            "off" => Ok(Self::Off),
            path if path.contains('/') => Ok(Self::Socket(path.into())),
            _ => Err("expected child, off, or the path of a socket with a / in it"),
        }
    }

    /// Returns the source of the member's fencer. If the `parent` is a fencer, no child is started.
    /// A child would use the given log settings.
    pub(crate) fn source(
        &self,
        parent: Option<FencerChannel>,
        (format, filter): (LogFormat, &str),
    ) -> Option<FencerSource> {
        Some(match self {
            Self::Off => return None,
            Self::Socket(path) => FencerSource::Socket(path.clone()),
            Self::Child if parent.is_some() => FencerSource::Parent(parent),
            Self::Child => {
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
    prctl::set_name(c"evergate")?;
    FencerChannel::inherited().context("standard input is not connected to a fencer")
}
