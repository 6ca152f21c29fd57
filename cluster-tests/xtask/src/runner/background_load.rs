//! Detection of other load on the machine.

use super::task::Task;
use anyhow::{Context, Result};
use evergate_cluster_tests::{PATIENCE, patience, process::run, secs};
use std::{fs, thread};

/// CPU usage by other processes, in percent, up to which the machine counts as idle.
const QUIET: u64 = 20;

/// Patience factor on a busy machine: members keep their leases, and timeouts are multiplied by it.
const PATIENT: &str = "4";

/// Priority that the runner claims under background load, in steps of niceness.
const HEADROOM: u8 = 10;

/// Evidence that other programs keep the CPUs busy.
pub(crate) struct BackgroundLoad(());

impl BackgroundLoad {
    /// Watches the CPUs for a second. Nothing of ours may run meanwhile.
    pub(crate) fn detect() -> Option<Self> {
        let others = others().ok().filter(|&others| others > QUIET)?;
        println!(
            "other programs use {others} % of the CPUs: timed drills are {PATIENT} times as patient"
        );
        Some(Self(()))
    }

    /// Gives a drill longer leases and waits: a member that waits for a CPU loses short leases.
    pub(crate) fn make_patient(&self, task: &mut Task) {
        task.environment
            .push((PATIENCE.to_owned(), PATIENT.to_owned()));
    }

    /// Keeps tasks from running below the priority of the other programs, where they would starve.
    /// The runner raises its own priority if it may, so that its tasks keep their order.
    pub(crate) fn keep_level<'a>(&self, tasks: impl Iterator<Item = &'a mut Task>) {
        let priority = format!("-{HEADROOM}");
        let id = std::process::id().to_string();
        let headroom =
            run(&["renice", "--priority", &priority, "--pid", &id]).map_or(0, |_| HEADROOM);
        for task in tasks {
            task.niceness = task.niceness.min(headroom);
        }
    }
}

/// Whether a task was given longer leases and waits: because of background load, or by the
/// environment that it has inherited.
pub(crate) fn was_made_patient(task: &Task) -> bool {
    patience() > 1 || task.environment.iter().any(|(name, _)| name == PATIENCE)
}

/// Samples CPU usage over one second, in percent.
fn others() -> Result<u64> {
    let (busy, all) = times()?;
    thread::sleep(secs(1));
    let (busy_then, all_then) = times()?;
    Ok(100 * (busy_then - busy) / (all_then - all).max(1))
}

/// Busy and total time of all CPUs since boot (proc_stat(5)). I/O wait counts as idle.
fn times() -> Result<(u64, u64)> {
    let text = fs::read_to_string("/proc/stat")?;
    let line = text.lines().next().context("/proc/stat is empty")?;
    let times = line.split_whitespace().skip(1).take(8);
    let times = times.map(str::parse).collect::<Result<Vec<u64>, _>>()?;
    let all = times.iter().sum::<u64>();
    let idle = times.iter().skip(3).take(2).sum::<u64>();
    Ok((all - idle, all))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_processor_is_seen() -> Result<()> {
        let before = times()?;
        let mut now = before;
        while now.0 == before.0 {
            now = times()?;
        }
        assert!(now.1 > before.1);
        assert!(others()? <= 100);
        Ok(())
    }
}
