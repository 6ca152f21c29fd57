//! `evergate run`.

use crate::{
    fencer::{self, FencerChoice},
    logging::{self, LogFormat},
    member::{Observers, until_signal},
    secrecy::keep_secrets,
    service_manager,
};
use anyhow::Context;
use evergate_admin::check::check_start_files;
use evergate_catalog::log;
use evergate_config::{Config, review};
use evergate_gateway::clock::calendar;
use evergate_member::privileges::{Needs, Privileges};
use evergate_telemetry::Telemetry;
use std::{path::PathBuf, process::ExitCode, sync::Arc};

/// The configuration file that is used unless another is named.
pub(crate) const DEFAULT_CONFIG: &str = "/etc/evergate/evergate.toml";

/// A configuration, or a file that it names, with which no start can succeed.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) struct UnusableFile(pub(crate) anyhow::Error);

impl UnusableFile {
    /// The exit status (`EX_CONFIG`), after which systemd does not start the member again.
    pub(crate) const STATUS: u8 = 78;
}

/// Arguments of `evergate run`.
#[derive(Debug, clap::Args)]
pub(crate) struct RunArgs {
    /// The configuration file
    #[arg(long, default_value = DEFAULT_CONFIG)]
    config: PathBuf,
    /// File with a new member's join token; overrides `join_token_file`
    #[arg(long)]
    join_token_file: Option<PathBuf>,
    /// The fencer, which notifies the cluster at once if this member dies: "child", "off", or the
    /// socket of an `evergate fencer`
    #[arg(long, env = "EVERGATE_FENCER", default_value = "child", value_parser = FencerChoice::parse)]
    fencer: FencerChoice,
    /// Create this socket for `evergate console`; a caller on it has no role without a token
    #[arg(long, value_name = "PATH")]
    console: Option<PathBuf>,
    /// Create this socket for `evergate portal`; only the portal's calls are served on it
    #[arg(long, value_name = "PATH")]
    portal: Option<PathBuf>,
    /// Run the member as a child of its fencer, which starts it again when it dies
    #[arg(long)]
    restart: bool,
    /// Marks the member process that --restart has started
    #[arg(long, hide = true)]
    supervised: bool,
    /// Log format
    #[arg(long, value_enum, default_value_t = LogFormat::Human)]
    log_format: LogFormat,
    /// Log filter, such as "info" or "info,evergate=debug"
    #[arg(long, env = "EVERGATE_LOG", default_value = "info")]
    log: String,
}

/// Runs a member until SIGTERM or SIGINT. SIGHUP triggers an immediate check of the reloadable
/// files.
pub(crate) fn run(arguments: &RunArgs) -> ExitCode {
    let format = arguments.log_format;
    evergate_tasks::supervise(move |panic| logging::last_words(format, &panic));
    let ended = match arguments.restart && !arguments.supervised {
        true => fencer::restart(arguments.log_format, &arguments.log),
        false => member(arguments).map(|()| ExitCode::SUCCESS),
    };
    logging::exit_code(arguments.log_format, ended)
}

/// Tunes glibc's allocator. Log and snapshot buffers are mapped from the system and returned to it;
/// by default glibc keeps them among long-lived allocations after the first few of a size, which
/// costs a tenth of the memory with 10,000 IKE SAs. Threads share one arena per CPU instead of
/// eight, so one can reuse what another frees, which saves a twentieth. With `realtime`, each
/// thread has its own instead: one that keeps leases must not wait for an ordinary one.
fn tune_allocator(realtime: bool) {
    #[cfg(target_env = "gnu")]
    {
        const LARGE: libc::c_int = 128 << 10;
        let processors = std::thread::available_parallelism().map_or(2, usize::from);
        let arenas = if realtime { 1 << 16 } else { processors.max(2) };
        let arenas = libc::c_int::try_from(arenas).unwrap_or(libc::c_int::MAX);
        // SAFETY: the calls only set allocator parameters and touch no existing memory.
        #[allow(unsafe_code)]
        unsafe {
            libc::mallopt(libc::M_MMAP_THRESHOLD, LARGE);
            libc::mallopt(libc::M_ARENA_MAX, arenas);
        }
    }
}

/// Reads the configuration, and checks the files that it names.
fn configuration(arguments: &RunArgs) -> anyhow::Result<Config> {
    let mut config = evergate_config::load(&arguments.config)?;
    if let Some(file) = &arguments.join_token_file {
        let cluster = config.cluster.as_mut();
        let cluster = cluster.context("--join-token-file is given, but there is no [cluster]")?;
        cluster.join_token_file = Some(file.clone());
    }
    config
        .cluster
        .iter_mut()
        .try_for_each(evergate_member::members_file::read_into)?;
    check_start_files(&config)?;
    Ok(config)
}

fn member(arguments: &RunArgs) -> anyhow::Result<()> {
    keep_secrets()?;
    service_manager::connect().context("NOTIFY_SOCKET")?;
    let parent = arguments.supervised.then(fencer::supervised).transpose()?;
    let config = configuration(arguments).map_err(UnusableFile)?;
    tune_allocator(config.realtime() != evergate_config::RealtimeSetting::Off);
    if config.is_arbiter() {
        return arbiter(arguments, &config);
    }
    let child_fencer = matches!(arguments.fencer, FencerChoice::Child) && parent.is_none();
    let sockets = Vec::from_iter(arguments.console.iter().chain(&arguments.portal).cloned());
    let privileges = Arc::new(reduce_privileges(&config, child_fencer, sockets)?);
    let name = config.member.as_ref().map_or("", |member| &member.name);
    let telemetry = Telemetry::new(&config.telemetry, name)?;
    logging::use_queue()?;
    let log_filter = logging::start(arguments.log_format, &arguments.log, telemetry.as_ref())?;
    privileges.log();
    for warning in review::warnings(&config, &config.policy, calendar()) {
        let path = arguments.config.display().to_string();
        log!(
            ConfigWarning,
            "{}",
            evergate_config::render(&path, &[warning])
        );
    }
    let observers = Observers {
        log_filter,
        telemetry: telemetry.as_ref(),
        console: arguments.console.as_deref(),
        portal: arguments.portal.as_deref(),
    };
    let log = (arguments.log_format, arguments.log.as_str());
    let fencer = arguments.fencer.source(parent, log);
    let ended = until_signal(config, fencer, privileges, observers);
    if let Some(telemetry) = telemetry {
        telemetry.stop();
    }
    ended
}

fn arbiter(arguments: &RunArgs, config: &Config) -> anyhow::Result<()> {
    let privileges = reduce_privileges(config, false, Vec::new())?;
    logging::use_queue()?;
    logging::start(arguments.log_format, &arguments.log, None)?;
    privileges.log();
    crate::arbiter::until_signal(config)
}

/// Gives up what the member does not need. Called before any thread is spawned.
fn reduce_privileges(
    config: &Config,
    child_fencer: bool,
    sockets: Vec<PathBuf>,
) -> anyhow::Result<Privileges> {
    let member = config.member.as_ref();
    let member = member.context("the configuration has no [member] table")?;
    let needs = Needs {
        child_fencer,
        sockets,
        #[cfg(feature = "drills")]
        directories: Vec::from_iter(evergate_faults::key_log_directory()),
        #[cfg(not(feature = "drills"))]
        directories: Vec::new(),
    };
    let reduced = match config.is_arbiter() {
        true => Privileges::reduce_for_arbiter(config, member),
        false => Privileges::reduce(config, member, &needs),
    };
    reduced.context("cannot give up privileges")
}
