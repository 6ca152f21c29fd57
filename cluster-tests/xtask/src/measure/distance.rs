//! Measures the gap after the death of the owner's host, for distant members and slow disks.

use crate::binaries;
use evergate_cluster_tests::cluster::Conditions;
use evergate_cluster_tests::member::binary;
use evergate_cluster_tests::{Result, millis};
use std::io::Write;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Layout {
    /// Three members, each distant from the others
    All,
    /// Two near members and a distant third one
    Third,
    /// Two near members and a distant arbiter
    Arbiter,
}

fn gap(conditions: &Conditions, program: &str) -> Result<String> {
    let cluster = conditions.start_program(program)?;
    Ok(format!(
        "{} ms",
        cluster.gap_after_death(conditions)?.as_millis()
    ))
}

/// Another build, and the conditions under which it has failed.
struct EarlierBuild {
    program: String,
    failures: Vec<Conditions>,
}

impl EarlierBuild {
    /// A failure takes minutes to show, so worse conditions are not tried after one.
    fn gap(&mut self, conditions: &Conditions) -> String {
        let is_milder =
            |c: &Conditions| c.round_trip <= conditions.round_trip && c.sync <= conditions.sync;
        if self.failures.iter().any(is_milder) {
            return "not tried".to_owned();
        }
        gap(conditions, &self.program).unwrap_or_else(|e| {
            self.failures.push(*conditions);
            format!("failed: {e}")
        })
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Round-trip times
    #[arg(
        long,
        value_name = "MS",
        value_delimiter = ',',
        default_value = "0,30,80,150"
    )]
    round_trips: Vec<u64>,
    /// Times that a sync of the disk takes
    #[arg(
        long,
        value_name = "MS",
        value_delimiter = ',',
        default_value = "0,100,1000"
    )]
    syncs: Vec<u64>,
    /// The members that are distant
    #[arg(long, value_delimiter = ',', default_value = "all,third,arbiter")]
    layouts: Vec<Layout>,
    /// An earlier evergate binary to compare with, in the layout `all`
    #[arg(long, value_name = "FILE")]
    old_binary: Option<String>,
    #[command(flatten)]
    gateway: binaries::Gateway,
}

pub(super) fn run(args: Args) -> Result<()> {
    args.gateway.for_drills()?;
    let mut earlier = args.old_binary.map(|program| EarlierBuild {
        program,
        failures: Vec::new(),
    });
    for layout in args.layouts {
        let (third_alone, arbiter, who) = match layout {
            Layout::All => (false, false, "between all"),
            Layout::Third => (true, false, "to the third"),
            Layout::Arbiter => (true, true, "to the arbiter"),
        };
        let round_trips = args.round_trips.iter().copied().map(millis);
        for round_trip in round_trips.filter(|t| layout != Layout::Third || !t.is_zero()) {
            for sync in args.syncs.iter().copied().map(millis) {
                let conditions = Conditions {
                    round_trip,
                    third_alone,
                    arbiter,
                    sync,
                };
                let gap = gap(&conditions, &binary()?).unwrap_or_else(|e| format!("failed: {e:#}"));
                let earlier = earlier.as_mut().filter(|_| layout == Layout::All);
                let before = earlier.map(|e| format!("; earlier build: {}", e.gap(&conditions)));
                let before = before.unwrap_or_default();
                let target = conditions.longest_gap().as_millis();
                writeln!(
                    std::io::stdout(),
                    "round trip {round_trip:?} {who}, sync {sync:?}: {gap} (target {target} ms){before}"
                )?;
            }
        }
    }
    Ok(())
}
