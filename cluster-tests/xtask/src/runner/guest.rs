//! Drills that need a kernel with ESP, VLANs or bonds, in machines of `cargo xtask guest`.

use super::play;
use super::schedule::join;
use super::task::{Outcome, Part, Played, Task, logs};
use crate::project::{script_path, xtask};
use anyhow::{Context, ensure};
use evergate_cluster_tests::class::Kernel;
use evergate_cluster_tests::{Result, process::run, process::tail};
use evergate_sync::Mutex;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

/// Tells `cargo xtask guest` to boot another kernel.
const OTHER_KERNEL: &str = "EVERGATE_GUEST_KERNEL";

/// The time that a machine gets for each of its drills.
const SECONDS_PER_DRILL: usize = 600;

/// Runs tasks in this many machines at a time, each of which uses one CPU of the host. A task with
/// no reported result has failed.
pub(crate) fn play(tasks: &[Task], machines: usize) -> Vec<Played> {
    let mut played = Vec::new();
    for is_newer in [false, true] {
        let of_kernel = |task: &&Task| (task.class.kernel == Kernel::NewerGuest) == is_newer;
        let share = |machine| {
            let own = tasks.iter().filter(of_kernel).skip(machine);
            Vec::from_iter(own.step_by(machines).cloned())
        };
        thread::scope(|scope| {
            let start = |machine| scope.spawn(move || play_on(machine, is_newer, &share(machine)));
            let running = Vec::from_iter((0..machines).map(start));
            played.extend(running.into_iter().flat_map(join));
        });
    }
    played
}

fn play_on(machine: usize, is_newer: bool, tasks: &[Task]) -> Vec<Played> {
    if tasks.is_empty() {
        return Vec::new();
    }
    let name = format!("guest-{}{machine}", if is_newer { "newer-" } else { "" });
    let results = logs().join(format!("{name}.results"));
    let why = match boot(&name, is_newer, tasks, &results) {
        Ok(()) => "the guest ended before it".to_owned(),
        Err(error) => format!("{error:#}"),
    };
    let told = read(&results).unwrap_or_default();
    let played = tasks.iter().map(|task| {
        let this = told.iter().find(|t| t.task.name == task.name);
        this.cloned().unwrap_or_else(|| Played {
            task: task.clone(),
            outcome: Outcome::Failed(why.clone()),
            took: Duration::ZERO,
            cpu: Duration::ZERO,
            said: String::new(),
            first_failure: None,
        })
    });
    played.inspect(play::say).collect()
}

/// Makes the newer kernel unless it is there, and returns its directory.
fn newer_kernel() -> Result<String> {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _turn = ONE_AT_A_TIME.lock();
    let script = script_path("newer-kernel").display().to_string();
    let told = run(&[&script])?;
    Ok(told.lines().last().context(script)?.to_owned())
}

/// Boots a machine, which appends the outcome of each task to `results`.
///
/// # Errors
/// If the machine fails. The error has the end of its console.
fn boot(name: &str, is_newer: bool, tasks: &[Task], results: &Path) -> Result<()> {
    fs::create_dir_all(logs())?;
    File::create(results)?;
    let list = logs().join(format!("{name}.tasks"));
    fs::write(&list, serde_json::to_vec(tasks)?)?;
    let console = logs().join(format!("{name}.log"));
    let log = File::create(&console)?;
    let kernel = is_newer.then(newer_kernel).transpose()?;
    // The drills for the newer kernel place their traffic on two CPUs.
    let cpus = if is_newer { "2" } else { "1" };
    let limit = (SECONDS_PER_DRILL * (tasks.len() + 1)).to_string();
    let script = script_path("guest").display().to_string();
    let status = Command::new("setpriv")
        .args([
            "--pdeathsig",
            "TERM",
            &script,
            "-c",
            cpus,
            "-t",
            &limit,
            "-w",
        ])
        .arg(logs())
        .arg(xtask())
        .arg("run-in-guest")
        .args([list.as_path(), results])
        .envs(kernel.map(|directory| (OTHER_KERNEL, directory)))
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .status()
        .context(script)?;
    ensure!(
        status.success(),
        "the guest: {status}\n{}",
        tail(&console, 150)
    );
    Ok(())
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
    play::play(tasks, 1, |played| {
        // The host treats a missing result as a failure.
        let line = serde_json::to_string(played).unwrap_or_default() + "\n";
        let _ = (&file).write_all(line.as_bytes());
    });
    Ok(())
}
