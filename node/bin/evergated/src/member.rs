//! Runs a member on this machine, from startup to shutdown.

use crate::status;
use anyhow::Context;
use evergate_admin::{
    HostEnvironment, ReloadSignals,
    health::{HealthChecks, StartingSocket},
};
use evergate_catalog::log;
use evergate_config::Config;
use evergate_member::{
    failure, fencer::FencerSource, privileges::Privileges, running::RunningMember, start::start,
    waiting,
};
use evergate_process::{
    logging::{self, LogFilter},
    service_manager,
};
use evergate_store::KeyRing;
use evergate_tasks::Task;
use evergate_telemetry::Telemetry;
use std::{path::Path, sync::Arc, time::Duration};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::{Notify, watch},
};

/// Time that an exit waits for blocking calls, such as a lookup with a name server that is gone.
pub(crate) const BLOCKED_CALLS: Duration = Duration::from_secs(1);

evergate_catalog::limits! {
    /// Time that a failed member gets to stop in good order. It then exits, whatever hangs.
    const FAILED_STOP: Duration = Duration::from_secs(10);
}

/// A member's logging, telemetry and console, which are set up before the member.
pub(crate) struct Observers<'a> {
    pub(crate) log_filter: Arc<LogFilter>,
    pub(crate) telemetry: Option<&'a Telemetry>,
    /// The socket to create for the web console.
    pub(crate) console: Option<&'a Path>,
    /// The socket to create for the portal.
    pub(crate) portal: Option<&'a Path>,
}

/// Runs a member until SIGTERM or SIGINT. SIGHUP does what `ctl reload` does.
///
/// # Errors
/// If the member cannot start, or has failed in a way that a new process may cure.
pub(crate) fn until_signal(
    config: Config,
    fencer: Option<FencerSource>,
    privileges: Arc<Privileges>,
    observers: Observers<'_>,
) -> anyhow::Result<()> {
    let key_file = config
        .member
        .as_ref()
        .map(|m| m.key_file.clone())
        .context("the configuration has no [member] table")?;
    let keys = KeyRing::from_file(&key_file)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    let ended = runtime.block_on(until_stopped(config, keys, fencer, privileges, observers));
    evergate_tasks::end_supervision();
    runtime.shutdown_timeout(BLOCKED_CALLS);
    ended
}

async fn until_stopped(
    config: Config,
    keys: KeyRing,
    fencer: Option<FencerSource>,
    privileges: Arc<Privileges>,
    observers: Observers<'_>,
) -> anyhow::Result<()> {
    let reload = ReloadSignals {
        hangup: Arc::new(Notify::new()),
        credentials: Arc::new(Notify::new()),
    };
    // Registered first, so that a signal during startup is not lost.
    let stop = signals(Arc::clone(&reload.hangup))?;
    tokio::pin!(stop);
    // A start waits for a majority, which may never come. Abandoning it is as safe as a kill.
    let running = tokio::select! {
        running = start_all(&config, keys, reload, fencer, privileges, observers) => running?,
        name = &mut stop => {
            log!(Stopping, signal = name, "stopping before the member has started");
            return Ok(());
        }
    };
    let spares_leases =
        config.cluster.is_none() || config.realtime() != evergate_config::RealtimeSetting::Off;
    // The file's policy may be large, and is not needed any more.
    drop(config);
    crate::heap::return_free_memory();
    let name = tokio::select! {
        name = &mut stop => name,
        never = status::report_member(&running) => match never {},
        never = crate::heap::return_memory_of_jobs(), if spares_leases => match never {},
        () = failure::until_curable(&running) => {
            limit_stop();
            running.stop().await;
            return Err(failure::RestartRequired.into());
        }
    };
    log!(Stopping, signal = name, "stopping");
    service_manager::stopping();
    running.stop().await;
    Ok(())
}

/// Ends the process after [`FAILED_STOP`]. What has failed may block the stop, and the timers of
/// the runtime too.
pub(crate) fn limit_stop() {
    let exit = || {
        std::thread::sleep(FAILED_STOP);
        std::process::exit(evergate_fencer::TRY_AGAIN.into());
    };
    // Without the thread, the stop is still tried.
    drop(Task::essential("exit").spawn_thread(exit));
}

/// Notifies `asked` at each SIGHUP. The returned future waits for a signal to stop, and names it.
pub(crate) fn signals(asked: Arc<Notify>) -> std::io::Result<impl Future<Output = &'static str>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    // Ends with the process.
    Task::essential("hangups").spawn(async move {
        while hangup.recv().await.is_some() {
            asked.notify_one();
        }
    });
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
        }
    })
}

/// Starts a member with its administration API.
async fn start_all(
    config: &Config,
    keys: KeyRing,
    reload: ReloadSignals,
    fencer: Option<FencerSource>,
    privileges: Arc<Privileges>,
    observers: Observers<'_>,
) -> anyhow::Result<Arc<RunningMember>> {
    #[cfg(feature = "drills")]
    let decorator = evergate_faults::Faults::from_env()?;
    #[cfg(not(feature = "drills"))]
    let decorator = evergate_member::decorator::Undecorated;
    let checks = HealthChecks::default();
    let (explained, reason) = watch::channel(String::new());
    let starting = answer_while_starting(config, &checks, reason.clone()).await?;
    let credentials = Arc::clone(&reload.credentials);
    let started = async {
        if let Some(member) = &config.member {
            waiting::until_room(&member.state_dir, &explained).await;
        }
        tokio::select! {
            running = start(config, keys, credentials, fencer, &privileges, &decorator) => running,
            never = waiting::explain(config, explained) => match never {},
        }
    };
    let running = tokio::select! {
        running = started => running?,
        never = status::report_start(reason) => match never {},
    };
    let file = evergate_admin::OwnFile::of(config);
    evergate_admin::enrolment::answer_new_hosts(&running.context, config, file.clone());
    drop(starting);
    evergate_acme::start(&running.handle);
    let monitor = Arc::new(evergate_monitor::Monitor::on_host(config));
    if let Some(telemetry) = observers.telemetry {
        telemetry.observe(&running, &monitor, logging::dropped_lines)?;
    }
    let host_environment = HostEnvironment {
        file,
        tun: config.dataplane.tun.clone(),
        route_table: config.dataplane.route_table,
        masquerade: config.dataplane.masquerade,
        log_filter: observers.log_filter,
        dropped_lines: logging::dropped_lines,
        monitor,
        privileges,
    };
    if let Some(member) = &config.member {
        let listeners = evergate_admin::Listeners {
            socket: &member.admin_socket,
            console: observers.console,
            portal: observers.portal,
            tcp: config.admin.as_ref(),
        };
        evergate_admin::serve(Arc::clone(&running), host_environment, listeners, reload).await?;
        log!(Started, member = member.name, "serving");
    }
    checks.started(&running);
    Ok(running)
}

/// Starts answering health checks, at `health_listen` permanently, and on the socket until the
/// member has started.
async fn answer_while_starting(
    config: &Config,
    checks: &HealthChecks,
    reason: watch::Receiver<String>,
) -> anyhow::Result<Option<StartingSocket>> {
    let Some(member) = &config.member else {
        return Ok(None);
    };
    if let Some(address) = member.health_listen {
        let listening = checks.listen(address).await;
        listening.with_context(|| format!("health_listen: cannot listen on {address}"))?;
    }
    // If another member has the socket, the start fails with a reason that says more.
    Ok(
        StartingSocket::open(&member.admin_socket, config, checks.clone(), reason)
            .await
            .ok(),
    )
}
