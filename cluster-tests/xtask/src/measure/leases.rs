//! Counts the leases that clusters lose while nothing fails, with several durations side by side.

use super::{
    reported,
    results::{Key, Results, Turn},
};
use crate::binaries;
use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::{MEMBERS, Pace};
use evergate_cluster_tests::crowd::{Bench, Crowd};
use evergate_cluster_tests::member::{WITH_FENCER, choose_binary};
use evergate_cluster_tests::process;
use evergate_cluster_tests::{Result, millis, secs, until};
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::{Pid, gettid};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{sleep, spawn};
use std::time::Instant;

/// The log events that are counted: a lost lease, an election, and a takeover.
const EVENTS: [&[&str]; 3] = [
    &["lease-expired", "holdover"],
    &["leader-elected"],
    &["assigning"],
];

/// The case that has the figures of the machine.
const MACHINE: &str = "each minute";

/// The longest stall of a CPU since it was last read, in milliseconds.
static STALL_MS: AtomicU64 = AtomicU64::new(0);

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Duration of the measurement
    #[arg(default_value_t = 60)]
    minutes: u64,
    /// The lease of one cluster; repeatable. More keys of the table `cluster` may follow after
    /// commas, as in 150ms,realtime=false
    #[arg(long, default_values = ["150ms", "350ms"])]
    lease: Vec<String>,
    /// Number of peers of each cluster, each with an echo request every 100 ms
    #[arg(long, default_value_t = 10)]
    sas: usize,
    #[command(flatten)]
    binaries: binaries::Both,
}

pub(super) fn run(args: &Args, results: &mut Results) -> Result<()> {
    // Copies are measured, so that the tree may be built meanwhile.
    let (gateway, bench) = args.binaries.release()?;
    let copies = tempfile::tempdir()?;
    binaries::copy_gateway(&gateway, copies.path())?;
    std::fs::copy(bench, copies.path().join("evergate-bench"))?;
    for name in ["evergate", "evergate-bench"] {
        choose_binary(name, &copies.path().join(name));
    }
    let clusters = args
        .lease
        .iter()
        .map(|lease| Watched::start(lease, args.sas));
    let mut clusters = clusters.collect::<Result<Vec<_>>>()?;
    watch_cpus()?;
    for cluster in &mut clusters {
        cluster.before = cluster.counts()?;
    }
    let began = Instant::now();
    eprintln!("so far: leases lost, elections, takeovers");
    for minute in 1..=args.minutes {
        sleep(secs(60 * minute).saturating_sub(began.elapsed()));
        let mut line = format!("{minute:>4} min");
        for cluster in &clusters {
            line += &format!("   {}: {:?}", cluster.name, cluster.counts()?);
        }
        eprintln!("{line}");
        let stall = STALL_MS.swap(0, Ordering::Relaxed);
        results.add(Key::new(MACHINE, "longest stall, ms"), stall as f64)?;
        let load = std::fs::read_to_string("/proc/loadavg")?;
        let load = load.split(' ').next().unwrap_or_default();
        results.add(Key::new(MACHINE, "load average"), load.parse()?)?;
    }
    let hours = began.elapsed().as_secs_f64() / 3600.0;
    results.rounds(1, &args.lease, |turn| {
        clusters[turn.case].finish(hours, turn)
    });
    results.print_each(&[&args.lease[..], &[MACHINE.to_owned()]].concat())
}

/// Three members with a gateway each.
struct Watched {
    name: String,
    /// Its peers, whose traffic makes for a commit every 100 ms.
    bench: Bench,
    crowd: Crowd,
    /// The counts of [`EVENTS`] when the measurement began.
    before: [usize; 3],
}

impl Watched {
    /// Starts a cluster by its description: a lease, and perhaps `,realtime=false` or the like.
    fn start(name: &str, sas: usize) -> Result<Self> {
        let (lease, more) = name.split_once(',').unwrap_or((name, ""));
        let mut crowd = Crowd::unstarted(Pace::Usual, MEMBERS, |_| {})?;
        crowd.env = &[WITH_FENCER];
        crowd.configure_cluster(&format!("lease = {lease:?}\n{}", more.replace(',', "\n")))?;
        crowd.run()?;
        until(secs(60), "each member serves a gateway", || {
            for member in &crowd.members {
                let status = member.status()?;
                let gateways = status["gateways"].as_array().context("no gateways")?;
                ensure!(gateways.iter().any(|g| g["active"] == true), "{status}");
            }
            Ok(true)
        })?;
        Ok(Self {
            name: name.to_owned(),
            bench: crowd.traffic(sas, &["--close", "0"])?,
            crowd,
            before: [0; 3],
        })
    }

    /// Counts the occurrences of each of [`EVENTS`].
    fn counts(&self) -> Result<[usize; 3]> {
        let logs = self.crowd.members.iter().map(|member| member.log());
        let logs = logs.collect::<Result<String>>()?;
        let count = |event: &str| logs.matches(&format!("event=\"{event}\"")).count();
        let sum = |events: &[&str]| events.iter().copied().map(count).sum::<usize>();
        Ok(std::array::from_fn(|n| sum(EVENTS[n]) - self.before[n]))
    }

    fn finish(&mut self, hours: f64, turn: &mut Turn<'_>) -> Result<()> {
        let [lost, elections, takeovers] = self.counts()?.map(|count| count as f64 / hours);
        turn.add("leases lost in an hour", lost)?;
        turn.add("elections in an hour", elections)?;
        turn.add("takeovers in an hour", takeovers)?;
        let window = self.bench.ask("quit")?;
        turn.add("echo requests", reported(&window, "/requests")?)?;
        turn.add("unanswered", reported(&window, "/unanswered")?)?;
        // A member that has ended loses no lease, so all must answer.
        for member in &self.crowd.members {
            member.status()?;
        }
        eprint!("{}", self.crowd.members[0].ctl(&["doctor"])?);
        self.crowd.lab.passed();
        Ok(())
    }
}

/// Starts a thread on each CPU that outranks the members. What delays it is the kernel or the
/// hypervisor, against which no priority helps.
fn watch_cpus() -> Result<()> {
    let allowed = sched_getaffinity(Pid::this())?;
    for cpu in (0..CpuSet::count()).filter(|cpu| allowed.is_set(*cpu) == Ok(true)) {
        let (tell, told) = std::sync::mpsc::channel();
        spawn(move || {
            let _ = tell.send(gettid());
            let mut last = Instant::now();
            loop {
                sleep(millis(5));
                let before = std::mem::replace(&mut last, Instant::now());
                let late = (last - before).saturating_sub(millis(5)).as_millis();
                STALL_MS.fetch_max(u64::try_from(late).unwrap_or(u64::MAX), Ordering::Relaxed);
            }
        });
        let thread = told.recv()?;
        let mut only = CpuSet::new();
        only.set(cpu)?;
        sched_setaffinity(thread, &only)?;
        if let Err(error) = process::run(&["chrt", "--fifo", "--pid", "20", &thread.to_string()]) {
            eprintln!("stalls include waits for other programs: {error}");
        }
    }
    Ok(())
}
