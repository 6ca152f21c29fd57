//! Drills that need a kernel with ESP, VLANs or bonds: one boot of `cargo xtask guest` for
//! each of two kernels.

use super::play;
use super::task::{Outcome, Part, Played, Task, logs};
use crate::project::{script_path, xtask};
use anyhow::{Context, bail, ensure};
use evergate_cluster_tests::{Result, process::run};
use nix::sys::socket::{setsockopt, sockopt::ReceiveTimestamp};
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::net::UdpSocket;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Number of concurrent drills. Each spends most of its time waiting for processes to start.
const LANES: usize = 3;

/// The task that tests the guest. It runs on the host.
pub(crate) const SELF_CHECK: &str = "the guest itself";

/// Tells `cargo xtask guest` to boot another kernel.
const OTHER_KERNEL: &str = "EVERGATE_GUEST_KERNEL";

/// The kernel of a guest.
#[derive(Clone, Copy)]
enum Kernel {
    /// That of Debian 12.
    Stable,
    /// The one from `cluster-tests/scripts/newer-kernel`, for drills with `newer_kernel` in their
    /// name.
    Newer,
}

/// Runs tasks in the guest. A task with no reported result has failed.
pub(crate) fn play(tasks: &[Task]) -> Vec<Played> {
    let all = tasks.iter().cloned();
    let (newer, stable): (Vec<_>, Vec<_>) = all.partition(|t| t.name.contains("newer_kernel"));
    let mut played = play_on(Kernel::Stable, &stable);
    played.extend(play_on(Kernel::Newer, &newer));
    played
}

fn play_on(kernel: Kernel, tasks: &[Task]) -> Vec<Played> {
    if tasks.is_empty() {
        return Vec::new();
    }
    let (told, why) = match boot(kernel, tasks) {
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

/// Makes the newer kernel unless it is there, and returns its directory.
fn newer_kernel() -> Result<String> {
    let script = script_path("newer-kernel").display().to_string();
    let told = run(&[&script])?;
    Ok(told.lines().last().context(script)?.to_owned())
}

fn boot(kernel: Kernel, tasks: &[Task]) -> Result<Vec<Played>> {
    let logs = logs();
    fs::create_dir_all(&logs)?;
    let logs = logs.canonicalize()?;
    let (list, results) = (logs.join("guest.tasks"), logs.join("guest.results"));
    fs::write(&list, serde_json::to_vec(tasks)?)?;
    File::create(&results)?;
    let (name, directory) = match kernel {
        Kernel::Stable => ("guest.log", None),
        Kernel::Newer => ("guest-newer.log", Some(newer_kernel()?)),
    };
    let log = File::create(logs.join(name))?;
    let script = script_path("guest").display().to_string();
    let status = Command::new("setpriv")
        .args(["--pdeathsig", "TERM", &script, "-t", "3600", "-w"])
        .arg(&logs)
        .arg(xtask())
        .arg("run-in-guest")
        .args([&list, &results])
        .envs(directory.map(|directory| (OTHER_KERNEL, directory)))
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .status()
        .context(script)?;
    let told = read(&results)?;
    if !status.success() && told.is_empty() {
        // The next boot replaces the log.
        eprintln!("{}", String::from_utf8_lossy(&fs::read(logs.join(name))?));
        bail!("the guest: {status}");
    }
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

/// Returns a socket that keeps the kernel's packet timestamps on. Otherwise the kernel patches its
/// receive path at the start and end of captures. An emulated CPU that forwards packets meanwhile
/// can run the stale breakpoint of such a patch, and the guest dies with `Oops: int3`.
fn keep_timestamps_on() -> Result<UdpSocket> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    setsockopt(&socket, ReceiveTimestamp, &true)?;
    Ok(socket)
}

/// Runs the tasks listed in a file, inside the guest, and records each result.
pub(crate) fn play_here(tasks: &Path, results: &Path) -> Result<()> {
    let tasks: Vec<Task> = serde_json::from_slice(&fs::read(tasks)?)?;
    ensure!(tasks.iter().all(|t| t.part == Part::Guest), "other tasks");
    let _timestamps = keep_timestamps_on()?;
    let file = OpenOptions::new().append(true).open(results)?;
    // The drills for the newer kernel place their traffic on both CPUs.
    let lanes = std::env::var_os(OTHER_KERNEL).map_or(LANES, |_| 1);
    play::play(tasks, lanes, |played| {
        // The host treats a missing result as a failure.
        let line = serde_json::to_string(played).unwrap_or_default() + "\n";
        let _ = (&file).write_all(line.as_bytes());
    });
    Ok(())
}
