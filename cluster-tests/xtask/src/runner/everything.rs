//! `cluster-tests/run everything`: runs one part after the other.
//!
//! A part that has passed for the present files is left out, so an interrupted run goes on where it
//! stopped. A part that is named runs in any case.

use super::background_load::was_made_patient;
use super::built::Suite;
use super::report::{self, Stages};
use super::task::{Outcome, Part};
use super::{schedule, tiers};
use crate::progress::Progress;
use crate::project::{self, target};
use crate::{earlier, release};
use anyhow::anyhow;
use clap::ValueEnum;
use evergate_cluster_tests::Result;
use evergate_cluster_tests::class::Tier;
use evergate_cluster_tests::earlier::{OLDER, PREVIOUS};
use evergate_cluster_tests::member::PRODUCTION;
use std::process::ExitCode;

/// Runs these parts, or else all that are due.
pub(super) fn run(suites: &[Suite], names: &[&str]) -> Result<ExitCode> {
    let progress = Progress::of(&["."])?;
    let parts = match names {
        [] => due(&progress)?,
        _ => names
            .iter()
            .map(|name| parse(name))
            .collect::<Result<_>>()?,
    };
    let all = tiers::tasks(suites, Tier::Everything)?;
    let mut stages = Stages::after_build();
    let mut played = Vec::new();
    for part in parts {
        println!("\n==== {part} ====");
        let mut tasks = Vec::from_iter(all.iter().filter(|task| task.part == part).cloned());
        if starts_production(part) {
            let binary = stages.time("production build", || build_production(part))?;
            for task in &mut tasks {
                task.environment
                    .push((PRODUCTION.to_owned(), binary.clone()));
            }
        }
        if part == Part::Upgrade {
            for commit in [PREVIOUS, OLDER] {
                stages.time(&format!("build of {commit}"), || earlier::build(commit))?;
            }
        }
        let of_part = stages.time(&part.to_string(), || {
            schedule::play_all(tasks, &mut Stages::default())
        })?;
        if of_part.iter().any(|p| was_made_patient(&p.task)) {
            println!("{part} will run again: its drills had wider bounds than on an idle machine");
        } else if of_part.iter().all(|p| p.outcome == Outcome::Passed) {
            progress.note_pass(&part.to_string())?;
        }
        played.extend(of_part);
    }
    Ok(report::say(&played, &stages))
}

fn parse(name: &str) -> Result<Part> {
    let all = project::names(Part::value_variants()).join(", ");
    Part::from_str(name, false).map_err(|_| anyhow!("there is no part {name:?}, only {all}"))
}

/// The parts that have not passed for the present files.
fn due(progress: &Progress) -> Result<Vec<Part>> {
    let mut parts = Vec::new();
    for &part in Part::value_variants() {
        match progress.has_passed(&part.to_string())? {
            true => println!("{part} has passed with these files"),
            false => parts.push(part),
        }
    }
    Ok(parts)
}

/// Whether a part has members that need neither a fault nor the key log.
fn starts_production(part: Part) -> bool {
    match part {
        Part::Drills | Part::Guest | Part::Upgrade | Part::Kubernetes | Part::Install => true,
        Part::Units | Part::Planted | Part::Simulation | Part::Interop | Part::Fuzzing => false,
    }
}

/// Builds the gateway of a release, and returns its path. The controller is built only for the
/// parts that start it, since most libraries are compiled again for it.
fn build_production(part: Part) -> Result<String> {
    release::build(release::GATEWAY)?;
    if matches!(part, Part::Drills | Part::Kubernetes) {
        release::build(release::CONTROLLER)?;
    }
    Ok(target("release/evergate").display().to_string())
}
