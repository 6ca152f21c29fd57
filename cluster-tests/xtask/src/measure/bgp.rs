//! Measures what moves and kills cost traffic that BGP routes through a tunnel.

use super::{ms, results::Results};
use crate::binaries;
use anyhow::Result;
use evergate_cluster_tests::bgp::{self, Daemon, Event, Routers};
use evergate_cluster_tests::cluster::{MEMBERS, Pace};
use evergate_cluster_tests::secs;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Number of moves, and of kills. Every second move is a return to the last owner
    #[arg(default_value_t = 5)]
    events: usize,
    /// Only the setups whose title contains this, such as "far Frr" or "no BFD"
    #[arg(long, value_name = "TEXT", default_value = "")]
    only: String,
    /// Number of clusters that run side by side
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
    /// Further routes into the tunnel on the first owner, such as 100000
    #[arg(long, default_value_t = 0)]
    routes: u32,
    #[command(flatten)]
    gateway: binaries::Gateway,
}

pub(super) fn run(args: &Args, results: &mut Results) -> Result<()> {
    args.gateway.release()?;
    let (titles, setups): (Vec<_>, Vec<_>) = setups(&args.only).into_iter().unzip();
    let jobs = usize::from(args.jobs);
    for (titles, setups) in titles.chunks(jobs).zip(setups.chunks(jobs)) {
        results.at_once(titles, |case| measure(&setups[case], args));
    }
    results.print_each(&titles)
}

/// The setups whose title contains this text, with their titles.
fn setups(text: &str) -> Vec<(String, Routers)> {
    use Daemon::{Bird, Frr};
    let no = |has: bool| if has { "" } else { "no " };
    let mut all = Vec::new();
    for (ours, far) in [(Frr, Bird), (Frr, Frr), (Bird, Bird), (Bird, Frr)] {
        for (helps, bfd) in [(true, false), (true, true), (false, false), (false, true)] {
            let title = format!(
                "ours {ours:?}, far {far:?}, {}graceful restart, {}BFD",
                no(helps),
                no(bfd)
            );
            let routers = Routers {
                ours,
                far,
                helps,
                bfd,
            };
            all.push((title, routers));
        }
    }
    all.retain(|(title, _)| title.contains(text));
    all
}

fn measure(routers: &Routers, args: &Args) -> Result<Vec<(&'static str, f64)>> {
    let mut trio = bgp::cluster(Pace::Usual, None)?;
    let daemons = routers.start(&mut trio)?;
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
    let after = secs(if routers.bfd { 8 } else { 2 });
    let mut figures = Vec::new();
    for event in moves.chain(std::iter::repeat_n(Event::Kill, args.events)) {
        let outcome = bgp::undergo(&mut trio, event, after)?;
        figures.push(match event {
            Event::Move(_) => ("lost in a move", outcome.lost() as f64),
            Event::Kill => ("gap in a kill, ms", ms(outcome.gap())),
        });
        figures.push(("until the new session, ms", ms(outcome.session)));
    }
    drop(daemons);
    trio.lab.passed();
    Ok(figures)
}
