//! The arguments of `cluster-tests/scripts/takeover-of-many`.

use crate::{
    binaries::Both,
    project::{absolute, exec, need_root, script},
};
use anyhow::Result;
use std::path::PathBuf;

/// The timers of members in a guest with emulated processors.
const EMULATED: &str = r#"lease = "12s"
renew = "1s"
heartbeat = "600ms"
election_min = "1500ms"
election_max = "3s""#;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Numbers of peers, each with an IKE SA and a Child SA
    #[arg(default_values_t = [1000, 10_000])]
    sizes: Vec<u32>,
    /// Echo requests per second, of all peers together
    #[arg(long, default_value_t = 10_000)]
    rate: u32,
    /// The data plane; xfrm needs a kernel with ESP, such as that of `cargo xtask guest`
    #[arg(long, default_value = "userspace", value_parser = ["userspace", "xfrm"])]
    plane: String,
    /// Use leases of 12 s, as a guest with emulated processors needs
    #[arg(long)]
    emulated: bool,
    /// Number of handshakes at a time
    #[arg(long, default_value_t = 32)]
    concurrency: u32,
    /// Time after the kill at which an SA without an answer counts as missing
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    patience: u32,
    /// Write the result of each run to this file, as a line of JSON
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    results: Option<PathBuf>,
    /// Copy the members' logs of the last run to this directory
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    logs: Option<PathBuf>,
    #[command(flatten)]
    binaries: Both,
}

pub(super) fn run(args: Args) -> Result<()> {
    need_root()?;
    let (gateway, bench) = args.binaries.release()?;
    exec(
        script("takeover-of-many")
            .args(args.sizes.iter().map(u32::to_string))
            .envs([("EVERGATE_BIN", gateway), ("BENCH_BIN", bench)])
            .env("RATE", args.rate.to_string())
            .env("PLANE", args.plane)
            .env("PACE", if args.emulated { EMULATED } else { "" })
            .env("CONCURRENCY", args.concurrency.to_string())
            .env("PATIENCE", args.patience.to_string())
            .env("RESULTS", args.results.unwrap_or_default())
            .env("LOGS", args.logs.unwrap_or_default()),
    )
}
