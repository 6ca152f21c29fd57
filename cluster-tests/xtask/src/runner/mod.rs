//! Runs the tests that `cluster-tests/run` has built: each drill in its own process, several at a
//! time, with the other checks alongside.
//!
//! - `built`: test discovery. `plan`: selection of tests and other checks.
//! - `task`: one process and its outcome. `play`: concurrent tasks. `guest`: tasks that need
//!   another kernel.
//! - `background_load`: detection of other load. `report`: the final summary.
//!
//! A failure that breaks an invariant ([`evergate_cluster_tests::invariant`]) is final. Any other
//! may be the machine's fault: the drill is retried alone at the end, and reported as flaky if it
//! then passes.

mod background_load;
pub(crate) mod built;
mod guest;
mod plan;
mod play;
mod report;
mod task;

use anyhow::{Result, ensure};
use plan::Plan;
use std::{path::PathBuf, process::ExitCode};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Run only tests whose name contains one of these. Three names are special: `everything` adds
    /// the other half of docs/reference/interop.md to all tests, `plants` runs the drills with
    /// planted bugs, and `doctests` the examples in comments
    names: Vec<String>,
}

impl Args {
    pub(crate) fn run(self) -> Result<ExitCode> {
        let plan = Plan::new(&built::read()?, &self.names)?;
        ensure!(
            !plan.is_empty(),
            "no test is called like that: {}",
            self.names.join(" ")
        );
        plan.play()
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct InGuest {
    /// The file that lists the drills
    tasks: PathBuf,
    /// The file to which each result is appended
    results: PathBuf,
}

impl InGuest {
    pub(crate) fn run(self) -> Result<()> {
        guest::play_here(&self.tasks, &self.results)
    }
}
