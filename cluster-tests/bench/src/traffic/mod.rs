//! `evergate-bench traffic`: steady traffic on many SAs while an external driver kills, drains and
//! starts members.
//!
//! The peers are those of [`load`](super::load). Each continuously sends echo requests to an
//! address behind the gateway. Commands are read from standard input, one per line, and answered
//! with one line of JSON:
//!
//! - `kill PID [SIGNAL]` starts some handshakes, kills the process while they are in flight, and
//!   waits until every SA has a reply again and the handshakes have succeeded or failed;
//! - `pause` stops the echo requests, without an answer; `resume` sends them, and tells how many
//!   SAs are `missing` once all have had a reply or patience has run out;
//! - `begin`, and later `end`, reports on the time in between;
//! - `quit`, or the end of the input, prints a final report.

mod flow;
mod window;

use super::{handshake, load::Load};
use anyhow::{Context, bail, ensure};
use flow::Flow;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    io::Write,
    net::Ipv4Addr,
    sync::mpsc::{Receiver, TryRecvError},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};
use window::{HalfOpen, Line};

/// Time for which traffic continues after the last SA recovers, to reveal a second gap.
const SETTLE: Duration = Duration::from_millis(500);
/// Grace period for replies to a window's requests.
const GRACE: Duration = Duration::from_millis(300);
/// Delay from the first handshakes to the kill, enough for some to send their second message.
const HALF_WAY: Duration = Duration::from_millis(4);
/// Interval at which IKE is served during a pause.
const IDLE: Duration = Duration::from_millis(10);

/// Arguments of `evergate-bench traffic`.
#[derive(Debug, clap::Args)]
pub(super) struct Options {
    #[command(flatten)]
    peers: handshake::Options,
    /// An address behind the gateway that answers echo requests
    #[arg(long, value_name = "ADDR")]
    to: Ipv4Addr,
    /// Milliseconds between two requests of an SA
    #[arg(long, value_name = "MS", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    interval: u64,
    /// Number of SAs to monitor closely
    #[arg(long, value_name = "N", default_value_t = 100)]
    close: usize,
    /// Milliseconds between two requests of a closely monitored SA
    #[arg(long, value_name = "MS", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    close_interval: u64,
    /// Number of handshakes in flight when a process is killed
    #[arg(long, value_name = "N", default_value_t = 8)]
    half_open: u32,
    /// Maximum time to wait for the last SA and for handshakes
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    patience: u64,
}

/// Runs the benchmark until standard input closes.
///
/// # Errors
/// If peers cannot be set up, a process cannot be killed, or a command is invalid.
pub(super) fn run(options: &Options) -> anyhow::Result<()> {
    let (plan, shared) = handshake::one_thread(&options.peers)?;
    let mut load = Load::new(&plan, &shared)?;
    load.watch_ivs();
    let began = Instant::now();
    load.connect_all(began + options.peers.timeout())?;
    let intervals = [options.close_interval, options.interval].map(Duration::from_millis);
    let flow = Flow::new(&load, options.to, options.close, intervals)?;
    ensure!(flow.len() > 0, "not one handshake succeeded");
    let up = serde_json::json!({
        "what": "up", "sas": flow.len(), "seconds": began.elapsed().as_secs_f64(), "failed": load.tally().failed(),
    });
    writeln!(std::io::stdout(), "{up}")?;
    let mut bench = Bench {
        load,
        flow,
        patience: Duration::from_secs(options.patience),
        half_open: options.half_open,
        began: Instant::now(),
        stall: Duration::ZERO,
        paused: false,
    };
    bench.obey(&super::commands())
}

struct Bench<'s> {
    load: Load<'s>,
    flow: Flow,
    patience: Duration,
    half_open: u32,
    /// Start of the current window.
    began: Instant,
    stall: Duration,
    paused: bool,
}

impl Bench<'_> {
    fn obey(&mut self, commands: &Receiver<String>) -> anyhow::Result<()> {
        loop {
            match commands.try_recv() {
                Ok(line) => match line.split_whitespace().collect::<Vec<_>>()[..] {
                    ["begin"] => self.begin(),
                    ["end"] => self.end("window", None)?,
                    ["kill", pid] => self.kill(pid, "SIGKILL")?,
                    ["kill", pid, signal] => self.kill(pid, signal)?,
                    ["pause"] => self.paused = true,
                    ["resume"] => self.resume()?,
                    ["quit"] => return self.end("quit", None),
                    _ => bail!(
                        "{line:?} is no command: kill PID [SIGNAL], begin, end, pause, resume or quit"
                    ),
                },
                Err(TryRecvError::Disconnected) => return self.end("quit", None),
                Err(TryRecvError::Empty) if self.paused => {
                    self.load.serve(&mut |_| {})?;
                    std::thread::sleep(IDLE);
                }
                Err(TryRecvError::Empty) => self.turn()?,
            }
        }
    }

    fn turn(&mut self) -> anyhow::Result<()> {
        let began = Instant::now();
        self.flow.turn(&mut self.load)?;
        self.stall = self.stall.max(began.elapsed());
        Ok(())
    }

    fn run_for(&mut self, time: Duration) -> anyhow::Result<()> {
        let until = Instant::now() + time;
        while Instant::now() < until {
            self.turn()?;
        }
        Ok(())
    }

    fn begin(&mut self) {
        self.flow.begin();
        (self.began, self.stall) = (Instant::now(), Duration::ZERO);
    }

    /// Begins a window, and runs until every SA has had a reply in it.
    fn resume(&mut self) -> anyhow::Result<()> {
        self.paused = false;
        self.begin();
        while self.flow.silent() > 0 && self.began.elapsed() < self.patience {
            self.turn()?;
        }
        let line = serde_json::json!({ "what": "resume", "missing": self.flow.silent() });
        Ok(writeln!(std::io::stdout(), "{line}")?)
    }

    /// Ends the current window and reports on it.
    fn end(&mut self, what: &'static str, half_open: Option<HalfOpen>) -> anyhow::Result<()> {
        let took = self.began.elapsed();
        self.flow.stop_counting();
        self.run_for(GRACE)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let began = now.unwrap_or_default().saturating_sub(took + GRACE);
        let line = Line {
            what,
            began_us: u64::try_from(began.as_micros()).unwrap_or(u64::MAX),
            window: self.flow.found(self.began, self.load.ivs_seen()),
            deleted: self.load.tally().lost,
            half_open,
            stall_ms: self.stall.as_secs_f64() * 1000.0,
        };
        writeln!(std::io::stdout(), "{}", serde_json::to_string(&line)?)?;
        Ok(())
    }

    /// Kills a process under traffic and handshakes.
    fn kill(&mut self, pid: &str, signal: &str) -> anyhow::Result<()> {
        let pid = Pid::from_raw(pid.parse().context("kill PID")?);
        let signal: Signal = signal.parse().context("kill PID SIGNAL")?;
        // Wait until the SAs from the previous kill are deleted.
        let deadline = Instant::now() + self.patience;
        while self.load.busy() > 0 && Instant::now() < deadline {
            self.turn()?;
        }
        // Give half of the handshakes a head start of a few messages.
        let first = self.load.next_number();
        self.load.begin_more(self.half_open.div_ceil(2))?;
        self.run_for(HALF_WAY)?;
        self.load.begin_more(self.half_open / 2)?;
        self.turn()?;
        let decided = |load: &Load<'_>| (load.tally().latencies().len(), load.tally().failed());
        let at_kill = self.load.busy();
        let before = decided(&self.load);
        self.begin();
        kill(pid, signal).context("cannot kill the process")?;
        let deadline = self.began + self.patience;
        while self.flow.silent() > 0 && Instant::now() < deadline {
            self.turn()?;
        }
        self.run_for(SETTLE)?;
        while self.load.busy() > 0 && Instant::now() < deadline {
            self.turn()?;
        }
        let after = decided(&self.load);
        let half_open = HalfOpen {
            at_kill,
            completed: after.0 - before.0,
            failed: after.1 - before.1,
        };
        self.end("kill", Some(half_open))?;
        self.load.delete_from(first)
    }
}
