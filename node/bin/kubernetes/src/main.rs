//! `evergate-kubernetes`: everything in Evergate that talks to a Kubernetes API server.
//!
//! This program runs beside a member and knows the member only by its administration socket. The
//! member thus holds no token for the API, this program holds no capability, and an API server that
//! hangs cannot touch a tunnel.

mod api;
mod controller;
mod credentials;
mod exposure;
mod files;
mod log_events;
mod member;
mod membership;
mod metrics;
mod policy;
mod release;
mod resources;
mod web;

use clap::{Parser, Subcommand};
use std::{
    io::{self, Write},
    process::ExitCode,
};
use tokio::runtime::Builder;
use tracing_subscriber::EnvFilter;

/// Runs Evergate on Kubernetes. The Helm chart calls these commands.
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// Log filter, such as "info" or "debug"
    #[arg(long, env = "EVERGATE_LOG", default_value = "info", global = true)]
    log: String,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create the cluster key and the members' certificates as Secrets, unless they exist
    Credentials(credentials::CredentialsArgs),
    /// Write the configuration of this pod's member, once it may start
    Prepare(membership::prepare::MemberSetup),
    /// Keep members, policy and endpoints in line with the objects of the release
    Controller(controller::ControllerArgs),
    /// Run this pod's web console, and start it again whenever it ends
    Console(web::ServerArgs),
    /// Run this pod's portal, and start it again whenever it ends
    Portal(web::ServerArgs),
    /// Drain this pod's member, or remove it if the cluster shrinks
    Stop(files::RunDirectory),
    /// Start, probe or stop the arbiter of a release with two replicas
    #[command(subcommand)]
    Arbiter(membership::arbiter::ArbiterCommand),
    /// Print the custom resource definitions
    Crds,
}

fn main() -> ExitCode {
    match run(Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            let _ = writeln!(io::stderr(), "error: {e:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: Arguments) -> anyhow::Result<()> {
    // The client reports each failed request, which `api` sums up in one line.
    let filter = EnvFilter::try_new(format!("kube=off,{}", arguments.log))?;
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(io::stderr)
        .with_ansi(false)
        .with_target(false)
        .init();
    let mut runtime = match arguments.command {
        Command::Controller(_) => Builder::new_multi_thread(),
        _ => Builder::new_current_thread(),
    };
    let runtime = runtime.worker_threads(1).enable_all().build()?;
    runtime.block_on(execute(arguments.command))
}

async fn execute(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Credentials(arguments) => credentials::run(arguments).await,
        Command::Prepare(arguments) => membership::prepare::run(arguments).await,
        Command::Controller(arguments) => controller::run(arguments).await,
        Command::Console(arguments) => web::run("console", arguments).await,
        Command::Portal(arguments) => web::run("portal", arguments).await,
        Command::Stop(directory) => membership::stop::request(&directory).await,
        Command::Arbiter(command) => membership::arbiter::run(command).await,
        Command::Crds => Ok(io::stdout().write_all(resources::definitions()?.as_bytes())?),
    }
}
