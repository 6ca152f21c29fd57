//! Fencers of members, and ways to die in front of them.

use crate::lab::Lab;
use crate::member::{Member, binary};
use crate::process::Process;
use crate::{Result, log, secs, until};
use anyhow::{Context, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs;
use std::path::PathBuf;

/// Starts a fencer that stands alone on `host`, as in a container of its own.
pub fn start(lab: &Lab, host: &str, socket: &str) -> Result<Process> {
    let namespace = lab.namespace(host);
    let program = binary()?;
    let command = ["ip", "netns", "exec", &namespace, &program];
    let command = [&command[..], &["fencer", "--socket", socket]].concat();
    Process::start(&command, &[], &lab.dir_of(host)?.join("fencer.log"))
}

/// Waits until a member logs an event after `since`, and returns when it did. Both are microseconds
/// of Unix time.
pub fn logged(member: &Member, event: &str, since: u64) -> Result<u64> {
    let mut at = None;
    until(secs(20), event, || {
        at = log::first(&member.log()?, event, since);
        Ok(at.is_some())
    })?;
    at.context("no time")
}

/// Kills the only child of a process: a member's fencer, or a fencer's member.
pub fn kill_child_of(parent: u32) -> Result<()> {
    let line = format!("\nPPid:\t{parent}\n");
    let is_child = |pid: &i32| {
        fs::read_to_string(format!("/proc/{pid}/status")).is_ok_and(|text| text.contains(&line))
    };
    let all = fs::read_dir("/proc")?.flatten();
    let all = all.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let children: Vec<i32> = all.filter(is_child).collect();
    ensure!(children.len() == 1, "{parent} has {children:?}");
    Ok(kill(Pid::from_raw(children[0]), Signal::SIGKILL)?)
}

/// A control group without memory, below the one of this process. Dropping it removes it.
#[derive(Debug)]
pub struct NoMemory(PathBuf);

impl NoMemory {
    /// Creates it. Returns `None` where control groups are read-only or cannot limit memory.
    #[must_use]
    pub fn create() -> Option<Self> {
        let own = fs::read_to_string("/proc/self/cgroup").ok()?;
        let below = |mark: &str| own.lines().find_map(|l| Some(l.split_once(mark)?.1));
        let (parent, limit) = match below(":memory:") {
            Some(path) => (format!("/memory{path}"), "memory.limit_in_bytes"),
            None => (below("::")?.to_owned(), "memory.max"),
        };
        let name = format!("/sys/fs/cgroup{parent}/evergate-{}", std::process::id());
        fs::create_dir(&name).ok()?;
        let group = Self(name.into());
        let mut file = fs::OpenOptions::new();
        let mut file = file.write(true).open(group.0.join(limit)).ok()?;
        std::io::Write::write_all(&mut file, b"0").ok()?;
        Some(group)
    }

    /// Moves a process in. The out-of-memory killer ends it when it needs another page.
    pub fn admit(&self, pid: u32) -> Result<()> {
        Ok(fs::write(self.0.join("cgroup.procs"), pid.to_string())?)
    }
}

impl Drop for NoMemory {
    fn drop(&mut self) {
        let _ = until(secs(5), "the control group is empty", || {
            Ok(fs::remove_dir(&self.0).is_ok())
        });
    }
}
