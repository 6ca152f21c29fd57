//! An overloaded host for some processes only.
//!
//! They share one CPU with busy loops, in a control group that weighs as much as one process. So
//! other drills see one more busy process.

use crate::Result;
use crate::lab::Lab;
use crate::process::{Process, run};
use anyhow::Context;
use std::{
    fs,
    path::{Path, PathBuf},
};

/// The overload, which ends when it is dropped.
#[derive(Debug)]
pub struct Overload {
    group: PathBuf,
    loops: Vec<Process>,
}

impl Overload {
    /// Lets these processes compete with `load` busy loops.
    pub fn start(lab: &Lab, pids: &[u32], load: usize) -> Result<Self> {
        let mut root = Path::new("/sys/fs/cgroup/cpu");
        if !root.exists() {
            root = Path::new("/sys/fs/cgroup");
            fs::write(root.join("cgroup.subtree_control"), "+cpu")?;
        }
        let group = root.join(lab.namespace("overload"));
        fs::create_dir(&group).context("making a control group")?;
        let mut overload = Self {
            group,
            loops: Vec::new(),
        };
        let realtime = overload.group.join("cpu.rt_runtime_us");
        if realtime.exists() {
            fs::write(realtime, "300000")?;
        }
        let go = lab.dir().join("overload");
        let log = lab.dir().join("overload.log");
        let script = r#"until [ -e "$0" ]; do sleep 0.5; done; while :; do :; done"#;
        let command = ["sh", "-c", script, go.to_str().context("path")?];
        for _ in 0..load {
            overload.loops.push(Process::start(&command, &[], &log)?);
        }
        for pid in overload
            .loops
            .iter()
            .map(Process::pid)
            .chain(pids.iter().copied())
        {
            let pid = pid.to_string();
            fs::write(overload.group.join("cgroup.procs"), &pid)?;
            run(&["taskset", "--all-tasks", "--pid", "1", &pid])?;
        }
        fs::write(go, "")?;
        Ok(overload)
    }
}

impl Drop for Overload {
    fn drop(&mut self) {
        // All at once: each needs the CPU in order to end.
        for busy in &self.loops {
            let _ = busy.signal(nix::sys::signal::Signal::SIGKILL);
        }
        self.loops.clear();
        let left = fs::read_to_string(self.group.join("cgroup.procs")).unwrap_or_default();
        for pid in left.lines() {
            let _ = run(&["taskset", "--all-tasks", "--pid", "ffffffff", pid]);
            let _ = fs::write(self.group.with_file_name("cgroup.procs"), pid);
        }
        let _ = fs::remove_dir(&self.group);
    }
}
