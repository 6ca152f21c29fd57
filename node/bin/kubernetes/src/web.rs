//! `evergate-kubernetes console` and `portal`: the commands of the web servers' containers.
//!
//! Kubernetes counts a pod as unready while any of its containers has ended. That would hold up
//! upgrades and drains, and take the member out of its Services. So this process never ends before
//! the pod does, and itself starts the server again.

use crate::files::copy_program;
use anyhow::Context;
use evergate_catalog::log;
use std::{
    ffi::OsString,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    process::ExitStatus,
    time::Duration,
};
use tokio::{
    process::Command,
    signal::unix::{SignalKind, signal},
    time::sleep,
};

/// The pause before the server is started again.
const PAUSE: Duration = Duration::from_secs(5);

/// Arguments of `evergate-kubernetes console` and `portal`.
#[derive(Debug, clap::Args)]
pub(crate) struct ServerArgs {
    /// The address on which the server listens
    #[arg(long)]
    address: IpAddr,
    /// The port on which the server listens
    #[arg(long)]
    port: u16,
    /// Where to put a copy of evergate that has no file capabilities
    #[arg(long, value_name = "FILE")]
    program: PathBuf,
    /// Further arguments of the server
    #[arg(last = true)]
    arguments: Vec<OsString>,
}

/// Keeps `evergate NAME` running until SIGTERM.
pub(crate) async fn run(name: &str, arguments: ServerArgs) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        never = repeat(name, &arguments) => match never {},
        _ = terminate.recv() => Ok(()),
    }
}

async fn repeat(name: &str, server: &ServerArgs) -> ! {
    loop {
        let reason = match run_once(name, server).await {
            Ok(status) => status.to_string(),
            Err(error) => format!("{error:#}"),
        };
        log!(WebServerEnded, "the {name} has ended: {reason}");
        sleep(PAUSE).await;
    }
}

async fn run_once(name: &str, server: &ServerArgs) -> anyhow::Result<ExitStatus> {
    copy_program("evergate", &server.program)?;
    let listen = SocketAddr::new(server.address, server.port);
    let mut command = Command::new(&server.program);
    command.args([name, "--listen", &listen.to_string()]);
    let ended = command.args(&server.arguments).kill_on_drop(true).status();
    ended.await.context("cannot run evergate")
}
