//! `evergate-bench esp`: throughput and CPU cost of traffic between two data planes.

mod end;
mod load;
mod report;

use anyhow::{Context, bail, ensure};
pub(super) use end::EndOptions;
use end::Snapshot;
use report::{Measured, Report};
use std::{
    io::{BufRead, BufReader, Write},
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

/// ESP encapsulation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Encap {
    /// In UDP.
    Udp,
    /// Directly over IP.
    None,
    /// Directly over IP, on the fast path.
    Link,
}

/// The cipher of all Child SAs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum CipherName {
    /// AES-256-GCM.
    Aes256gcm16,
    /// ChaCha20-Poly1305.
    Chacha20poly1305,
}

/// The mode of all Child SAs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ModeName {
    /// One inner packet in each ESP packet.
    Tunnel,
    /// IP-TFS (RFC 9347), on demand.
    Iptfs,
}

/// Arguments of `evergate-bench esp`.
#[derive(Debug, clap::Args)]
pub(super) struct Options {
    /// Runs of each load; medians are reported
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    runs: u32,
    /// Length of a run
    #[arg(long, value_name = "SECONDS", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Number of concurrent TCP streams
    #[arg(long, value_name = "N", value_delimiter = ',', default_value = "1,8")]
    streams: Vec<u16>,
    /// Offered UDP load in Mbit/s of payload, spread over all Child SAs; zero disables it
    #[arg(
        long,
        value_name = "MBIT",
        value_delimiter = ',',
        default_value = "400"
    )]
    udp: Vec<u32>,
    /// Length of the IP packets of the UDP load
    #[arg(long, value_name = "BYTES", default_value_t = 1378, value_parser = clap::value_parser!(u16).range(29..=1400))]
    udp_packet: u16,
    /// Modes of the Child SAs. With both, IP-TFS is also given as a multiple of tunnel mode
    #[arg(
        long,
        value_name = "MODE",
        value_delimiter = ',',
        default_value = "tunnel"
    )]
    mode: Vec<ModeName>,
    /// Number of Child SAs
    #[arg(long, value_name = "N", value_delimiter = ',', default_value = "1")]
    sas: Vec<u32>,
    /// Number of hosts behind the second end, spread over the Child SAs and addressed round-robin;
    /// defaults to one per Child SA. A fixed value keeps the traffic identical for any number of
    /// SAs
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    hosts: Option<u32>,
    /// Ciphers of the Child SAs
    #[arg(
        long,
        value_name = "CIPHER",
        value_delimiter = ',',
        default_value = "aes256gcm16"
    )]
    cipher: Vec<CipherName>,
    /// ESP encapsulation
    #[arg(
        long,
        value_name = "HOW",
        value_delimiter = ',',
        default_value = "udp,none"
    )]
    encap: Vec<Encap>,
    /// Whether each Child SA has one more beside it for each worker (RFC 9611)
    #[arg(
        long,
        value_name = "WHETHER",
        value_delimiter = ',',
        default_value = "false"
    )]
    per_cpu: Vec<bool>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// One configuration of the two data planes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
struct Case {
    encap: Encap,
    cipher: CipherName,
    mode: ModeName,
    udp_packet: u16,
    sas: u32,
    hosts: u32,
    per_cpu: bool,
}

/// Runs the loads and prints the report.
///
/// # Errors
/// If the loads cannot be run, or no traffic arrives.
pub(super) fn run(options: &Options) -> anyhow::Result<()> {
    let most = options.sas.iter().max().copied().unwrap_or(1);
    ensure!(
        options.hosts.is_none_or(|hosts| hosts >= most),
        "--hosts: each of {most} Child SAs needs one"
    );
    let mut measured = Vec::new();
    for run in 1..=options.runs {
        for case in cases(options) {
            let mut pair = Pair::start(case)?;
            for load in loads(options) {
                let result = pair.measure(&load, Duration::from_secs(options.seconds));
                let result = result.with_context(|| format!("{case:?}, {load}"))?;
                if !options.json {
                    let mbit = result.mbit_per_second;
                    writeln!(
                        std::io::stderr(),
                        "run {run} of {}: {mbit:.0} Mbit/s",
                        options.runs
                    )?;
                }
                measured.push(result);
            }
        }
    }
    let report = Report::new(&measured);
    let mut out = std::io::stdout().lock();
    if options.json {
        writeln!(out, "{}", serde_json::to_string(&report)?)?;
    } else {
        write!(out, "{report}")?;
    }
    ensure!(report.is_whole(), "nothing came through");
    Ok(())
}

/// Runs one end until its input ends. For internal use.
///
/// # Errors
/// If it cannot be set up.
pub(super) fn run_end(options: &EndOptions) -> anyhow::Result<()> {
    end::run(options)
}

fn cases(options: &Options) -> Vec<Case> {
    let mut cases = Vec::new();
    for &cipher in &options.cipher {
        for &encap in &options.encap {
            for &per_cpu in &options.per_cpu {
                for &sas in &options.sas {
                    cases.extend(options.mode.iter().map(|&mode| Case {
                        encap,
                        cipher,
                        mode,
                        udp_packet: options.udp_packet,
                        sas,
                        per_cpu,
                        hosts: options.hosts.unwrap_or(sas),
                    }));
                }
            }
        }
    }
    cases
}

fn loads(options: &Options) -> Vec<String> {
    let tcp = options.streams.iter().filter(|&&n| n > 0);
    let udp = options.udp.iter().filter(|&&n| n > 0);
    tcp.map(|n| format!("tcp {n}"))
        .chain(udp.map(|n| format!("udp {n}")))
        .collect()
}

/// Both ends, each a process in a network namespace of its own.
struct Pair {
    case: Case,
    a: End,
    b: End,
}

impl Pair {
    fn start(case: Case) -> anyhow::Result<Self> {
        let mut pair = Self {
            case,
            a: End::start(1, case)?,
            b: End::start(2, case)?,
        };
        let line = format!(
            "link add eg0 netns {} type veth peer name eg0 netns {}",
            pair.a.process.id(),
            pair.b.process.id()
        );
        end::ip(&line)?;
        pair.a.ask("set up")?;
        pair.b.ask("set up")?;
        Ok(pair)
    }

    fn measure(&mut self, load: &str, time: Duration) -> anyhow::Result<Measured> {
        self.a.ask(load)?;
        // Warm up until the TCP windows are open and the path MTU is known.
        thread::sleep(Duration::from_millis(700));
        let (began, before) = (Instant::now(), self.snapshots()?);
        thread::sleep(time);
        let (took, after) = (began.elapsed(), self.snapshots()?);
        self.a.ask("stop")?;
        Ok(Measured::new(self.case, load, took, before, after))
    }

    fn snapshots(&mut self) -> anyhow::Result<[Snapshot; 2]> {
        let of = |end: &mut End| -> anyhow::Result<Snapshot> {
            let answer = end.ask("snapshot")?;
            serde_json::from_str(&answer).context("the snapshot is not understood")
        };
        Ok([of(&mut self.a)?, of(&mut self.b)?])
    }
}

/// The process of one end. It exits when its input closes.
struct End {
    process: Child,
    input: Option<ChildStdin>,
    output: BufReader<ChildStdout>,
}

impl End {
    fn start(number: u8, case: Case) -> anyhow::Result<Self> {
        fn value(name: &impl clap::ValueEnum) -> String {
            let value = name.to_possible_value();
            value.map_or_else(String::new, |v| v.get_name().to_owned())
        }
        let mut process = Command::new("/proc/self/exe")
            .args(["esp-end", "--number", &number.to_string()])
            .args(["--encap", &value(&case.encap)])
            .args(["--cipher", &value(&case.cipher)])
            .args(["--mode", &value(&case.mode)])
            .args(["--udp-packet", &case.udp_packet.to_string()])
            .args(["--sas", &case.sas.to_string()])
            .args(["--hosts", &case.hosts.to_string()])
            .args(case.per_cpu.then_some("--per-cpu"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot start a process")?;
        let output = process.stdout.take().context("it has no output")?;
        let mut end = Self {
            input: process.stdin.take(),
            output: BufReader::new(output),
            process,
        };
        end.answer()?;
        Ok(end)
    }

    fn ask(&mut self, what: &str) -> anyhow::Result<String> {
        let input = self.input.as_mut().context("it has no input")?;
        writeln!(input, "{what}")?;
        self.answer()
    }

    fn answer(&mut self) -> anyhow::Result<String> {
        let mut line = String::new();
        self.output.read_line(&mut line)?;
        if line.is_empty() {
            bail!("an end of the benchmark has ended; it said why above");
        }
        Ok(line)
    }
}

impl Drop for End {
    fn drop(&mut self) {
        self.input = None;
        let _ = self.process.wait();
    }
}
