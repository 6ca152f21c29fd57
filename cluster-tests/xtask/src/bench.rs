//! The arguments of the scripts that compare Evergate with other implementations.

use crate::{
    binaries::Both,
    project::{absolute, exec, kept, names, need_root, script, words},
};
use anyhow::Result;
use clap::ValueEnum;
use std::path::PathBuf;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Task {
    /// Packets, handshakes, memory and idle cost beside peers and floors, with the targets
    ///
    /// A round takes about four minutes, on a machine that should be otherwise idle. A measurement
    /// that fails is reported, and the others still run; a missed target does not affect the
    /// status. Needs python3, iperf3, ethtool, nftables, ping and what `bench handshake` needs.
    /// docs/reference/performance.md describes the method.
    Table(Table),
    /// Handshakes per CPU second and memory per SA, for each responder with the same client
    ///
    /// charon does ESP in user space here and searches its SAs linearly, so keep --count small to
    /// compare IKE. Needs jq, and Debian's charon-systemd, strongswan-swanctl, strongswan-pki and
    /// libcharon-extra-plugins.
    Handshake(Handshake),
}

impl Task {
    pub(crate) fn run(self) -> Result<()> {
        need_root()?;
        match self {
            Self::Table(args) => args.run(),
            Self::Handshake(args) => args.run(),
        }
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Table {
    /// The rows to measure [default: all]
    #[arg(long, value_delimiter = ',')]
    rows: Vec<Row>,
    /// Number of rounds, in alternating order; medians are printed
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of a load of packets. Idle members are watched twice as long, and disks five times
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// An earlier evergate binary, with which the rows latency, idle and disk are compared
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    before: Option<PathBuf>,
    /// Leave out wireguard-go, charon and the minimal forwarders
    #[arg(long, conflicts_with = "before")]
    alone: bool,
    /// A wireguard-go to use instead of the pinned one, which comes from Debian's mirror
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    wireguard_go: Option<PathBuf>,
    /// Run `perf record` on all CPUs during each load, and write DIR/MEASUREMENT.data. This
    /// distorts the figures
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    perf: Option<PathBuf>,
    /// Append the figures of each measurement to this file, as a line of JSON
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    results: Option<PathBuf>,
    #[command(flatten)]
    binaries: Both,
}

/// The rows in `cluster-tests/scripts/table/lines.py`.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Row {
    /// IMIX for 1,000 peers on the default path, beside kernel forwarding and the floor by TUN
    Imix,
    /// The same on the fast path, beside the floor by AF_XDP
    FastPath,
    /// One TCP stream, beside wireguard-go
    Tcp,
    /// One TCP stream from a peer that sends UDP checksums of zero
    Checksums,
    /// The delay of IMIX at half load and at low load
    Latency,
    /// Handshakes per CPU second of one and of three members, beside charon
    Handshakes,
    /// Memory per SA at 10,000, beside charon
    Memory,
    /// CPU time and wake-ups of an idle member
    Idle,
    /// Writes to disk while one tunnel carries 20 packets per second
    Disk,
}

impl Table {
    fn run(self) -> Result<()> {
        let (gateway, bench) = self.binaries.release()?;
        let rows = match self.rows.is_empty() {
            true => names(Row::value_variants()),
            false => names(&self.rows),
        };
        let mut table = script("bench-table");
        table
            .args(rows)
            .arg(format!("--rounds={}", self.rounds))
            .arg(format!("--seconds={}", self.seconds))
            .args(self.alone.then_some("--alone"));
        let paths = [
            ("--binary", Some(gateway)),
            ("--bench", Some(bench)),
            ("--tools", Some(kept("bench"))),
            ("--before", self.before),
            ("--wireguard-go", self.wireguard_go),
            ("--perf", self.perf),
            ("--results", self.results),
        ];
        for (option, path) in paths {
            if let Some(path) = path {
                table.arg(option).arg(path);
            }
        }
        exec(&mut table)
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Handshake {
    /// The responders to measure
    #[arg(default_values = ["evergate", "charon"])]
    responders: Vec<Responder>,
    /// Number of runs of each responder; medians are printed
    #[arg(long, default_value_t = 5)]
    runs: u32,
    /// Number of handshakes in a run
    #[arg(long, default_value_t = 1000)]
    count: u32,
    /// Number of handshakes at a time
    #[arg(long, default_value_t = 16)]
    concurrency: u32,
    /// Number of threads of the client
    #[arg(long, default_value_t = 1)]
    threads: u32,
    /// Cases as AUTHENTICATION-GROUP. Authentication is psk, ecdsa (P-256), rsa (2048 bits) or eap
    /// (MSCHAPv2), and the group is x25519, modp2048 or mlkem
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "psk-x25519,psk-modp2048,ecdsa-x25519,rsa-modp2048,psk-mlkem"
    )]
    cases: Vec<String>,
    /// Numbers of IKE SAs at which memory and the cost of a setup are measured
    #[arg(long, value_delimiter = ',', default_value = "1000,10000")]
    sizes: Vec<u32>,
    /// Measure no memory
    #[arg(long, conflicts_with = "sizes")]
    no_sizes: bool,
    /// Write the result of each run to this file, as a line of JSON
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    results: Option<PathBuf>,
    #[command(flatten)]
    binaries: Both,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Responder {
    /// One member
    Evergate,
    /// Three members, with the CPU time and memory of all
    Cluster,
    /// The installed strongSwan
    Charon,
    /// strongSwan 6.1 from `cargo xtask install peers`, which has ML-KEM
    Charon6,
}

impl Handshake {
    fn run(self) -> Result<()> {
        let (gateway, bench) = self.binaries.release()?;
        exec(
            script("bench-handshake")
                .args(names(&self.responders))
                .envs([("EVERGATE_BIN", gateway), ("BENCH_BIN", bench)])
                .env("RUNS", self.runs.to_string())
                .env("COUNT", self.count.to_string())
                .env("CONCURRENCY", self.concurrency.to_string())
                .env("THREADS", self.threads.to_string())
                .env("CASES", words(&self.cases))
                .env(
                    "SIZES",
                    words(if self.no_sizes { &[] } else { &self.sizes[..] }),
                )
                .env("RESULTS", self.results.unwrap_or_default()),
        )
    }
}
