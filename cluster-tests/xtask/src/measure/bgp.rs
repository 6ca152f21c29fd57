//! Measures what moves and kills cost traffic that BGP routes through a tunnel.

use super::say;
use crate::{binaries, project::absolute};
use anyhow::{Result, anyhow, ensure};
use evergate_cluster_tests::bgp::{self, Daemon, Event, Outcome, Routers};
use evergate_cluster_tests::cluster::{MEMBERS, Pace};
use evergate_cluster_tests::secs;
use std::{path::PathBuf, thread};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of moves, and of kills. Every second move is a return to the last owner
    #[arg(default_value_t = 5)]
    events: usize,
    /// Only the setups whose title contains this, such as "far Frr" or "no BFD"
    #[arg(long, value_name = "TEXT", default_value = "")]
    only: String,
    /// Another evergate binary, which is measured beside this one
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    old_binary: Option<PathBuf>,
    /// Number of clusters that run side by side
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
    /// Further routes into the tunnel on the first owner, such as 100000
    #[arg(long, default_value_t = 0)]
    routes: u32,
    #[command(flatten)]
    gateway: binaries::Gateway,
}

/// One cluster.
struct Setup {
    title: String,
    routers: Routers,
    program: Option<String>,
}

pub(super) fn run(args: &Args) -> Result<()> {
    args.gateway.release()?;
    let mut failures = 0;
    for together in setups(args).chunks(usize::from(args.jobs)) {
        let reports: Vec<_> = thread::scope(|scope| {
            let runs = together
                .iter()
                .map(|setup| scope.spawn(move || measure(setup, args)));
            let runs: Vec<_> = runs.collect();
            runs.into_iter().map(|run| run.join()).collect()
        });
        for (setup, report) in together.iter().zip(reports) {
            let report = report.unwrap_or_else(|_| Err(anyhow!("it has panicked")));
            failures += usize::from(report.is_err());
            let report = report.unwrap_or_else(|error| format!("  failed: {error:#}"));
            say(&format!("{}\n{report}\n", setup.title))?;
        }
    }
    ensure!(failures == 0, "{failures} setups have failed");
    Ok(())
}

fn setups(args: &Args) -> Vec<Setup> {
    use Daemon::{Bird, Frr};
    let old = args.old_binary.as_ref();
    let old = old.map(|path| ("old", Some(path.display().to_string())));
    let mut all = Vec::new();
    for (build, program) in [("new", None)].into_iter().chain(old) {
        for (ours, far) in [(Frr, Bird), (Frr, Frr), (Bird, Bird), (Bird, Frr)] {
            for (helps, bfd) in [(true, false), (true, true), (false, false), (false, true)] {
                let no = |has: bool| if has { "" } else { "no " };
                all.push(Setup {
                    title: format!(
                        "{build} build, ours {ours:?}, far {far:?}, {}graceful restart, {}BFD",
                        no(helps),
                        no(bfd)
                    ),
                    routers: Routers {
                        ours,
                        far,
                        helps,
                        bfd,
                    },
                    program: program.clone(),
                });
            }
        }
    }
    all.retain(|setup| setup.title.contains(&args.only));
    all
}

/// Returns a line for each event.
fn measure(setup: &Setup, args: &Args) -> Result<String> {
    let mut trio = bgp::cluster(Pace::Usual, setup.program.as_deref())?;
    let daemons = setup.routers.start(&mut trio)?;
    let first = trio.active("g1")?;
    bgp::flood(&trio.lab, first, args.routes)?;
    let away = |n: usize| {
        if n.is_multiple_of(2) {
            1 + n / 2 % 2
        } else {
            0
        }
    };
    let moves = (0..args.events).map(|n| Event::Move((first + away(n)) % MEMBERS));
    // The old BFD session expires some seconds after the event.
    let after = secs(if setup.routers.bfd { 8 } else { 2 });
    let mut lines = Vec::new();
    for event in moves.chain(std::iter::repeat_n(Event::Kill, args.events)) {
        lines.push(line(event, &bgp::undergo(&mut trio, event, after)?));
    }
    drop(daemons);
    trio.lab.passed();
    Ok(lines.join("\n"))
}

fn line(event: Event, outcome: &Outcome) -> String {
    let event = match event {
        Event::Move(to) => format!("move to m{}", to + 1),
        Event::Kill => "kill".to_owned(),
    };
    format!(
        "  {event:<11} gap {:>6} ms, {:>5} lost, new session after {:>6} ms",
        outcome.gap().as_millis(),
        outcome.lost(),
        outcome.session.as_millis()
    )
}
