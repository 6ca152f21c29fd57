//! The build and start of the simulation (`docs/internals/simulation.md`), and its planted bugs.

use crate::project::{ALL_PACKAGES, cargo, command, exec, run, script, target};
use anyhow::{Result, ensure};
use std::{
    ffi::OsString,
    io::{Write, stdout},
    path::{Path, PathBuf},
};

/// Each planted bug, and the start of the name of the invariant whose checker must find it.
const PLANTS: [(&str, &str); 27] = [
    ("reservation", "1,"),
    ("iv", "1,"),
    ("lease", "2"),
    ("fencer", "2"),
    ("deaf", "2"),
    ("move", "2"),
    ("early-reply", "3"),
    ("early-request", "4"),
    ("answer", "5"),
    ("address", "6"),
    ("seal", "7"),
    ("log", "7"),
    ("gate", "8"),
    ("greed", "9"),
    ("deadline", "11"),
    ("silence", "11"),
    ("holdover", "12"),
    ("path", "12"),
    ("patient", "12, an answer"),
    ("survey", "12"),
    ("silence", "12"),
    ("takeover", "13"),
    ("token", "no token"),
    ("amnesia", "every tunnel"),
    ("relay", "misdelivered"),
    ("twice", "no packet twice"),
    ("apply", "deterministic apply"),
];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Use a release build, which runs more than twice as fast
    #[arg(long)]
    release: bool,
    /// Plant each known bug in turn, and fail unless its checker finds it
    #[arg(long, conflicts_with = "options")]
    plants: bool,
    /// Options of the simulation, such as `--seeds 10000`, or `--seed 42` for the trace of one
    /// seed; `-- --help` explains all [default: 200 seeds]
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    options: Vec<OsString>,
}

impl Args {
    pub(crate) fn run(self) -> Result<()> {
        let program = build(self.release)?;
        match self.plants {
            true => find_plants(&program),
            false => exec(command(program).args(self.options)),
        }
    }
}

/// Builds the simulation, and returns its program.
pub(crate) fn build(release: bool) -> Result<PathBuf> {
    if release {
        run(cargo(&["build", "--release", "--bin", "simulate"]).args(ALL_PACKAGES))?;
        return Ok(target("release/simulate"));
    }
    run(script("build").arg("--quiet"))?;
    Ok(target("debug/simulate"))
}

fn find_plants(program: &Path) -> Result<()> {
    let mut missed = Vec::new();
    for (plant, invariant) in PLANTS {
        print!("{plant}: ");
        stdout().flush()?;
        // The first hundred seeds have no split, and no shared address on which SAs move.
        let from = match (plant, invariant) {
            ("silence", "11") => "103",
            ("path", _) => "115",
            ("move" | "survey" | "silence", _) => "101",
            _ => "1",
        };
        let status = command(program)
            .env("EVERGATE_PLANT", plant)
            .args(["--expect", invariant, "--from", from, "--seeds", "100"])
            .status()?;
        if !status.success() {
            missed.push(plant);
        }
    }
    ensure!(
        missed.is_empty(),
        "planted bugs were not found: {}",
        missed.join(", ")
    );
    Ok(())
}
