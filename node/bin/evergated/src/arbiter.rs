//! Runs an arbiter on this machine, from startup to shutdown.

use crate::{
    member::{BLOCKED_CALLS, limit_stop, signals},
    status,
};
use evergate_catalog::log;
use evergate_config::Config;
use evergate_member::{arbiter, waiting};
use evergate_process::service_manager;
use std::{pin::pin, sync::Arc};
use tokio::{
    runtime::Builder,
    sync::{Notify, watch},
};

/// Runs an arbiter until SIGTERM or SIGINT. SIGHUP reloads its credentials.
///
/// # Errors
/// If the arbiter cannot start, or has failed in a way that a new process may cure.
pub(crate) fn until_signal(config: &Config) -> anyhow::Result<()> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let ended = runtime.block_on(until_stopped(config));
    evergate_tasks::end_supervision();
    runtime.shutdown_timeout(BLOCKED_CALLS);
    ended
}

async fn until_stopped(config: &Config) -> anyhow::Result<()> {
    let hangup = Arc::new(Notify::new());
    let signal = signals(Arc::clone(&hangup))?;
    let mut stop = pin!(async {
        let signal = signal.await;
        log!(Stopping, signal, "stopping");
        service_manager::stopping();
    });
    let (reason, awaited) = watch::channel(String::new());
    let starting = async {
        if let Some(member) = &config.member {
            waiting::until_room(&member.state_dir, &reason).await;
        }
        tokio::select! {
            started = arbiter::start(config) => started,
            never = waiting::explain(config, reason) => match never {},
        }
    };
    let replica = tokio::select! {
        started = starting => started?,
        never = status::report_start(awaited) => match never {},
        () = &mut stop => return Ok(()),
    };
    let ended = tokio::select! {
        failed = arbiter::run(config, &replica, hangup) => failed,
        never = status::report_arbiter(&replica) => match never {},
        () = stop => Ok(()),
    };
    limit_stop();
    replica.close().await;
    ended
}
