//! Measures the gap after the death of the owner's host, for distant members and slow disks.

use super::{
    ms,
    results::{Key, Line, Results, Target},
};
use crate::binaries;
use evergate_cluster_tests::cluster::Conditions;
use evergate_cluster_tests::{Result, millis};

const GAP: &str = "gap, ms";
const PROMISE: &str = "the promise";

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Round-trip times
    #[arg(long, value_name = "MS", value_delimiter = ',')]
    #[arg(default_value = "0,30,80,150")]
    round_trips: Vec<u64>,
    /// Times that a sync of the disk takes
    #[arg(long, value_name = "MS", value_delimiter = ',')]
    #[arg(default_value = "0,100,1000")]
    syncs: Vec<u64>,
    /// The members that are distant
    #[arg(long, value_delimiter = ',', default_value = "all,third,arbiter")]
    layouts: Vec<Layout>,
    #[command(flatten)]
    gateway: binaries::Gateway,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Layout {
    /// Three members, each distant from the others
    All,
    /// Two near members and a distant third one
    Third,
    /// Two near members and a distant arbiter
    Arbiter,
}

pub(super) fn run(args: &Args, results: &mut Results) -> Result<()> {
    args.gateway.for_drills()?;
    let (cases, all): (Vec<_>, Vec<_>) = cases(args).into_iter().unzip();
    results.rounds(1, &cases, |turn| {
        let conditions = &all[turn.case];
        turn.add(PROMISE, ms(conditions.longest_gap()))?;
        turn.add(GAP, ms(conditions.start()?.gap_after_death(conditions)?))
    });
    let line = |case: &String| Line {
        title: format!("{case}: {GAP}"),
        own: Key::new(case, GAP),
        other: Some(Key::new(case, PROMISE)),
        target: Some(Target::AtMost(1.0)),
    };
    results.print(&Vec::from_iter(cases.iter().map(line)))
}

fn cases(args: &Args) -> Vec<(String, Conditions)> {
    let mut cases = Vec::new();
    for &layout in &args.layouts {
        let who = match layout {
            Layout::All => "between all",
            Layout::Third => "to the third",
            Layout::Arbiter => "to the arbiter",
        };
        // Without a distance, the third member is like the others.
        let is_new = |round_trip: &&u64| layout != Layout::Third || **round_trip != 0;
        for &round_trip in args.round_trips.iter().filter(is_new) {
            for &sync in &args.syncs {
                let conditions = Conditions {
                    round_trip: millis(round_trip),
                    third_alone: layout != Layout::All,
                    arbiter: layout == Layout::Arbiter,
                    sync: millis(sync),
                };
                cases.push((format!("{round_trip} ms {who}, sync {sync} ms"), conditions));
            }
        }
    }
    cases
}
