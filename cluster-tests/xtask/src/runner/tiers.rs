//! The tasks of each tier. A drill declares its tier itself; those of all other checks are here.

use super::built::Suite;
use super::task::{Lane, Part, Task};
use crate::project::{ALL_PACKAGES, head, script_path, top, xtask};
use anyhow::{Context, ensure};
use evergate_cluster_tests::Result;
use evergate_cluster_tests::class::{Class, Kernel, Plant, Tier, Timing};
use evergate_cluster_tests::earlier::PREVIOUS;
use evergate_cluster_tests::invariant::Invariant;

/// The beginnings of the names of the drills that need the programs of earlier releases.
const UPGRADES: [&str; 2] = [
    "installed::upgrade::",
    "data_plane::packet_policy::differential::the_previous_release",
];

/// The beginning of the name of the drill that runs the demo from the package.
const INSTALLED_DEMO: &str = "installed::demo::";

/// The name that selects the doctests.
const DOCTESTS: &str = "doctests";

/// All tasks of a tier.
pub(crate) fn tasks(suites: &[Suite], tier: Tier) -> Result<Vec<Task>> {
    let mut tasks = Vec::new();
    for suite in suites {
        if suite.has_drills() {
            tasks.extend(drills(suite)?.into_iter().filter(|t| t.class.tier <= tier));
        } else if tier > Tier::Quick || suite.has_changed() {
            tasks.extend(units(suite, &[])?);
        }
    }
    match tier {
        Tier::Quick => tasks.extend(of_quick()),
        Tier::Ci => tasks.extend(of_ci()),
        Tier::Everything => tasks.extend(of_everything(suites)?),
    }
    for invariant in Invariant::ALL.map(Invariant::name) {
        let is_planted = tasks.iter().any(|t| t.breaks() == Some(invariant));
        ensure!(
            is_planted || tier == Tier::Quick,
            "no drill of this tier plants a fault against the invariant {invariant:?}"
        );
    }
    Ok(tasks)
}

/// The tests of any tier whose name contains one of `names`.
pub(crate) fn named(suites: &[Suite], names: &[String]) -> Result<Vec<Task>> {
    let is_named = |task: &Task| names.iter().any(|name| task.name.contains(name));
    let mut tasks = Vec::from_iter(Some(doctests()).filter(is_named));
    for suite in suites {
        match suite.has_drills() {
            true => tasks.extend(drills(suite)?.into_iter().filter(is_named)),
            false => tasks.extend(units(suite, names)?),
        }
    }
    Ok(tasks)
}

/// One process for the unit tests of a program, unless it has none with these names. Unit tests are
/// never repeated.
fn units(suite: &Suite, names: &[String]) -> Result<Option<Task>> {
    let mut task = Task::new(Part::Units, &suite.name, &[], suite.directory.clone());
    task.command = vec![suite.program.display().to_string()];
    task.command.extend_from_slice(names);
    Ok(suite.has_tests(names)?.then_some(task))
}

/// A process for each drill of a program, and one for each fault that a drill must find.
pub(crate) fn drills(suite: &Suite) -> Result<Vec<Task>> {
    let mut tasks = Vec::new();
    for (name, class) in suite.drills()? {
        let task = drill(suite, &name, class);
        tasks.extend(task.class.plant.as_ref().map(|plant| planted(&task, plant)));
        tasks.extend(task.class.can_pass().then_some(task));
    }
    Ok(tasks)
}

fn drill(suite: &Suite, name: &str, class: Class) -> Task {
    let part = match class.kernel {
        Kernel::Host if suite.is("interop") => Part::Interop,
        Kernel::Host if UPGRADES.iter().any(|start| name.starts_with(start)) => Part::Upgrade,
        Kernel::Host if name.starts_with(INSTALLED_DEMO) => Part::Install,
        Kernel::Host => Part::Drills,
        Kernel::Guest | Kernel::NewerGuest => Part::Guest,
    };
    let lane = match (class.kernel, class.timing) {
        (Kernel::Guest | Kernel::NewerGuest, _) => Lane::Guest,
        (Kernel::Host, Timing::Patient) => Lane::Patient,
        (Kernel::Host, Timing::Idle) => Lane::Idle,
        (Kernel::Host, Timing::Timed) => Lane::Timed,
    };
    let program = suite.program.display().to_string();
    let command = [
        &program,
        "--exact",
        name,
        "--include-ignored",
        "--nocapture",
    ];
    Task {
        lane,
        class,
        again: true,
        ..Task::new(part, name, &command, suite.directory.clone())
    }
}

/// The run of a drill that must find a fault. It may last until a timeout, so it starts early.
fn planted(drill: &Task, plant: &Plant) -> Task {
    let mut task = drill.clone();
    task.part = Part::Planted;
    task.class = task.class.long();
    task.class.tier = task.class.tier.max(Tier::Ci);
    if let Some(bug) = &plant.bug {
        task.name = format!("{} with the bug {bug}", drill.name);
        task.environment = vec![("EVERGATE_PLANT".to_owned(), bug.clone())];
    }
    task
}

fn of_quick() -> Vec<Task> {
    let clippy = ["cargo", "clippy", "--all-targets"];
    let lints = [&clippy[..], &ALL_PACKAGES, &["--", "-Dwarnings"]].concat();
    vec![
        check(Part::Units, "lints", &lints),
        check(Part::Units, "format", &["cargo", "fmt", "--all", "--check"]),
        seeds(105, 6),
    ]
}

/// The seeds include some with a shared address, which begin at 107.
fn of_ci() -> Vec<Task> {
    vec![planted_in_simulation(), seeds(101, 50), doctests()]
}

/// Each commit has seeds of its own, so a finding can be repeated.
fn of_everything(suites: &[Suite]) -> Result<Vec<Task>> {
    let fresh = u32::from_str_radix(&head()?[..8], 16)?;
    let guest = script_path("guest").display().to_string();
    let install = script_path("cargo-install").display().to_string();
    let binaries = crate::project::target("release").display().to_string();
    Ok(vec![
        doctests(),
        planted_in_simulation(),
        seeds(1, 200),
        seeds(fresh, 800),
        model_check(suites)?,
        intruder(suites)?,
        power_cuts(suites)?,
        check(Part::Guest, "the guest itself", &[&guest, "--self-check"]),
        of_xtask(Part::Fuzzing, "all targets", &["fuzz"]),
        alone(Part::Upgrade, &["upgrade-from", PREVIOUS]),
        alone(Part::Kubernetes, &["kubernetes", "--binaries", &binaries]),
        check(Part::Install, "cargo install", &[&install]),
    ])
}

/// A task that needs CPU time, and has no timing constraints.
fn check(part: Part, name: &str, command: &[&str]) -> Task {
    Task {
        lane: Lane::Background,
        ..Task::new(part, name, command, top().into())
    }
}

fn of_xtask(part: Part, name: &str, arguments: &[&str]) -> Task {
    let xtask = xtask().display().to_string();
    check(part, name, &[&[xtask.as_str()], arguments].concat())
}

/// A task of `cargo xtask` that has clusters of its own, and needs the machine for them.
fn alone(part: Part, arguments: &[&str]) -> Task {
    Task {
        lane: Lane::Timed,
        ..of_xtask(part, arguments[0], arguments)
    }
}

fn planted_in_simulation() -> Task {
    of_xtask(Part::Planted, "the simulation's", &["simulate", "--plants"])
}

fn seeds(from: u32, count: u32) -> Task {
    let name = format!("{count} seeds from {from}");
    let options = [format!("--from={from}"), format!("--seeds={count}")];
    of_xtask(
        Part::Simulation,
        &name,
        &["simulate", &options[0], &options[1]],
    )
}

/// The slow handshakes. The others are among the unit tests.
fn intruder(suites: &[Suite]) -> Result<Task> {
    let suite = suites.iter().find(|suite| suite.is("evergate_ike"));
    let suite = suite.context("cargo has not built the tests of ike")?;
    let program = suite.program.display().to_string();
    let command = [program.as_str(), "--ignored", "intruder"];
    Ok(check(Part::Units, "the intruder", &command))
}

/// Many disk images. A sample is among the unit tests.
fn power_cuts(suites: &[Suite]) -> Result<Task> {
    let suite = suites.iter().find(|suite| suite.is("power_cut"));
    let suite = suite.context("cargo has not built the test of power cuts")?;
    let program = suite.program.display().to_string();
    let command = [program.as_str(), "--ignored", "--nocapture", "many_"];
    Ok(check(Part::Units, "power cuts", &command))
}

/// The large bound. The small one is among the unit tests.
fn model_check(suites: &[Suite]) -> Result<Task> {
    let suite = suites.iter().find(|suite| suite.is("model_check"));
    let suite = suite.context("cargo has not built the model check")?;
    let program = suite.program.display().to_string();
    let command = [program.as_str(), "--ignored", "--nocapture"];
    Ok(check(Part::Simulation, "the model check", &command))
}

/// The examples in the comments of all crates.
fn doctests() -> Task {
    // Only the name of a doctest has this text. With `--doc`, cargo would give some libraries
    // another profile, and compile most of the workspace again.
    let command = [&["cargo", "test"][..], &ALL_PACKAGES, &["--", "(line"]].concat();
    check(Part::Units, DOCTESTS, &command)
}
