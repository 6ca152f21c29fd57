//! The arguments of the scripts that compare Evergate with other implementations.

use crate::{
    binaries::{Both, Gateway},
    project::{absolute, exec, names, need_root, script, words},
};
use anyhow::Result;
use clap::ValueEnum;
use std::path::PathBuf;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Task {
    /// Throughput of a tunnel and its CPU time, for each system in turn on the same link
    ///
    /// CPU seconds are those of both gateways for 10^9 bytes of payload; "all" is the whole
    /// machine. Needs iperf3 and jq, and for the other systems Debian's charon-systemd,
    /// strongswan-swanctl, libcharon-extra-plugins, wireguard-tools, wireguard-go and ethtool. A
    /// system that is not installed is left out.
    Esp(Esp),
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
            Self::Esp(args) => args.run(),
            Self::Handshake(args) => args.run(),
        }
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Esp {
    /// The systems to measure
    #[arg(default_values = ["evergate", "evergate-raw", "evergate-link", "libipsec", "boringtun", "wireguard-go", "veth"])]
    systems: Vec<System>,
    /// Number of runs of each system; medians are printed
    #[arg(long, default_value_t = 5)]
    runs: u32,
    /// Duration of a run
    #[arg(long, default_value_t = 4)]
    seconds: u32,
    /// Numbers of TCP streams
    #[arg(long, value_delimiter = ',', default_value = "1,8")]
    streams: Vec<u32>,
    /// Offered UDP load; 0 for no run with UDP
    #[arg(long, value_name = "MBIT/S", default_value_t = 800)]
    udp: u32,
    /// ESP ciphers; WireGuard is measured with chacha20poly1305 only
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "aes256gcm16,chacha20poly1305"
    )]
    ciphers: Vec<String>,
    /// The program of boringtun (cargo install boringtun-cli)
    #[arg(long, value_name = "PROGRAM", default_value = "boringtun-cli")]
    boringtun: PathBuf,
    /// Write the result of each run to this file, as a line of JSON
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    results: Option<PathBuf>,
    #[command(flatten)]
    gateway: Gateway,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum System {
    /// ESP in UDP
    Evergate,
    /// Plain ESP
    EvergateRaw,
    /// Plain ESP by packet sockets (link_devices)
    EvergateLink,
    /// ESP in UDP, while `ctl capture` runs at the sender
    EvergateCapture,
    /// strongSwan's ESP in user space, in UDP
    Libipsec,
    /// WireGuard in Rust
    Boringtun,
    /// WireGuard in Go
    WireguardGo,
    /// No tunnel
    Veth,
    /// No tunnel, an MTU of 1400 and no offloads
    #[value(name = "veth-1400")]
    Veth1400,
}

impl Esp {
    fn run(self) -> Result<()> {
        let udp = Some(self.udp).filter(|rate| *rate > 0);
        exec(
            script("bench-esp")
                .args(names(&self.systems))
                .env("EVERGATE_BIN", self.gateway.release()?)
                .env("RUNS", self.runs.to_string())
                .env("SECS", self.seconds.to_string())
                .env("STREAMS", words(&self.streams))
                .env("UDP", words(udp.as_slice()))
                .env("CIPHERS", words(&self.ciphers))
                .env("BORINGTUN", self.boringtun)
                .env("RESULTS", self.results.unwrap_or_default()),
        )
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
    /// Three members; CPU time and memory are those of the active one, which leads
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
