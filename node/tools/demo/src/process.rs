//! A process in a namespace of its own, with a directory for its files.

use crate::network::NetNs;
use anyhow::{Context, Result, bail};
use std::{
    fs::{self, OpenOptions},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

/// Lines of the log that an error shows.
const LOG_LINES: usize = 12;

/// A process that is started, and may be killed and started again. Dropping this value kills the
/// process.
pub(crate) struct Process {
    name: String,
    ns: NetNs,
    dir: PathBuf,
    log: &'static str,
    child: Option<Child>,
}

impl Process {
    /// Creates the directory `name` in `root`. The process's output goes to the file `log` there.
    pub(crate) fn new(name: &str, ns: &NetNs, root: &Path, log: &'static str) -> Result<Self> {
        let dir = root.join(name);
        fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        Ok(Self {
            name: name.to_owned(),
            ns: ns.clone(),
            dir,
            log,
            child: None,
        })
    }

    /// The process's name.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// A file in the process's directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Starts the process in its namespace, in its own process group so that terminal signals do
    /// not reach it.
    pub(crate) fn start(&mut self, command: &mut Command) -> Result<()> {
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.path(self.log))?;
        command.process_group(0).stdin(Stdio::null());
        command.stdout(log.try_clone()?).stderr(log);
        let what = || format!("cannot start {}", self.name);
        self.child = Some(self.ns.run(|| command.spawn().with_context(what))?);
        Ok(())
    }

    /// Kills the process with SIGKILL and waits for it to exit.
    pub(crate) fn kill(&mut self) -> Result<()> {
        let mut child = self.child.take().context("the process is not running")?;
        child.kill()?;
        child.wait()?;
        Ok(())
    }

    /// Whether the process was started, and not killed since.
    pub(crate) fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// Checks that the process is still running, if it was started.
    ///
    /// # Errors
    /// If the process exited unexpectedly.
    pub(crate) fn check(&mut self) -> Result<()> {
        if let Some(child) = &mut self.child
            && let Some(status) = child.try_wait()?
        {
            self.child = None;
            bail!("{} exited unexpectedly ({status})", self.name);
        }
        Ok(())
    }

    /// The end of the process's log.
    pub(crate) fn log(&self) -> String {
        let text = fs::read(self.path(self.log)).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        let shown = &lines[lines.len().saturating_sub(LOG_LINES)..];
        format!(
            "the end of the log of {}:\n  {}",
            self.name,
            shown.join("\n  ")
        )
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.child.is_some() {
            let _ = self.kill();
        }
    }
}
