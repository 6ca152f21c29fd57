//! Runs a member on this machine, from startup to shutdown.

use anyhow::Context;
use evergate_admin::HostEnvironment;
use evergate_cluster::KeyRing;
use evergate_config::Config;
use evergate_member::{running::RunningMember, start::start};
use std::sync::Arc;
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::Notify,
};
use tracing::{error, info};

/// Runs a member until SIGTERM or SIGINT. SIGHUP triggers an immediate check of the reloadable
/// files.
///
/// # Errors
/// If it cannot start.
pub(crate) fn until_signal(config: Config) -> anyhow::Result<()> {
    let key_file = config
        .member
        .as_ref()
        .map(|m| m.key_file.clone())
        .context("the configuration has no [member] table")?;
    let keys = KeyRing::from_file(&key_file)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    runtime.block_on(until_stopped(config, keys))
}

async fn until_stopped(config: Config, keys: KeyRing) -> anyhow::Result<()> {
    // Registered first, so that a signal during startup is not lost.
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let reload = Arc::new(Notify::new());
    let running = start_all(&config, keys, Arc::clone(&reload)).await?;
    // Ends with the process.
    tokio::spawn(async move {
        while hangup.recv().await.is_some() {
            reload.notify_one();
        }
    });
    let stop = async {
        tokio::select! {
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
        }
    };
    tokio::pin!(stop);
    let name = tokio::select! {
        name = &mut stop => name,
        () = running.health.failed() => {
            error!(event = "passive", "this member has stopped serving; waiting to be stopped");
            stop.await
        }
    };
    info!(event = "stopping", signal = name, "stopping");
    running.stop().await;
    Ok(())
}

/// Starts a member with its administration API.
async fn start_all(
    config: &Config,
    keys: KeyRing,
    reload: Arc<Notify>,
) -> anyhow::Result<Arc<RunningMember>> {
    #[cfg(feature = "drills")]
    let decorator = evergate_faults::Faults::from_env()?;
    #[cfg(not(feature = "drills"))]
    let decorator = evergate_member::decorator::Undecorated;
    let running = start(config, keys, reload, &decorator).await?;
    let surroundings = HostEnvironment {
        file: config.file.clone(),
        tun: config.dataplane.tun.clone(),
        route_table: config.dataplane.route_table,
    };
    if let Some(member) = &config.member {
        evergate_admin::serve(Arc::clone(&running), surroundings, &member.admin_socket).await?;
        info!(event = "started", member = member.name, "serving");
    }
    Ok(running)
}
