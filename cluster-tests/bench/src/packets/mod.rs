//! The programs of `cargo xtask measure table` that handle packets: its IMIX load, and the minimal
//! forwarders that are its floors. `cluster-tests/scripts/cases/lab.py` makes their network.

mod floor;
mod frame;
mod imix;
mod sys;
mod xsk;

use evergate_testkit::usage::own_cpu;
use std::{
    io::{self, Write},
    time::Duration,
};

/// Arguments of `evergate-bench imix`.
#[derive(Debug, clap::Args)]
pub(super) struct ImixOptions {
    /// The interface that sends
    source: String,
    /// The interface at which the packets arrive
    sink: String,
    /// Number of destinations, which get packets in turn
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    peers: u16,
    /// Duration of the load
    #[arg(long, default_value_t = 2000)]
    milliseconds: u64,
    /// Packets per second; by default each burst follows the arrival of the one before
    #[arg(long)]
    rate: Option<u32>,
}

/// Arguments of `evergate-bench floor`.
#[derive(Debug, clap::Args)]
pub(super) struct FloorOptions {
    /// Decrypt instead of encrypting
    #[arg(long)]
    open: bool,
    /// Forward from the first interface to the second by AF_XDP, instead of using the TUN device
    /// `floor0` and a UDP socket
    #[arg(long, num_args = 2, value_name = "INTERFACE")]
    xdp: Vec<String>,
}

/// Runs the load, and prints the result as JSON.
pub(super) fn run_imix(options: &ImixOptions) -> anyhow::Result<()> {
    let mut load = imix::Load::new(&options.source, &options.sink, options.peers)?;
    let duration = Duration::from_millis(options.milliseconds);
    let before = own_cpu();
    match options.rate {
        Some(rate) => load.at_rate(rate, duration)?,
        None => load.in_bursts(duration)?,
    }
    let cpu = own_cpu().saturating_sub(before);
    let report = serde_json::json!({
        "sent": load.sent(),
        "received": load.received(),
        "cpu_seconds": cpu.as_secs_f64(),
        "median_ns": load.delay_percentile(50),
        "p99_ns": load.delay_percentile(99),
    });
    Ok(writeln!(io::stdout(), "{report}")?)
}

/// Forwards until the process is ended.
pub(super) fn run_floor(options: &FloorOptions) -> anyhow::Result<()> {
    match (options.xdp.as_slice(), options.open) {
        ([from, to], open) => floor::by_xdp(from, to, open)?,
        (_, true) => floor::open_to_tun()?,
        (_, false) => floor::seal_from_tun()?,
    }
    Ok(())
}
