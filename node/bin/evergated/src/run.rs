//! `evergate run`.

use crate::{
    fencer,
    member::{Observers, until_signal},
};
use anyhow::Context;
use evergate_admin::check::check_start_files;
use evergate_catalog::log;
use evergate_cluster::raft::JoinError;
use evergate_config::{Config, review};
use evergate_gateway::clock::calendar;
use evergate_member::{
    failure::RestartRequired,
    privileges::{Needs, Privileges},
};
use evergate_process::{
    daemon::{FencerChoice, RunArgs},
    exit::UnusableFile,
    logging,
    secrecy::keep_secrets,
    service_manager,
};
use evergate_telemetry::Telemetry;
use std::{path::PathBuf, process::ExitCode, sync::Arc};
use tracing_subscriber::Layer;

/// Runs a member until SIGTERM or SIGINT. SIGHUP triggers an immediate check of the reloadable
/// files.
pub(crate) fn run(arguments: &RunArgs) -> ExitCode {
    let format = arguments.log_format;
    evergate_tasks::supervise(move |panic| logging::last_words(format, &panic));
    let ended = match arguments.restart && !arguments.supervised {
        true => fencer::restart(arguments.log_format, &arguments.log),
        false => member(arguments).map(|()| ExitCode::SUCCESS),
    };
    let special = ended.as_ref().err().and_then(special_status);
    let usual = logging::exit_code(format, ended);
    special.map_or(usual, ExitCode::from)
}

/// The exit status of an error after which the member must be started again, or must not be.
fn special_status(error: &anyhow::Error) -> Option<u8> {
    if error.is::<RestartRequired>() {
        return Some(evergate_fencer::TRY_AGAIN);
    }
    matches!(error.downcast_ref(), Some(JoinError::FoundedBefore(_)))
        .then_some(UnusableFile::STATUS)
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

/// Returns free memory to the system. Parsing a large file takes several times the memory of its
/// policy. Other threads that allocate wait meanwhile, so this is done only during the start.
pub(crate) fn return_free_memory() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call touches only memory that is free.
    #[allow(unsafe_code)]
    unsafe {
        libc::malloc_trim(0);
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
    return_free_memory();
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
    let traces = telemetry
        .as_ref()
        .and_then(Telemetry::layer)
        .map(Layer::boxed);
    let log_filter = logging::start(arguments.log_format, &arguments.log, traces)?;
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
    let fencer = fencer::source(&arguments.fencer, parent, log);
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
