//! Measures the gap after the death of the owner's host, for distant members and slow disks.
//!
//! `cluster-tests/measure-distance` describes the settings.

use evergate_cluster_tests::cluster::Conditions;
use evergate_cluster_tests::member::binary;
use evergate_cluster_tests::{Result, millis, setting};
use std::{io::Write, time::Duration};

fn times(name: &str, default: &str) -> Result<Vec<Duration>> {
    let list = setting(name, default.to_owned())?;
    list.split_whitespace()
        .map(|ms| Ok(millis(ms.parse()?)))
        .collect()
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

fn main() -> Result<()> {
    let mut earlier = std::env::var("EARLIER_BIN")
        .ok()
        .map(|program| EarlierBuild {
            program,
            failures: Vec::new(),
        });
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
                let gap = gap(&conditions, &binary()?).unwrap_or_else(|e| format!("failed: {e:#}"));
                let earlier = earlier.as_mut().filter(|_| layout == "all");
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
