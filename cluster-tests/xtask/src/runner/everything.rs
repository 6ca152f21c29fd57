//! `cluster-tests/run everything`: runs one part after the other, and records each that passes.
//!
//! A part that has passed for the present files is left out, so an interrupted run goes on where it
//! stopped. A part that is named runs in any case.

use super::background_load::was_made_patient;
use super::built::Suite;
use super::report::{self, Stages};
use super::task::{Outcome, Part, Played};
use super::{schedule, tiers};
use crate::project::{self, command, head, stdout_of, target, today};
use crate::{earlier, fuzz, release};
use anyhow::{Context, anyhow};
use clap::ValueEnum;
use evergate_cluster_tests::Result;
use evergate_cluster_tests::class::Tier;
use evergate_cluster_tests::earlier::{OLDER, PREVIOUS};
use evergate_cluster_tests::member::PRODUCTION;
use evergate_cluster_tests::record::{self, Pass};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The page that is written from the record.
const PAGE: &str = "docs/reference/interop.md";

/// The test that checks or writes that page.
const PAGE_TEST: &str = "interop::the_page";

/// Runs these parts, or else all that are due.
pub(super) fn run(suites: &[Suite], names: &[&str]) -> Result<ExitCode> {
    let parts = match names {
        [] => due()?,
        _ => names
            .iter()
            .map(|name| parse(name))
            .collect::<Result<_>>()?,
    };
    let commit = head()?;
    let is_committed = is_unchanged_since(&commit)?;
    if !is_committed {
        println!("some changes are not committed, so nothing will be recorded");
    }
    let mut all = tiers::tasks(suites, Tier::Everything)?;
    // The page is outdated until the record is written.
    all.retain(|task| task.name != PAGE_TEST);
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
        let began = Instant::now();
        let of_part = stages.time(&part.to_string(), || {
            schedule::play_all(tasks, &mut Stages::default())
        })?;
        if of_part.iter().any(|p| was_made_patient(&p.task)) {
            println!("{part} is not recorded: its drills had wider bounds than on an idle machine");
        } else if is_committed && of_part.iter().all(|p| p.outcome == Outcome::Passed) {
            record::update(&part.to_string(), pass(&commit, began.elapsed(), &of_part)?)?;
            write_page(suites)?;
            println!("{part} has passed: commit {}", record::FILE);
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
fn due() -> Result<Vec<Part>> {
    let record = record::read()?;
    let mut parts = Vec::new();
    for &part in Part::value_variants() {
        match record.get(&part.to_string()) {
            Some(pass) if is_unchanged_since(&pass.commit)? => {
                println!("{part} has passed with these files on {}", pass.date);
            }
            _ => parts.push(part),
        }
    }
    Ok(parts)
}

/// Whether the work tree is that of a commit, apart from the records and the page.
fn is_unchanged_since(commit: &str) -> Result<bool> {
    let paths = [record::FILE, fuzz::record::FILE, PAGE].map(|path| format!(":!{path}"));
    project::is_unchanged_since(commit, &paths)
}

/// Whether a part has members that need neither a fault nor the key log.
fn starts_production(part: Part) -> bool {
    match part {
        Part::Drills | Part::Guest | Part::Upgrade | Part::Kubernetes => true,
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

fn pass(commit: &str, took: Duration, played: &[Played]) -> Result<Pass> {
    let repeated = played.iter().filter(|p| p.first_failure.is_some());
    let cells = played.iter().flat_map(|p| p.task.class.cells.clone());
    Ok(Pass {
        commit: commit.to_owned(),
        date: today()?,
        seconds: took.as_secs(),
        tests: played.len(),
        repeated: repeated.map(|p| p.task.name.clone()).collect(),
        cells: cells.collect(),
    })
}

fn write_page(suites: &[Suite]) -> Result<()> {
    let suite = suites.iter().find(|suite| suite.is("interop"));
    let mut test = command(&suite.context("there is no test interop")?.program);
    test.env("EVERGATE_REWRITE", "1");
    stdout_of(test.args(["--exact", PAGE_TEST])).map(drop)
}
