//! The commands of `evergated`. `evergate` has them too, for its help, and hands them over.

use crate::{DEFAULT_CONFIG, logging::LogFormat};
use anyhow::Context;
use std::{
    env,
    os::unix::{fs::MetadataExt, process::CommandExt},
    path::PathBuf,
    process::Command,
};

/// Returns a command that runs the `evergated` beside this program. `PATH` is not searched, because
/// it might lead to another release.
///
/// # Errors
/// If that file is missing, empty, not executable, or a link to this program.
pub fn command() -> anyhow::Result<Command> {
    let own = env::current_exe().context("cannot find the directory of this program")?;
    let daemon = own.with_file_name("evergated");
    // The C library would run an empty file as a script, and that would pass `evergate check`.
    let has_content = daemon.metadata().is_ok_and(|file| file.len() > 0);
    let is_other = daemon.canonicalize().is_ok_and(|target| target != own);
    anyhow::ensure!(
        has_content && is_other,
        "{} is missing or not the daemon: install evergate and evergated in the same directory",
        daemon.display()
    );
    anyhow::ensure!(
        daemon.metadata()?.mode() & 0o111 != 0,
        "{} is not executable",
        daemon.display()
    );
    let mut command = Command::new(daemon);
    command.arg0("evergate");
    Ok(command)
}

/// Replaces this process by `evergated`, with the same arguments. The process ID stays, as systemd
/// and container runtimes expect.
///
/// # Errors
/// If that program cannot be run. Otherwise this does not return.
pub fn hand_over() -> anyhow::Result<()> {
    let mut daemon = command()?;
    let error = daemon.args(env::args_os().skip(1)).exec();
    Err(error).with_context(|| format!("cannot run {}", daemon.get_program().display()))
}

/// The commands that need the code of a member.
#[derive(Debug, clap::Subcommand)]
pub enum DaemonCommand {
    /// Run a member
    Run(RunArgs),
    /// Watch a member from another container or service, and fence it and notify its cluster when
    /// it dies
    Fencer(FencerArgs),
    /// Remove the addresses, routes, rules and firewall tables that a stopped member has left;
    /// packets to protected networks are then no longer blocked
    Cleanup(CleanupArgs),
    /// Check a configuration file
    Check(CheckArgs),
    /// Wait until a restart of this arbiter leaves a majority; the packages run this
    #[command(hide = true)]
    AwaitRestart(AwaitRestartArgs),
    /// Recover a cluster that has permanently lost its majority from one member, which must be
    /// stopped
    Recover(RecoverArgs),
    /// Restore a cluster from a backup, on one member that has no state
    Restore(RestoreArgs),
}

/// Arguments of `evergate run`.
#[derive(Debug, clap::Args)]
pub struct RunArgs {
    /// The configuration file
    #[arg(long, default_value = DEFAULT_CONFIG)]
    pub config: PathBuf,
    /// File with a new member's join token; overrides `join_token_file`
    #[arg(long)]
    pub join_token_file: Option<PathBuf>,
    /// The fencer, which notifies the cluster at once if this member dies: "child", "off", or the
    /// socket of an `evergate fencer`
    #[arg(long, env = "EVERGATE_FENCER", default_value = "child", value_parser = FencerChoice::parse)]
    pub fencer: FencerChoice,
    /// Create this socket for `evergate console`; a caller on it has no role without a token
    #[arg(long, value_name = "PATH")]
    pub console: Option<PathBuf>,
    /// Create this socket for `evergate portal`; only the portal's calls are served on it
    #[arg(long, value_name = "PATH")]
    pub portal: Option<PathBuf>,
    /// Run the member as a child of its fencer, which starts it again when it dies
    #[arg(long)]
    pub restart: bool,
    /// Marks the member process that --restart has started
    #[arg(long, hide = true)]
    pub supervised: bool,
    /// Log format
    #[arg(long, value_enum, default_value_t = LogFormat::Human)]
    pub log_format: LogFormat,
    /// Log filter, such as "info" or "info,evergate=debug"
    #[arg(long, env = "EVERGATE_LOG", default_value = "info")]
    pub log: String,
}

/// Arguments of `evergate fencer`.
#[derive(Debug, clap::Args)]
pub struct FencerArgs {
    /// The socket to listen on, which the member is given with `--fencer`
    #[arg(long, required_unless_present = "child")]
    pub socket: Option<PathBuf>,
    /// Watch the parent process, on the channel that is the standard input
    #[arg(long, hide = true, conflicts_with = "socket")]
    pub child: bool,
    /// Log format
    #[arg(long, value_enum, default_value_t = LogFormat::Human)]
    pub log_format: LogFormat,
    /// Log filter, such as "info" or "debug"
    #[arg(long, env = "EVERGATE_LOG", default_value = "info")]
    pub log: String,
}

/// Arguments of `evergate cleanup`.
#[derive(Debug, clap::Args)]
pub struct CleanupArgs {
    /// The configuration file of the member; if it is missing or invalid, the defaults apply
    #[arg(long, default_value = DEFAULT_CONFIG)]
    pub config: PathBuf,
}

/// Arguments of `evergate await-restart`.
#[derive(Debug, clap::Args)]
pub struct AwaitRestartArgs {
    /// The configuration file
    #[arg(long, default_value = DEFAULT_CONFIG)]
    pub config: PathBuf,
    /// Fail after this many seconds
    #[arg(long)]
    pub timeout: u64,
}

/// Arguments of `evergate check`.
#[derive(Debug, clap::Args)]
pub struct CheckArgs {
    /// The configuration file; - is standard input
    #[arg(default_value = DEFAULT_CONFIG)]
    pub file: PathBuf,
    /// Print nothing unless there is an error
    #[arg(long)]
    pub quiet: bool,
}

/// Arguments of `evergate recover`.
#[derive(Debug, clap::Args)]
pub struct RecoverArgs {
    /// The configuration file of this member
    #[arg(long, default_value = DEFAULT_CONFIG)]
    pub config: PathBuf,
    /// Confirm that the other members are dead and will not be restarted with their state. Without
    /// this flag, only show what would be done
    #[arg(long)]
    pub the_others_are_gone: bool,
}

/// Arguments of `evergate restore`.
#[derive(Debug, clap::Args)]
pub struct RestoreArgs {
    /// The configuration file of this member
    #[arg(long, default_value = DEFAULT_CONFIG)]
    pub config: PathBuf,
    /// Confirm that no member of the former cluster is running or will be restarted with its state.
    /// Without this flag, only show what would be done
    #[arg(long)]
    pub the_others_are_gone: bool,
    /// Prove that the backup can be restored, in memory. This uses no network and writes nothing,
    /// so it is safe beside a running cluster
    #[arg(long, conflicts_with = "the_others_are_gone")]
    pub rehearse: bool,
    /// A file written by `evergate ctl backup`
    pub backup: PathBuf,
}

/// The value of `evergate run --fencer`.
#[derive(Clone, Debug)]
pub enum FencerChoice {
    /// A child process of the member.
    Child,
    /// No fencer.
    Off,
    /// The fencer that listens on this socket.
    Socket(PathBuf),
}

impl FencerChoice {
    /// Parses the option.
    fn parse(text: &str) -> Result<Self, &'static str> {
        match text {
            "child" => Ok(Self::Child),
            "off" => Ok(Self::Off),
            path if path.contains('/') => Ok(Self::Socket(path.into())),
            _ => Err("expected child, off, or the path of a socket with a / in it"),
        }
    }
}
