//! Drills that need a kernel with ESP, VLANs or bonds: all of them in one boot of
//! `cluster-tests/guest`.

use crate::play;
use crate::task::{Outcome, Part, Played, Task, logs};
use anyhow::{Context, ensure};
use evergate_cluster_tests::Result;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// The first argument of this program in the guest.
pub(crate) const PLAY: &str = "--play";

/// Number of concurrent drills. Each spends most of its time waiting for processes to start.
const LANES: usize = 3;

/// Runs tasks in the guest. A task with no reported result has failed.
pub(crate) fn play(tasks: &[Task]) -> Vec<Played> {
    if tasks.is_empty() {
        return Vec::new();
    }
    let (told, why) = match boot(tasks) {
        Ok(told) => (told, "the guest ended before it".to_owned()),
        Err(error) => (Vec::new(), format!("{error:#}")),
    };
    let played = tasks.iter().map(|task| {
        let this = told.iter().find(|t| t.task.name == task.name);
        this.cloned().unwrap_or_else(|| Played {
            task: task.clone(),
            outcome: Outcome::Failed(why.clone()),
            took: Duration::ZERO,
            cpu: Duration::ZERO,
            said: String::new(),
            before: None,
        })
    });
    played.inspect(play::say).collect()
}

fn boot(tasks: &[Task]) -> Result<Vec<Played>> {
    let logs = logs();
    fs::create_dir_all(&logs)?;
    let logs = logs.canonicalize()?;
    let (list, results) = (logs.join("guest.tasks"), logs.join("guest.results"));
    fs::write(&list, serde_json::to_vec(tasks)?)?;
    File::create(&results)?;
    let log = File::create(logs.join("guest.log"))?;
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/guest");
    let status = Command::new("setpriv")
        .args(["--pdeathsig", "TERM", script, "-t", "3600", "-w"])
        .arg(&logs)
        .arg(std::env::current_exe()?)
        .arg(PLAY)
        .args([&list, &results])
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .status()
        .context(script)?;
    let told = read(&results)?;
    ensure!(
        status.success() || !told.is_empty(),
        "the guest: {status}, see guest.log"
    );
    Ok(told)
}

/// Reads one result per line, skipping an incomplete last line.
fn read(results: &Path) -> Result<Vec<Played>> {
    let text = fs::read_to_string(results)?;
    let lines = text
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok());
    Ok(lines.collect())
}

/// Runs the tasks listed in a file, inside the guest, and records each result.
pub(crate) fn play_here(tasks: &Path, results: &Path) -> Result<()> {
    let tasks: Vec<Task> = serde_json::from_slice(&fs::read(tasks)?)?;
    ensure!(tasks.iter().all(|t| t.part == Part::Guest), "other tasks");
    let file = OpenOptions::new().append(true).open(results)?;
    play::play(tasks, LANES, |played| {
        // The host treats a missing result as a failure.
        let line = serde_json::to_string(played).unwrap_or_default() + "\n";
        let _ = (&file).write_all(line.as_bytes());
    });
    Ok(())
}
