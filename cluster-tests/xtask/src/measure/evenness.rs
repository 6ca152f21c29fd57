//! Measures how evenly peers are spread while members come and go.

use crate::binaries;
use evergate_cluster_tests::cluster::{MEMBERS, active};
use evergate_cluster_tests::fleet::{Fleet, unevenness};
use evergate_cluster_tests::{Result, secs};
use std::io::{Write, stdout};
use std::time::Instant;

/// Seconds in all, and between two lines.
const DURATION: u64 = 60;
const STEP: usize = 2;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of virtual gateways
    #[arg(default_value_t = 6, value_parser = clap::value_parser!(u8).range(3..))]
    gateways: u8,
    #[command(flatten)]
    gateway: binaries::Gateway,
}

pub(super) fn run(args: Args) -> Result<()> {
    args.gateway.release()?;
    let gateways = usize::from(args.gateways);
    let mut fleet = Fleet::start(gateways)?;
    let entry = active(&mut fleet.members, "g1")?;
    let [victim, drained] = [1, 2].map(|n| (entry + n) % MEMBERS);
    let drained_name = format!("m{}", drained + 1);
    let (started, mut absent) = (Instant::now(), None);
    writeln!(
        stdout(),
        "{gateways} gateways; unevenness is among the members that are in service"
    )?;
    writeln!(stdout(), "   s  IKE SAs by member  uneven  redirects  then")?;
    for second in (0..=DURATION).step_by(STEP) {
        std::thread::sleep(secs(second).saturating_sub(started.elapsed()));
        let line = observe(&fleet, entry, absent, started)?;
        let ctl = |fleet: &Fleet, arguments: &[&str]| fleet.members[entry].ctl(arguments).map(drop);
        let (event, done, away) = match second {
            0 => ("300 peers connect", fleet.connect(0..300), None),
            8 => (
                "a member is killed",
                fleet.members[victim].kill9(),
                Some(victim),
            ),
            14 => ("150 more connect", fleet.connect(300..450), absent),
            22 => (
                "the member returns",
                fleet.members[victim].start_again(&[]),
                None,
            ),
            34 => ("150 more connect", fleet.connect(450..600), None),
            44 => (
                "another is drained",
                ctl(&fleet, &["drain", &drained_name]),
                Some(drained),
            ),
            52 => (
                "it returns",
                ctl(&fleet, &["drain", &drained_name, "--undo"]),
                None,
            ),
            _ => ("", Ok(()), absent),
        };
        writeln!(stdout(), "{line}  {event}")?;
        done?;
        absent = away;
    }
    fleet.lab.passed();
    Ok(())
}

/// One line of the table.
fn observe(
    fleet: &Fleet,
    through: usize,
    absent: Option<usize>,
    started: Instant,
) -> Result<String> {
    let spread = fleet.spread(through)?;
    let serving = (0..MEMBERS)
        .filter(|n| Some(*n) != absent)
        .map(|n| spread[n]);
    let uneven = 100.0 * unevenness(&serving.collect::<Vec<_>>());
    let (second, redirects) = (started.elapsed().as_secs(), fleet.redirects()?);
    Ok(format!(
        "{second:4}  {spread:3?}    {uneven:4.1} %  {redirects:9}"
    ))
}
