//! Measures the CPU time per new flow: without replication, with it, and with conntrackd's.

use super::conntrackd::{Conntrackd, Copies};
use super::{G, install, set_up};
use crate::compare::{median, ratio};
use crate::{binaries, measure::say};
use evergate_cluster_tests::cluster::{MEMBERS, Pace, Trio, host};
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::member::FENCER;
use evergate_cluster_tests::{Result, millis, secs, until};
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use std::thread::sleep;
use std::time::Duration;

/// Long enough for each system to finish its work on the flows so far.
const SETTLING: Duration = millis(400);

/// A flow that is closed at once may end before it is copied. The other kind is always copied.
const LIFETIMES: [Duration; 2] = [Duration::ZERO, secs(1)];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of turns of each system in each case
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// New flows per second
    #[arg(long, value_delimiter = ',', default_value = "200,2000")]
    rates: Vec<u32>,
    /// Milliseconds for which a turn opens flows
    #[arg(long, default_value_t = 1500)]
    millis: u32,
    #[command(flatten)]
    gateway: binaries::Gateway,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Replication {
    Off,
    Own,
    Conntrackd(Copies),
}

/// The systems. The ratios of the table refer to the first two.
const SYSTEMS: [(Replication, &str); 4] = [
    (Replication::Off, "off"),
    (Replication::Own, "on"),
    (
        Replication::Conntrackd(Copies::InCache),
        "conntrackd, cache",
    ),
    (
        Replication::Conntrackd(Copies::InKernel),
        "conntrackd, kernel",
    ),
];

/// A cluster with a tunnel, in a network of its own.
struct System {
    daemons: Vec<Conntrackd>,
    trio: Trio,
}

/// The results of one system in one case, with an element for each round.
#[derive(Default)]
struct Series {
    /// CPU microseconds per flow.
    costs: Vec<f64>,
    /// Flows per second.
    rates: Vec<f64>,
}

impl System {
    fn start(replication: Replication) -> Result<Self> {
        let mut trio = set_up(Pace::Patient, |_| {})?;
        if replication != Replication::Own {
            trio.configure_all("cluster", "conntrack_sync = false")?;
        }
        let mut daemons = Vec::new();
        if let Replication::Conntrackd(copies) = replication {
            for n in 0..MEMBERS {
                daemons.push(Conntrackd::start(&trio.lab, n, copies)?);
            }
        }
        // Without a fencer, a member is one process.
        trio.start_members(&[(FENCER, "off")])?;
        trio.up(G)?;
        let mut system = Self { daemons, trio };
        system.replicates(replication)?;
        Ok(system)
    }

    /// Checks that both standbys get copies, because a system that does nothing would look cheap.
    fn replicates(&mut self, replication: Replication) -> Result<()> {
        let owner = self.trio.active(G)?;
        let connections = self.trio.connect(V4, 2, secs(1))?;
        let port = connections.port();
        for n in (0..MEMBERS).filter(|n| *n != owner) {
            match replication {
                Replication::Off => self.trio.tracks(n, port, 0)?,
                Replication::Conntrackd(Copies::InCache) => {
                    until(secs(20), "conntrackd has the copies", || {
                        Ok(self.daemons[n].cached(&self.trio.lab, port)? == 2)
                    })?;
                }
                _ => self.trio.tracks(n, port, 2)?,
            }
        }
        connections.close()
    }

    /// User and system time of all members and daemons. `/proc` has it only in steps of 10 ms.
    fn cpu(&mut self) -> Result<Duration> {
        let mut pids: Vec<u32> = self.daemons.iter().map(Conntrackd::pid).collect();
        for member in &mut self.trio.members {
            pids.push(member.process()?.pid());
        }
        let mut sum = Duration::ZERO;
        for pid in pids {
            let clock = clock_getcpuclockid(Pid::from_raw(i32::try_from(pid)?))?;
            sum += Duration::from(clock.now()?);
        }
        Ok(sum)
    }

    fn turn(
        &mut self,
        count: u32,
        rate: u32,
        lifetime: Duration,
        series: &mut Series,
    ) -> Result<()> {
        let owner = host(self.trio.active(G)?);
        let connections = self.trio.connect(V4, 0, secs(1))?;
        let before = self.cpu()?;
        let took = connections.churn(count, rate, lifetime)?;
        sleep(SETTLING);
        // The entries would expire in another turn otherwise, and their end has a cost too.
        let delete = ["conntrack", "-D", "-p", "tcp", "--dport"];
        let port = connections.port().to_string();
        self.trio
            .lab
            .exec(&owner, &[&delete[..], &[&*port]].concat())?;
        sleep(SETTLING);
        let (cpu, count) = (self.cpu()? - before, f64::from(count));
        series.costs.push(cpu.as_secs_f64() * 1e6 / count);
        series.rates.push(count / took.as_secs_f64());
        Ok(())
    }
}

pub(crate) fn run(args: &Args) -> Result<()> {
    args.gateway.release()?;
    install("conntrack")?;
    install("conntrackd")?;
    let systems = SYSTEMS.iter().map(|(kind, _)| System::start(*kind));
    let mut systems = systems.collect::<Result<Vec<_>>>()?;
    say(
        "| lifetime | flows/s | replication | CPU µs per flow | more than off | over off | on over this |",
    )?;
    say(&format!("{}|", "| --- ".repeat(7)))?;
    for &rate in &args.rates {
        let count = (rate.saturating_mul(args.millis) / 1000).max(1);
        for lifetime in LIFETIMES {
            let mut all = SYSTEMS.map(|_| Series::default());
            for round in 0..usize::try_from(args.rounds)? {
                // Each round begins with another system.
                for n in (0..SYSTEMS.len()).map(|n| (n + round) % SYSTEMS.len()) {
                    systems[n].turn(count, rate, lifetime, &mut all[n])?;
                }
            }
            report(lifetime, &all)?;
        }
    }
    for system in &mut systems {
        system.trio.lab.passed();
    }
    Ok(())
}

/// Prints medians, and the geometric means of the rounds' ratios with two standard errors.
fn report(lifetime: Duration, all: &[Series; SYSTEMS.len()]) -> Result<()> {
    let [off, on, ..] = all;
    let over = |above: &Series, below: &Series| match ratio(&below.costs, &above.costs) {
        (mean, Some(error)) => format!("{mean:.2} ± {error:.2}"),
        (mean, None) => format!("{mean:.2}"),
    };
    for ((_, name), series) in SYSTEMS.iter().zip(all) {
        let (rate, cost) = (median(&series.rates), median(&series.costs));
        say(&format!(
            "| {lifetime:?} | {rate:.0} | {name} | {cost:.0} | {:.0} | {} | {} |",
            cost - median(&off.costs),
            over(series, off),
            over(on, series)
        ))?;
    }
    Ok(())
}
