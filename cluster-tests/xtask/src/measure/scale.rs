//! Measures the cost of a growing number of peers on three members.

use super::{
    reported,
    results::{Results, Turn},
};
use crate::binaries;
use evergate_cluster_tests::cluster::{MEMBERS, Pace};
use evergate_cluster_tests::crowd::{Bench, Crowd};
use evergate_cluster_tests::lab::walk;
use evergate_cluster_tests::{Result, secs};
use evergate_testkit::usage::Usage;
use serde_json::Value;
use std::collections::BTreeMap;

/// Interval between a peer's liveness checks, in milliseconds.
const DELAY: u64 = 5000;
/// Duration of each load.
const SPAN: u64 = 10;
/// Rates of new SAs per second, for one-second bursts.
const BURSTS: [u32; 2] = [500, 2000];

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Numbers of peers, ascending
    #[arg(default_values_t = [1000, 3000, 10_000, 30_000])]
    sizes: Vec<u32>,
    #[command(flatten)]
    binaries: binaries::Both,
}

pub(super) fn run(args: &Args, results: &mut Results) -> Result<()> {
    args.binaries.release()?;
    let mut scale = Scale::start()?;
    let cases = Vec::from_iter(args.sizes.iter().map(|size| format!("{size} SAs")));
    results.rounds(1, &cases, |turn| {
        scale.fill(args.sizes[turn.case], turn)?;
        // Snapshots may still be in progress.
        std::thread::sleep(secs(3));
        scale.memory(turn)?;
        scale.checks(turn)?;
        scale.bursts(turn)
    });
    results.print_each(&cases)?;
    scale.crowd.lab.passed();
    Ok(())
}

struct Scale {
    crowd: Crowd,
    bench: Bench,
    /// Number of SAs requested.
    held: u32,
    /// The members' resource usage before the first SA.
    empty: Vec<Resources>,
}

/// A member's resource usage.
struct Resources {
    /// CPU time in seconds.
    cpu: f64,
    resident_kib: u64,
    disk_bytes: u64,
    /// Bytes sent to other members, including all headers.
    wire_bytes: u64,
    commits: Histogram,
}

/// The answer of the peers to one command, and what the members have used for it.
struct Step {
    report: Value,
    /// CPU time in seconds.
    active_cpu: f64,
    all_cpu: f64,
    wire_bytes: f64,
    /// The commits of the active member.
    commits: Histogram,
}

impl Scale {
    fn start() -> Result<Self> {
        let crowd = Crowd::start(Pace::Usual, |_| {})?;
        let arguments = ["--count", "1", "--concurrency", "32", "--timeout", "3600"];
        let mut bench = crowd.bench("scale", &arguments)?;
        bench.line(secs(30))?;
        let mut scale = Self {
            crowd,
            bench,
            held: 1,
            empty: Vec::new(),
        };
        scale.crowd.place(true)?;
        scale.empty = scale.resources()?;
        Ok(scale)
    }

    /// Connects peers until there are so many.
    fn fill(&mut self, size: u32, turn: &mut Turn<'_>) -> Result<()> {
        self.crowd.place(true)?;
        let more = size.saturating_sub(self.held);
        self.held += more;
        let step = self.step(&format!("connect {more} 0"))?;
        let done = reported(&step.report, "/succeeded")?;
        turn.add(
            "new SAs a second",
            done / reported(&step.report, "/seconds")?,
        )?;
        turn.add(
            "new SA, CPU ms of the active member",
            step.active_cpu * 1e3 / done,
        )?;
        turn.add("new SA, CPU ms of all members", step.all_cpu * 1e3 / done)?;
        turn.add("new SA, bytes between members", step.wire_bytes / done)?;
        step.add_times("new SA", turn)
    }

    fn memory(&mut self, turn: &mut Turn<'_>) -> Result<()> {
        let now = self.resources()?;
        let active = self.crowd.active()?;
        let standby = (active + 1) % MEMBERS;
        let each = |n: usize, what: fn(&Resources) -> u64| {
            what(&now[n]).saturating_sub(what(&self.empty[n])) as f64 / f64::from(self.held)
        };
        turn.add("KiB per SA, active", each(active, |r| r.resident_kib))?;
        turn.add("KiB per SA, standby", each(standby, |r| r.resident_kib))?;
        turn.add("bytes per SA on disk", each(active, |r| r.disk_bytes))
    }

    /// The cost of liveness checks, beyond that of an idle cluster.
    fn checks(&mut self, turn: &mut Turn<'_>) -> Result<()> {
        let idle = self.step(&format!("check 3600000 {SPAN}"))?;
        let step = self.step(&format!("check {DELAY} {SPAN}"))?;
        let begun = reported(&step.report, "/begun")?;
        let active = (step.active_cpu - idle.active_cpu) * 1e6;
        let all = (step.all_cpu - idle.all_cpu) * 1e6;
        let bytes = step.wire_bytes - idle.wire_bytes;
        turn.add(
            "checks a second",
            begun / reported(&step.report, "/seconds")?,
        )?;
        turn.add("check, CPU µs of the active member", active / begun)?;
        turn.add("check, CPU µs of all members", all / begun)?;
        turn.add("check, bytes between members", bytes / begun)?;
        step.add_times("check", turn)
    }

    fn bursts(&mut self, turn: &mut Turn<'_>) -> Result<()> {
        // If the active member is not the leader, each commit is forwarded to the leader first.
        for (leads, role) in [(true, "leader"), (false, "follower")] {
            self.crowd.place(leads)?;
            for rate in BURSTS {
                let step = self.step(&format!("burst {rate} {rate}"))?;
                step.add_times(&format!("burst of {rate} at a {role}"), turn)?;
            }
        }
        Ok(())
    }

    /// Gives the peers a command.
    fn step(&mut self, command: &str) -> Result<Step> {
        let before = self.resources()?;
        self.bench.say(command)?;
        let report = self.bench.line(secs(3600))?;
        let after = self.resources()?;
        let active = self.crowd.active()?;
        let cpu = |n: usize| after[n].cpu - before[n].cpu;
        let sent = |n: usize| (after[n].wire_bytes - before[n].wire_bytes) as f64;
        let mut commits = after[active].commits.clone();
        for (took, count) in &mut commits {
            *count -= before[active].commits.get(took).unwrap_or(&0);
        }
        Ok(Step {
            report,
            active_cpu: cpu(active),
            all_cpu: (0..MEMBERS).map(cpu).sum(),
            wire_bytes: (0..MEMBERS).map(sent).sum(),
            commits,
        })
    }

    /// Returns each member's resource usage.
    fn resources(&mut self) -> Result<Vec<Resources>> {
        let mut all = Vec::new();
        for n in 0..MEMBERS {
            let status = self.crowd.members[n].status()?;
            let usage = Usage::of(&[self.crowd.pid(n)?])?;
            let files = walk(&self.crowd.members[n].dir().join("state"))?;
            let sizes = files.iter().filter_map(|f| Some(f.metadata().ok()?.len()));
            let sent = "/sys/class/net/raft0/statistics/tx_bytes";
            let wire = self.crowd.lab.exec(&self.crowd.host(n), &["cat", sent])?;
            all.push(Resources {
                cpu: usage.cpu.as_secs_f64(),
                resident_kib: usage.rss_kib,
                disk_bytes: sizes.sum(),
                wire_bytes: wire.trim().parse()?,
                commits: histogram(&status["commits"]),
            });
        }
        Ok(all)
    }
}

impl Step {
    /// Adds the failures, and the times of requests and of commits.
    fn add_times(&self, what: &str, turn: &mut Turn<'_>) -> Result<()> {
        let mut add = |figure: &str, value: f64| turn.add(&format!("{what}, {figure}"), value);
        add("failed", reported(&self.report, "/failed")?)?;
        add("sent again", reported(&self.report, "/retransmits")?)?;
        add("median ms", reported(&self.report, "/median_ms")?)?;
        add("99 % ms", reported(&self.report, "/p99_ms")?)?;
        add("commit, median ms", percentile(&self.commits, 50))?;
        add("commit, 99 % ms", percentile(&self.commits, 99))
    }
}

/// Sample counts by duration in microseconds.
type Histogram = BTreeMap<u64, u64>;

fn histogram(commits: &Value) -> Histogram {
    let list = |key: &str| commits[key].as_array().into_iter().flatten();
    let buckets = list("latencies").map(|bucket| (&bucket["micros"], &bucket["count"]));
    // An earlier build, with which this one is compared, prints pairs.
    buckets
        .chain(list("latencies_us").map(|pair| (&pair[0], &pair[1])))
        .filter_map(|(micros, count)| micros.as_u64().zip(count.as_u64()))
        .collect()
}

/// A percentile in milliseconds, or 0 without samples.
fn percentile(histogram: &Histogram, percent: u64) -> f64 {
    let total: u64 = histogram.values().sum();
    let mut below = 0;
    let found = histogram.iter().find(|(_, count)| {
        below += **count;
        below > 0 && below * 100 >= total * percent
    });
    found.map_or(0.0, |(took, _)| *took as f64 / 1000.0)
}
