//! `evergate run`.

use crate::{
    fencer, heap,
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
    let error: &JoinError = error.downcast_ref()?;
    let is_final = matches!(error, JoinError::FoundedBefore(_)) || error.needs_other_release();
    is_final.then_some(UnusableFile::STATUS)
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
        .for_each(evergate_member::members_file::read_into);
    check_start_files(&config)?;
    Ok(config)
}

fn member(arguments: &RunArgs) -> anyhow::Result<()> {
    keep_secrets()?;
    service_manager::connect().context("NOTIFY_SOCKET")?;
    let parent = arguments.supervised.then(fencer::supervised).transpose()?;
    let config = heap::compactly(|| configuration(arguments)).map_err(UnusableFile)?;
    heap::limit_arenas(config.realtime() != evergate_config::RealtimeSetting::Off);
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
