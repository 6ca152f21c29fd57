//! Measures the gap after the death of the owner's host, for distant members and slow disks.
//!
//! `ROUND_TRIPS` and `SYNCS` list the milliseconds, and `LAYOUTS` who is distant.
//! `EVERGATE_BIN` names the binary. Needs root.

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
    let layouts = setting("LAYOUTS", "all third arbiter".to_owned())?;
    for layout in layouts.split_whitespace() {
        let (third_alone, arbiter, who) = match layout {
            "all" => (false, false, "between all"),
            "third" => (true, false, "to the third"),
            "arbiter" => (true, true, "to the arbiter"),
            _ => anyhow::bail!("{layout:?} is no layout, expected all, third or arbiter"),
        };
        for &round_trip in round_trips
            .iter()
            .filter(|t| layout != "third" || !t.is_zero())
        {
            for &sync in &syncs {
                let conditions = Conditions {
                    round_trip,
                    third_alone,
                    arbiter,
                    sync,
                };
                let gap = conditions
                    .start()
                    .and_then(|c| c.gap_after_death(&conditions));
                let gap = gap.map_or_else(
                    |e| format!("failed: {e:#}"),
                    |gap| format!("{} ms", gap.as_millis()),
                );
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
