//! Runs the tests that `cluster-tests/run` has built: each drill in its own process, several at a
//! time, with the other checks alongside.
//!
//! - `built`: test discovery. `plan`: selection of tests and other checks.
//! - `task`: one process and its outcome. `play`: concurrent tasks. `guest`: tasks that need
//!   another kernel.
//! - `company`: detection of other load. `report`: the final summary.
//!
//! A failure that breaks a promise ([`evergate_cluster_tests::promise`]) is final. Any other may be
//! the machine's fault: the drill is retried alone at the end, and reported as unsteady if it then
//! passes.

#![allow(clippy::print_stdout)]

mod built;
mod company;
mod guest;
mod plan;
mod play;
mod report;
mod task;

use anyhow::{Context, bail};
use evergate_cluster_tests::Result;
use plan::Plan;
use std::process::ExitCode;

const USAGE: &str = "runner FILE [everything | NAME...]: FILE is what cargo said of what it built";

fn main() -> Result<ExitCode> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (file, names) = arguments.split_first().context(USAGE)?;
    // For `cluster-tests/guest`.
    if file == guest::PLAY {
        let [tasks, results] = names else {
            bail!("{} TASKS RESULTS", guest::PLAY);
        };
        guest::play_here(tasks.as_ref(), results.as_ref())?;
        return Ok(ExitCode::SUCCESS);
    }
    let plan = Plan::new(&built::read(file.as_ref())?, names)?;
    if plan.is_empty() {
        bail!("no test is called like that: {}", names.join(" "));
    }
    plan.play()
}
