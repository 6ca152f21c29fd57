//! Measures the gap after the death of the owner's host, for distant members and slow disks.
//!
//! `ROUND_TRIPS` and `SYNCS` list the milliseconds. `EVERGATE_BIN` names the binary. Needs root.

use evergate_cluster_tests::cluster::Conditions;
use evergate_cluster_tests::{Result, millis, setting};
use std::{io::Write, time::Duration};

fn times(name: &str, default: &str) -> Result<Vec<Duration>> {
    let list = setting(name, default.to_owned())?;
    list.split_whitespace()
        .map(|ms| Ok(millis(ms.parse()?)))
        .collect()
}

fn main() -> Result<()> {
    let (round_trips, syncs) = (
        times("ROUND_TRIPS", "0 30 80 150")?,
        times("SYNCS", "0 100 1000")?,
    );
    for third_alone in [false, true] {
        for &round_trip in round_trips.iter().filter(|t| !(third_alone && t.is_zero())) {
            for &sync in &syncs {
                let conditions = Conditions {
                    round_trip,
                    third_alone,
                    sync,
                };
                let gap = conditions
                    .start()
                    .and_then(|c| c.gap_after_death(&conditions));
                let gap = gap.map_or_else(
                    |e| format!("failed: {e:#}"),
                    |gap| format!("{} ms", gap.as_millis()),
                );
                let who = if third_alone {
                    "to the third"
                } else {
                    "between all"
                };
                let target = conditions.longest_gap().as_millis();
                writeln!(
                    std::io::stdout(),
                    "round trip {round_trip:?} {who}, sync {sync:?}: {gap} (target {target} ms)"
                )?;
            }
        }
    }
    Ok(())
}
