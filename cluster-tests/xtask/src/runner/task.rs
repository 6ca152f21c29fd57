//! One process and its outcome.

use crate::project::{command, kept, names};
use anyhow::Context;
use clap::ValueEnum;
use evergate_cluster_tests::class::Class;
use evergate_cluster_tests::invariant::Invariant;
use evergate_cluster_tests::process::{run, tail};
use evergate_cluster_tests::{Result, millis, patience, secs};
use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

/// The kinds of task, in the order of the report. They are the parts of `cluster-tests/run
/// everything`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
pub(crate) enum Part {
    /// Tests that need no drill network, and the replay of the fuzz corpus.
    Units,
    /// Drills and simulations with planted faults, each of which must be found.
    Planted,
    /// Whole clusters in virtual time.
    Simulation,
    /// The table of `docs/reference/interop.md`.
    Interop,
    /// Real processes in network namespaces.
    Drills,
    /// Drills under another kernel.
    Guest,
    /// Fuzz targets, with new inputs.
    Fuzzing,
    /// Upgrades from earlier releases, with their real programs.
    Upgrade,
    /// The chart in a real Kubernetes cluster.
    Kubernetes,
    /// The installations of the README, outside the checkout.
    Install,
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&names(&[*self]).concat())
    }
}

/// The queue in which a task waits: see [`super::schedule`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Lane {
    Units,
    Timed,
    Patient,
    Idle,
    Guest,
    /// Uses the CPU time that the other lanes leave.
    Background,
}

impl Lane {
    pub(super) fn niceness(self) -> u8 {
        match self {
            Self::Units | Self::Timed | Self::Guest => 0,
            Self::Patient | Self::Idle => 5,
            Self::Background => 19,
        }
    }

    /// The time after which a task is considered hung.
    fn limit(self) -> Duration {
        let minutes = if self == Self::Units { 15 } else { 180 };
        secs(60 * minutes) * patience()
    }
}

/// A command to run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Task {
    pub(crate) part: Part,
    /// The test's name, or a description.
    pub(crate) name: String,
    pub(crate) command: Vec<String>,
    pub(crate) directory: PathBuf,
    /// Environment variables besides ours.
    pub(crate) environment: Vec<(String, String)>,
    /// The nice value, 0 to 19.
    pub(crate) niceness: u8,
    /// Whether to repeat it after a failure that breaks no invariant.
    pub(crate) again: bool,
    pub(crate) lane: Lane,
    /// What a drill has declared; the default for other tasks.
    pub(crate) class: Class,
}

/// The outcome of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Passed,
    /// It broke an invariant, which is final.
    Broken(String),
    /// Any other failure.
    Failed(String),
}

/// A task that was run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Played {
    pub(crate) task: Task,
    pub(crate) outcome: Outcome,
    pub(crate) took: Duration,
    /// CPU time used by the task and all its processes.
    pub(crate) cpu: Duration,
    /// The end of its output, if it did not pass.
    pub(crate) said: String,
    /// The error of the first attempt and the copy of its log, if the task was repeated.
    pub(crate) first_failure: Option<(String, PathBuf)>,
}

/// The kernel's unit for process times, on every architecture we know of.
const TICK: Duration = millis(10);

impl Task {
    /// Creates a task with no repetition and no extra environment.
    pub(crate) fn new(part: Part, name: &str, command: &[&str], directory: PathBuf) -> Self {
        Self {
            part,
            name: name.to_owned(),
            command: command.iter().map(|&word| word.to_owned()).collect(),
            directory,
            environment: Vec::new(),
            niceness: 0,
            again: false,
            lane: Lane::Units,
            class: Class::default(),
        }
    }

    /// The invariant that the task must report as broken, if it runs with a planted fault.
    pub(super) fn breaks(&self) -> Option<&str> {
        let plant = self.class.plant.as_ref();
        plant
            .filter(|_| self.part == Part::Planted)
            .map(|plant| plant.breaks.as_str())
    }

    /// The path of the task's log.
    pub(super) fn log(&self) -> PathBuf {
        let name = |c: char| if c.is_alphanumeric() { c } else { '_' };
        let name: String = self.name.chars().map(name).collect();
        logs().join(format!("{}-{name}.log", self.part))
    }

    /// Runs the task to completion.
    pub(crate) fn run(&self) -> Played {
        let begun = Instant::now();
        let (outcome, cpu) = match self.try_run() {
            Ok(ended) => {
                let (status, cpu) = ended.unzip();
                (self.judge(status), cpu.unwrap_or_default())
            }
            Err(error) => (Outcome::Failed(format!("{error:#}")), Duration::ZERO),
        };
        let said = match outcome {
            Outcome::Passed => String::new(),
            _ => tail(&self.log(), 150),
        };
        Played {
            task: self.clone(),
            outcome,
            took: begun.elapsed(),
            cpu,
            said,
            first_failure: None,
        }
    }

    /// Returns the exit status and CPU time, or `None` on timeout.
    fn try_run(&self) -> Result<Option<(ExitStatus, Duration)>> {
        let log = self.log();
        fs::create_dir_all(logs())?;
        let out = File::create(&log).with_context(|| log.display().to_string())?;
        // The child dies with us, and has its own process group so that it can be killed as a
        // whole.
        let mut child = command("setpriv")
            .args(["--pdeathsig", "KILL", "nice", "-n"])
            .arg(self.niceness.to_string())
            .args(&self.command)
            .current_dir(&self.directory)
            .env(evergate_netns::LEAVE_NOTHING_OUT, "1")
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(out.try_clone()?)
            .stderr(out)
            .process_group(0)
            .spawn()?;
        let end = Instant::now() + self.lane.limit();
        while Instant::now() < end {
            if has_ended(&child)? {
                let cpu = cpu_time(&child)?;
                return Ok(Some((child.wait()?, cpu)));
            }
            thread::sleep(millis(20));
        }
        end_all(&mut child)?;
        Ok(None)
    }

    /// Determines the outcome. A reported broken invariant counts regardless of the exit status.
    fn judge(&self, status: Option<ExitStatus>) -> Outcome {
        let said = fs::read(self.log()).unwrap_or_default();
        let said = String::from_utf8_lossy(&said);
        let broken = said.lines().find_map(Invariant::read);
        if let Some(expected) = self.breaks() {
            return match broken {
                Some((invariant, _)) if invariant.name() == expected => Outcome::Passed,
                other => Outcome::Failed(format!(
                    "a planted fault should break {expected:?}, not {:?}",
                    other.map(|(invariant, _)| invariant.name())
                )),
            };
        }
        match (broken, status) {
            (Some((invariant, seen)), _) => {
                Outcome::Broken(format!("{}: {seen}", invariant.name()))
            }
            (None, Some(status)) if status.success() => Outcome::Passed,
            (None, Some(status)) => {
                Outcome::Failed(why(&said).unwrap_or_else(|| status.to_string()))
            }
            (None, None) => Outcome::Failed(format!("it took longer than {:?}", self.lane.limit())),
        }
    }
}

/// The directory that keeps all output until the next run.
pub(crate) fn logs() -> PathBuf {
    kept("logs")
}

/// Extracts the failure reason from test output: the returned error or the panic message. Other
/// programs print `FAILED`.
fn why(said: &str) -> Option<String> {
    let mut lines = said.lines();
    while let Some(line) = lines.next() {
        if line == "Error: " {
            return Some(format!("{line}{}", lines.next().unwrap_or_default()));
        }
        if line.starts_with("Error: ") || line.contains("FAILED: ") || line.contains("violated: ") {
            return Some(line.to_owned());
        }
        if line.contains(" panicked at ") {
            return Some(format!("{line} {}", lines.next().unwrap_or_default()));
        }
    }
    None
}

/// Whether a process has exited. It is not reaped, so its CPU time can still be read.
fn has_ended(child: &Child) -> Result<bool> {
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT | WaitPidFlag::WNOHANG;
    let id = Pid::from_raw(i32::try_from(child.id())?);
    Ok(waitid(Id::Pid(id), flags)? != WaitStatus::StillAlive)
}

/// CPU time used by a process and its reaped children (proc_pid_stat(5): utime to cstime).
fn cpu_time(child: &Child) -> Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{}/stat", child.id()))?;
    // The process name may contain any character, and ends at the last parenthesis.
    let (_, fields) = stat.rsplit_once(')').context("a process without a name")?;
    let mut ticks = 0;
    for field in fields.split_whitespace().skip(11).take(4) {
        ticks += field.parse::<u32>()?;
    }
    Ok(TICK * ticks)
}

/// Kills a process and its descendants, and removes the namespaces of its labs.
fn end_all(child: &mut Child) -> Result<()> {
    let id = child.id();
    killpg(Pid::from_raw(i32::try_from(id)?), Signal::SIGKILL)?;
    child.wait()?;
    let ours = format!("eg{id}-");
    for line in run(&["ip", "netns", "list"])?.lines() {
        let name = line.split_whitespace().next().unwrap_or_default();
        if name.starts_with(&ours) {
            run(&["ip", "netns", "del", name])?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn play(script: &str, breaks: Option<Invariant>) -> Outcome {
        let name = format!("runner {script}");
        let mut task = Task::new(Part::Planted, &name, &["sh", "-c", script], ".".into());
        task.class = breaks.map_or_else(Class::default, |it| Class::default().breaks(it));
        task.run().outcome
    }

    #[test]
    fn a_broken_invariant_counts_also_if_the_process_ends_well() {
        let said = "echo 'BROKEN INVARIANT (no panic): here'";
        let broken = Outcome::Broken("no panic: here".to_owned());
        assert_eq!(play(said, None), broken);
        assert_eq!(play(&format!("{said}; exit 1"), None), broken);
        assert_eq!(play(said, Some(Invariant::Sound)), Outcome::Passed);
        assert!(matches!(
            play(said, Some(Invariant::Sas)),
            Outcome::Failed(_)
        ));
        assert!(matches!(
            play("exit 1", Some(Invariant::Sas)),
            Outcome::Failed(_)
        ));
    }

    #[test]
    fn the_time_of_its_processes_counts() {
        let script = "sh -c 'i=0; while [ $i -lt 300000 ]; do i=$((i + 1)); done'";
        let busy = Task::new(
            Part::Units,
            "runner busy",
            &["sh", "-c", script],
            ".".into(),
        );
        assert!(busy.run().cpu > Duration::ZERO);
    }

    #[test]
    fn other_failures_are_told_by_what_was_said() {
        assert_eq!(play("true", None), Outcome::Passed);
        let error = "Error: not within 3s";
        assert_eq!(
            play(&format!("echo; echo '{error}'; exit 101"), None),
            Outcome::Failed(error.to_owned())
        );
        assert_eq!(why("Error: \na\nb"), Some("Error: a".to_owned()));
        assert_eq!(
            why("thread 'x' panicked at a.rs:1:\nleft != right"),
            Some("thread 'x' panicked at a.rs:1: left != right".to_owned())
        );
    }
}
