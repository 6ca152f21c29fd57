//! Measures deaths of the active member, and handovers, with traffic on a thousand SAs: of one
//! build, or of two in turns.

mod report;

use super::{append_line, read_lines, say};
use crate::binaries;
use anyhow::{Context, ensure};
use evergate_cluster_tests::capture::now;
use evergate_cluster_tests::cluster::{MEMBERS, Pace};
use evergate_cluster_tests::crowd::{Bench, Crowd};
use evergate_cluster_tests::death::Death;
use evergate_cluster_tests::member::WITH_FENCER;
use evergate_cluster_tests::{Result, log, millis, secs, until};
use report::{brief, number, report};
use serde_json::{Value, json};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Instant;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of kills of each build; the active member leads in every second one
    #[arg(default_value_t = 100)]
    kills: usize,
    /// Kinds of death, in turn: kill (SIGKILL), abort, crash (a signal that dumps core), oom (the
    /// out-of-memory killer), oom-refresh (the same, inside a refresh of the dead-man switch),
    /// container (the control group is killed), host (cut off from everything; needs nft)
    #[arg(long, value_delimiter = ',', default_value = "kill")]
    deaths: Vec<Death>,
    /// Number of drains after the kills [default: 20, or 0 with --old-binary]
    #[arg(long)]
    drains: Option<usize>,
    /// Number of peers, each with an IKE SA, a Child SA and an echo request every 100 ms
    #[arg(long, default_value_t = 1000)]
    sas: usize,
    /// Number of those peers that send an echo request every 10 ms
    #[arg(long, default_value_t = 100)]
    close: usize,
    /// Number of handshakes that are under way at each kill
    #[arg(long, default_value_t = 8)]
    half_open: usize,
    /// The lease of the new build, such as 150ms
    #[arg(long)]
    lease: Option<String>,
    /// Time after which no new kill or drain begins
    #[arg(long, default_value_t = 60)]
    minutes: u64,
    /// An earlier evergate binary to compare with; the builds take turns
    #[arg(long, value_name = "FILE")]
    old_binary: Option<String>,
    /// Number of kills in one turn; each turn has a cluster of its own
    #[arg(long, default_value = "14")]
    turn: NonZeroUsize,
    /// Append the result of each kill and drain to this file, as a line of JSON
    #[arg(long, value_name = "FILE")]
    results: Option<PathBuf>,
    /// Measure nothing, and make one report of these files of --results
    #[arg(long, value_name = "FILE", num_args = 1..)]
    report: Vec<PathBuf>,
    #[command(flatten)]
    binaries: binaries::Both,
}

pub(super) fn run(args: Args) -> Result<()> {
    if !args.report.is_empty() {
        let files = args.report.iter().map(|file| read_lines(file));
        return report(&files.collect::<Result<Vec<_>>>()?.concat());
    }
    args.binaries.release()?;
    report(&measure(&args)?)
}

fn measure(plan: &Args) -> Result<Vec<Value>> {
    let end = Instant::now() + secs(plan.minutes * 60);
    let mut lines = Vec::new();
    let mut keep = |build: &str, mut line: Value| -> Result<Value> {
        line["build"] = build.into();
        if let Some(file) = &plan.results {
            append_line(file, &line)?;
        }
        lines.push(line.clone());
        Ok(line)
    };
    // Each kind of death hits a follower, and then the leader.
    let deaths = plan.deaths.iter().cycle();
    let kills = deaths.flat_map(|death| [false, true].map(|leader| Some((*death, leader))));
    let usual_drains = if plan.old_binary.is_some() { 0 } else { 20 };
    let drains = std::iter::repeat_n(None, plan.drains.unwrap_or(usual_drains));
    let rounds: Vec<_> = (1..).zip(kills.take(plan.kills).chain(drains)).collect();
    // Only one cluster exists at a time: an idle one would take a tenth of two CPUs from the other.
    let turns = rounds.chunks(if plan.old_binary.is_some() {
        plan.turn.get()
    } else {
        usize::MAX
    });
    for turn in turns.take_while(|_| Instant::now() < end) {
        for program in plan
            .old_binary
            .as_deref()
            .map(Some)
            .into_iter()
            .chain([None])
        {
            let mut run = Run::start(plan, program)?;
            keep(run.build, run.under_traffic(Run::quiet)?)?;
            for (round, what) in turn.iter().take_while(|_| Instant::now() < end) {
                let line = run.under_traffic(|run| match *what {
                    Some((death, leader)) => run.kill(death, leader),
                    None => run.drain(),
                })?;
                say(&format!("{round:>3}: {}", brief(&keep(run.build, line)?)))?;
            }
            keep(run.build, run.finish()?)?;
        }
    }
    if Instant::now() > end {
        say("the time is over")?;
    }
    Ok(lines)
}

/// One build's cluster and peers.
struct Run {
    build: &'static str,
    bench: Bench,
    crowd: Crowd,
    sas: usize,
    /// Whether it takes turns with another. Moves and returns are then not measured, to save time.
    alternates: bool,
}

impl Run {
    /// Starts the old binary if one is given, else the new one.
    fn start(plan: &Args, old: Option<&str>) -> Result<Self> {
        let mut crowd = Crowd::unstarted(Pace::Usual, 1, |_| {})?;
        crowd.env = &[WITH_FENCER];
        // The bridges stand for cables. This fails if they have no IP hooks anyway.
        for host in ["inet", "gw"] {
            let _ = (crowd.lab).sysctl(host, &["net.bridge.bridge-nf-call-iptables=0"]);
        }
        if let Some(program) = old {
            for member in &mut crowd.members {
                member.use_program(program);
            }
        } else if let Some(lease) = &plan.lease {
            crowd.configure_cluster(&format!("lease = {lease:?}"))?;
        }
        crowd.run()?;
        let close = plan.close.to_string();
        let half_open = plan.half_open.to_string();
        Ok(Self {
            build: if old.is_some() { "old" } else { "new" },
            bench: crowd.traffic(plan.sas, &["--close", &close, "--half-open", &half_open])?,
            crowd,
            sas: plan.sas,
            alternates: plan.old_binary.is_some(),
        })
    }

    /// Acts under traffic. It waits until every SA has had a reply.
    fn under_traffic(&mut self, act: impl FnOnce(&mut Self) -> Result<Value>) -> Result<Value> {
        self.bench.ask("resume")?;
        act(self)
    }

    /// Measures a baseline: the same traffic without any disruption.
    fn quiet(&mut self) -> Result<Value> {
        let window = self.during(|_| {
            std::thread::sleep(secs(3));
            Ok(())
        })?;
        Ok(json!({ "what": "quiet", "window": window }))
    }

    /// Measures traffic as peers see it, during an action and shortly after.
    fn during(&mut self, act: impl FnOnce(&mut Crowd) -> Result<()>) -> Result<Value> {
        let before = self.crowd.drops()?;
        self.bench.say("begin")?;
        act(&mut self.crowd)?;
        std::thread::sleep(millis(500));
        let mut window = self.bench.ask("end")?;
        let mut dropped = self.crowd.drops()?;
        for (what, count) in &mut dropped {
            // A member that started meanwhile counts from zero.
            *count -= before.get(what).filter(|b| *b <= count).unwrap_or(&0);
        }
        dropped.retain(|_, count| *count > 0);
        window["dropped"] = json!(dropped);
        Ok(window)
    }

    /// Kills the active member, as leader or follower, and restarts it.
    fn kill(&mut self, death: Death, leader: bool) -> Result<Value> {
        // No handover happens if the gateway is already in place. Any move also runs under traffic.
        let before = self.crowd.active()?;
        let moved = self.on_the_side(|crowd| crowd.place(leader).map(drop))?;
        let dead = self.crowd.active()?;
        let dying = death.prepare(&mut self.crowd, dead)?;
        // Let all members and their connections recover from the last kill.
        std::thread::sleep(secs(1));
        let offsets = self.crowd.log_offsets()?;
        let (window, struck) = if let Some(signal) = death.signal() {
            // The bench sends the signal itself, in the middle of its handshakes.
            let pid = self.crowd.pid(dead)?;
            (self.bench.ask(&format!("kill {pid} {signal}"))?, None)
        } else {
            self.bench.say("begin")?;
            dying.strike(&mut self.crowd)?;
            let struck = now();
            until(secs(30), "another member serves", || {
                let logs = self.crowd.logs_but(dead, &offsets)?;
                Ok(log::first(&logs, "gateway-taken", 0).is_some())
            })?;
            let mut window = self.bench.ask("end")?;
            // Replies from before the death do not show that an SA has survived it.
            window["missing"] = self.bench.ask("resume")?["missing"].take();
            (window, Some(struck))
        };
        dying.bury(&mut self.crowd)?;
        let successor = self.crowd.active()?;
        let trace = trace(&self.crowd.logs_but(dead, &offsets)?, struck, &window)?;
        let known = self.crowd.sas(successor)?;
        if self.alternates {
            self.bench.say("pause")?;
        }
        let rejoin = self.on_the_side(|crowd| crowd.start_again(dead))?;
        Ok(json!({
            "what": "kill", "death": death.name(), "leader": leader, "killed": dead + 1, "successor": successor + 1,
            "window": window, "trace": trace, "known": [known.0, known.1], "rejoin": rejoin,
            "handover": moved.filter(|_| before != dead),
        }))
    }

    /// Does what a kill needs, and measures that too unless builds alternate.
    fn on_the_side(&mut self, act: impl FnOnce(&mut Crowd) -> Result<()>) -> Result<Option<Value>> {
        match self.alternates {
            true => act(&mut self.crowd).map(|()| None),
            false => self.during(act).map(Some),
        }
    }

    /// Takes the gateway away from the member that has it.
    fn drain(&mut self) -> Result<Value> {
        let from = self.crowd.active()?;
        let name = format!("m{}", from + 1);
        std::thread::sleep(millis(500));
        let window = self.during(|crowd| crowd.members[from].ctl(&["drain", &name]).map(drop))?;
        let to = self.crowd.active()?;
        ensure!(to != from, "nothing was handed over");
        self.crowd.members[from].ctl(&["drain", &name, "--undo"])?;
        Ok(json!({ "what": "drain", "from": from + 1, "to": to + 1, "window": window }))
    }

    /// Collects the final state.
    fn finish(mut self) -> Result<Value> {
        let last = self.bench.ask("quit")?;
        let known = (0..MEMBERS).map(|n| self.crowd.sas(n));
        let known = known.collect::<Result<Vec<_>>>()?;
        let dropped = self.crowd.dropped_at_peers()?;
        self.crowd.lab.passed();
        Ok(json!({
            "what": "end", "sas": self.sas, "window": last, "dropped_at_peers": dropped,
            "known": known.iter().map(|(ike, children)| [ike, children]).collect::<Vec<_>>(),
        }))
    }
}

/// Breaks a gap down into phases, in milliseconds. `struck` is the time of the death, unless the
/// window begins with it: only then do its first answers mark the end of the gap.
fn trace(logs: &str, struck: Option<u64>, window: &Value) -> Result<Value> {
    let began = window["began_us"].as_u64().context("no time")?;
    let killed = struck.unwrap_or(began);
    let when = |event: &str| log::first(logs, event, 0);
    let between = |from: u64, to: u64| (to as f64 - from as f64).max(0.0) / 1000.0;
    let assigned = when("assigning").context("nobody assigned the gateway")?;
    let prepared = when("gateway-prepared").context("nobody prepared the gateway")?;
    let taken = when("gateway-taken").context("nobody took the gateway")?;
    let soonest = number(&window["soonest_ms"]);
    let last = number(&window["first_answer"]["worst_ms"]);
    Ok(json!({
        "elected_ms": when("leader-elected").filter(|at| *at <= assigned).map(|at| between(killed, at)),
        "detection_ms": between(killed, assigned),
        "commit_ms": between(assigned, prepared),
        "address_ms": between(prepared, taken),
        // The first packet may precede the log line.
        "first_packet_ms": struck.is_none().then(|| (soonest - between(killed, taken)).max(0.0)),
        "last_sa_ms": struck.is_none().then(|| (last - soonest).max(0.0)),
    }))
}
