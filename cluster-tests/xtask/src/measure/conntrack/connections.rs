//! Counts the TCP connections that survive a move and a kill of a masquerading gateway.

use super::{G, set_up};
use crate::{binaries, measure::say, project::absolute};
use evergate_cluster_tests::cluster::{MEMBERS, Pace};
use evergate_cluster_tests::inner::Outcome;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::member::{WITH_FENCER, choose_binary};
use evergate_cluster_tests::{Result, secs};
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The age from which a connection is promised to survive a kill.
const AGE: Duration = secs(1);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of connections
    #[arg(default_value_t = 10_000)]
    count: usize,
    /// Seconds between two messages on a busy connection
    #[arg(long, default_value_t = 5)]
    interval: u64,
    /// Seconds after which a connection that does not answer counts as hung
    #[arg(long, default_value_t = 30)]
    timeout: u64,
    /// An earlier evergate binary, which gets rows of its own
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    old_binary: Option<PathBuf>,
    #[command(flatten)]
    gateway: binaries::Gateway,
}

#[derive(Clone, Copy)]
enum Event {
    Move,
    Kill,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let own = args.gateway.release()?;
    say("| binary | event | survived | reset | hung | until a member serves |")?;
    say(&format!("{}|", "| --- ".repeat(6)))?;
    for binary in std::iter::once(&own).chain(&args.old_binary) {
        choose_binary("evergate", binary);
        let name = binary.file_name().unwrap_or_default().display();
        for (event, label) in [(Event::Move, "move"), (Event::Kill, "kill")] {
            let (outcome, took) = measure(args, event)?;
            let Outcome {
                survived,
                reset,
                hung,
            } = outcome;
            say(&format!(
                "| {name} | {label} | {survived} | {reset} | {hung} | {took:.2?} |"
            ))?;
        }
    }
    Ok(())
}

/// Plays one event in a new cluster. Also returns the time until `ctl` showed the successor.
fn measure(args: &Args, event: Event) -> Result<(Outcome, Duration)> {
    let mut trio = set_up(Pace::Usual, |_| {})?;
    trio.configure_all("dataplane", "masquerade = true")?;
    trio.start_members(&[WITH_FENCER])?;
    trio.up(G)?;
    let connections = trio.connect(V4, args.count, secs(args.interval))?;
    let owner = trio.active(G)?;
    if matches!(event, Event::Kill) {
        std::thread::sleep(AGE);
    }
    let began = Instant::now();
    match event {
        Event::Move => trio.move_to(owner, G, (owner + 1) % MEMBERS)?,
        Event::Kill => trio.members[owner].kill9()?,
    }
    anyhow::ensure!(trio.active(G)? != owner, "the gateway has not moved");
    let took = began.elapsed();
    let outcome = connections.probe(secs(args.timeout))?;
    trio.lab.passed();
    Ok((outcome, took))
}
