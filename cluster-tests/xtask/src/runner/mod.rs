//! Runs the tests that `cluster-tests/run` has built: each drill in its own process, several at a
//! time, with the other checks alongside.
//!
//! - `built`: test discovery. `tiers`: the tasks of each tier. `everything`: the last tier, in
//!   parts.
//! - `task`: one process and its outcome. `schedule`: what runs beside what. `play`: concurrent
//!   tasks, and repetitions. `guest`: tasks that need another kernel.
//! - `background_load`: detection of other load. `report`: the final summary.
//!
//! A failure that breaks an invariant ([`evergate_cluster_tests::invariant`]) is final. Any other
//! may be the machine's fault: the drill is repeated alone at the end, and the log of its failure
//! is kept.

mod background_load;
pub(crate) mod built;
mod everything;
pub(crate) mod guest;
pub(crate) mod play;
pub(crate) mod report;
mod schedule;
pub(crate) mod task;
pub(crate) mod tiers;

use anyhow::{Result, ensure};
use evergate_cluster_tests::class::Tier;
use report::Stages;
use std::{path::PathBuf, process::ExitCode};
use task::Part;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// `quick`; `everything`, and optionally some of its parts; `plants` for the drills with
    /// planted bugs; or texts of which the name of a test must contain one [default: the tier of
    /// CI]
    words: Vec<String>,
}

impl Args {
    pub(crate) fn run(self) -> Result<ExitCode> {
        let suites = built::read()?;
        let words = Vec::from_iter(self.words.iter().map(String::as_str));
        let tasks = match words[..] {
            [] => tiers::tasks(&suites, Tier::Ci)?,
            ["quick"] => tiers::tasks(&suites, Tier::Quick)?,
            ["everything", ref parts @ ..] => return everything::run(&suites, parts),
            ["plants"] => {
                let mut tasks = tiers::tasks(&suites, Tier::Everything)?;
                tasks.retain(|task| task.part == Part::Planted);
                tasks
            }
            _ => tiers::named(&suites, &self.words)?,
        };
        ensure!(
            !tasks.is_empty(),
            "no test is called like that: {}",
            words.join(" ")
        );
        let mut stages = Stages::after_build();
        let played = schedule::play_all(tasks, &mut stages)?;
        built::note_passes(&suites, &played)?;
        Ok(report::say(&played, &stages))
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
