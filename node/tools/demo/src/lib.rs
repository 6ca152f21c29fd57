//! `evergate demo`: shows a takeover on one machine. It creates its own namespaces, starts cluster
//! members and peers as real processes, streams numbered packets, kills the active member, and
//! reports whether the peers noticed. With `--console` it keeps running, and serves the web
//! console.

#![allow(clippy::disallowed_methods, reason = "no tunnel depends on the demo")]

mod capture;
mod charon;
mod gateway;
mod isolate;
mod load;
mod network;
mod peer;
mod picture;
mod play;
mod process;
mod progress;
mod report;
#[cfg(test)]
mod tests;
mod topology;
mod traffic;

use anyhow::{Context, Result, ensure};
use std::{
    io::{self, Write},
    net::{Ipv4Addr, TcpListener},
    path::PathBuf,
    process::exit,
    sync::Arc,
};
use tokio::sync::Notify;

/// The console's port, unless it is in use or another is given.
const CONSOLE_PORT: u16 = 8480;

/// Arguments of `evergate demo`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Number of times to kill the active member
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=1000))]
    kills: u16,
    /// Number of members: 1, which is restarted after each kill, or at least 3, so that a majority
    /// remains
    #[arg(long, default_value_t = 3, value_parser = members)]
    members: u8,
    /// Number of peers
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=i64::from(topology::MAX_PEERS)))]
    peers: u8,
    /// The program that the peers run
    #[arg(long, value_enum, default_value_t = peer::Kind::Evergate)]
    peer: peer::Kind,
    /// Fail if a gap reaches this many milliseconds [default: 1000 with several members, else none]
    #[arg(long, value_name = "MS")]
    max_gap: Option<u32>,
    /// Encapsulate ESP in UDP as behind a NAT
    #[arg(long)]
    encap: bool,
    /// Print the report as one JSON object
    #[arg(long)]
    json: bool,
    /// Keep configurations, state and logs in this directory, instead of in memory only
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
    /// Keep the cluster running with traffic, and serve the web console on 127.0.0.1, with a button
    /// that kills the active member
    #[arg(long, conflicts_with_all = ["kills", "max_gap", "json"])]
    console: bool,
    /// The console's port, or 0 for any [default: 8480 if that is free, else any]
    #[arg(long, value_name = "PORT", requires = "console")]
    console_port: Option<u16>,
    #[arg(long, hide = true)]
    inside: bool,
}

/// Parses the member count. A cluster must keep a majority after losing one member.
fn members(text: &str) -> Result<u8, String> {
    let count = text.parse::<u8>().ok();
    let sensible = |n: &u8| *n == 1 || (3..=topology::MAX_MEMBERS).contains(n);
    count
        .filter(sensible)
        .ok_or_else(|| format!("expected 1, or 3 to {}", topology::MAX_MEMBERS))
}

/// Opens the console's port on loopback. This must precede the move into a new network namespace.
fn listen(port: Option<u16>) -> Result<TcpListener> {
    let bind = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    match port {
        Some(port) => bind(port).with_context(|| {
            format!("cannot listen on 127.0.0.1:{port}; --console-port 0 takes any free port")
        }),
        None => bind(CONSOLE_PORT)
            .or_else(|_| bind(0))
            .context("cannot listen on 127.0.0.1"),
    }
}

/// Runs the demo. Exits with a non-zero status if any check fails.
///
/// # Errors
/// If the demo cannot run to completion.
pub fn run(args: Args) -> Result<()> {
    ensure!(
        !args.console || args.members > 1,
        "--console shows takeovers, which need at least 3 members: leave out --members 1"
    );
    if !args.inside {
        if args.peer == peer::Kind::Strongswan {
            // Report missing programs before setting anything up.
            charon::Programs::find()?;
        }
        let listener = args.console.then(|| listen(args.console_port));
        return isolate::run_inside(listener.transpose()?);
    }
    let enter = Arc::new(Notify::new());
    let dir = isolate::settle(args.keep.as_deref(), Arc::clone(&enter))?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    if args.console {
        return runtime.block_on(play::console::run(&args, &dir, &enter));
    }
    let report = runtime.block_on(play::play(&args, &dir))?;
    let text = if args.json {
        serde_json::to_string(&report)? + "\n"
    } else {
        report.text()
    };
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())
        .and_then(|()| out.flush())
        .context("cannot print the report")?;
    if !report.ok {
        exit(1);
    }
    Ok(())
}
