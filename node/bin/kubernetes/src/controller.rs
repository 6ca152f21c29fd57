//! `evergate-kubernetes controller`: starts the tasks that run beside a member.

use crate::{
    api::ApiServer,
    exposure::{endpoints::EndpointSliceWriter, hook::Hook},
    member::LocalMember,
    membership::{prepare::MemberSetup, scale::Scaler, stop::Departure},
    metrics::Metrics,
    policy::PolicyReconciler,
};
use anyhow::{Context, bail};
use evergate_catalog::log;
use evergate_tasks::Task;
use std::net::SocketAddr;
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    sync::watch,
    task::JoinSet,
};

/// Arguments of `evergate-kubernetes controller`.
#[derive(Debug, clap::Args)]
pub(crate) struct ControllerArgs {
    #[command(flatten)]
    setup: MemberSetup,
    /// Point each gateway's EndpointSlice to this pod while its member serves the gateway
    #[arg(long)]
    endpoints: bool,
    /// Run this program with "announce" or "withdraw" when the member gains or loses a gateway
    #[arg(long, value_name = "PROGRAM")]
    hook: Option<String>,
    /// Also run the hook with "check" periodically, and with "announce" again if that fails
    #[arg(long, requires = "hook")]
    hook_check: bool,
    /// Read custom resources, such as VpnConnection, beside ConfigMaps
    #[arg(long)]
    custom_resources: bool,
    /// Serve Prometheus metrics on this address and port
    #[arg(long, value_name = "ADDRESS")]
    metrics: Option<SocketAddr>,
}

/// Runs until SIGTERM or SIGINT. No state is lost by a restart.
pub(crate) async fn run(arguments: ControllerArgs) -> anyhow::Result<()> {
    let MemberSetup { pod, directory, .. } = &arguments.setup;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let api = ApiServer::new(arguments.setup.release.clone()).await?;
    let member = LocalMember::new(directory)?;
    let new_hook = |program: &str| Hook::new(program, arguments.hook_check, directory);
    let hook = arguments.hook.as_deref().map(new_hook).transpose()?;
    let metrics = Metrics::new(&api, hook.clone());
    let (publisher, served) = watch::channel(Vec::new());

    let mut tasks = JoinSet::new();
    Task::essential("member-watch").spawn_in(&mut tasks, member.clone().follow(publisher));
    let departure = Departure::listen(&api, &member, pod, directory, arguments.endpoints)?;
    Task::essential("departure").spawn_in(&mut tasks, departure.serve());
    Task::essential("scaler").spawn_in(
        &mut tasks,
        Scaler::new(&api, &member, &arguments.setup).run(),
    );
    let policy = PolicyReconciler::new(&api, &member, directory, metrics.policy_valid());
    if arguments.endpoints {
        Task::essential("endpoints").spawn_in(
            &mut tasks,
            EndpointSliceWriter::new(&api, &member, pod).run(served.clone()),
        );
    }
    if let Some(hook) = &hook {
        Task::essential("route-hook").spawn_in(&mut tasks, hook.clone().run(served));
    }
    if let Some(address) = arguments.metrics.map(|address| pod.listener(address)) {
        let listener = TcpListener::bind(address).await;
        let listener = listener.with_context(|| format!("cannot serve metrics on {address}"))?;
        Task::essential("metrics").spawn_in(&mut tasks, metrics.serve(listener));
    }
    log!(
        ControllerStarted,
        "the controller of pod {} is running",
        pod.name
    );

    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        ended = tasks.join_next() => bail!("a task has ended: {ended:?}"),
        // Checking a large policy takes many seconds. It occupies this thread and not the tasks'
        // worker, which must announce a takeover at once.
        () = policy.run(arguments.custom_resources) => bail!("the policy's task has ended"),
    }
    tasks.shutdown().await;
    // The kubelet stops a sidecar right after the member, whose last updates may still be
    // unhandled.
    if let Some(hook) = &hook
        && member.status().await.is_err()
    {
        hook.withdraw().await?;
    }
    Ok(())
}
