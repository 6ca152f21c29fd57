//! `evergate-kubernetes console`: the command of the console's container.
//!
//! Kubernetes counts a pod as unready while any of its containers has ended. That would hold up
//! upgrades and drains, and take the member out of its Services. So this process never ends before
//! the pod does, and itself starts the console again.

use crate::files::copy_program;
use anyhow::Context;
use evergate_catalog::log;
use std::{
    convert::Infallible,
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

/// The pause before the console is started again.
const PAUSE: Duration = Duration::from_secs(5);

/// Arguments of `evergate-kubernetes console`.
#[derive(Debug, clap::Args)]
pub(crate) struct ConsoleArgs {
    /// The address on which the console listens
    #[arg(long)]
    address: IpAddr,
    /// The port on which the console listens
    #[arg(long)]
    port: u16,
    /// Where to put a copy of evergate that has no file capabilities
    #[arg(long, value_name = "FILE")]
    program: PathBuf,
    /// Further arguments of `evergate console`
    #[arg(last = true)]
    arguments: Vec<OsString>,
}

/// Keeps the console running until SIGTERM.
pub(crate) async fn run(arguments: ConsoleArgs) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        never = repeat(&arguments) => match never {},
        _ = terminate.recv() => Ok(()),
    }
}

async fn repeat(console: &ConsoleArgs) -> Infallible {
    loop {
        let reason = match run_once(console).await {
            Ok(status) => status.to_string(),
            Err(error) => format!("{error:#}"),
        };
        log!(ConsoleEnded, "the console has ended: {reason}");
        sleep(PAUSE).await;
    }
}

async fn run_once(console: &ConsoleArgs) -> anyhow::Result<ExitStatus> {
    copy_program(&console.program)?;
    let listen = SocketAddr::new(console.address, console.port);
    let mut command = Command::new(&console.program);
    command.args(["console", "--listen", &listen.to_string()]);
    let ended = command.args(&console.arguments).kill_on_drop(true).status();
    ended.await.context("cannot run evergate")
}
