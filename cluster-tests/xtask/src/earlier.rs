//! Builds of earlier commits.

use crate::binaries::copy_gateway;
use crate::project::{ALL_PACKAGES, cargo, git, run, stdout_of, target, unpack};
use anyhow::Result;
use evergate_cluster_tests::earlier::directory;
use std::{fs, path::PathBuf};

/// The name by which a commit's programs and frozen files are kept.
pub(crate) fn name_of(commit: &str) -> Result<String> {
    let revision = format!("{commit}^{{commit}}");
    let mut hash = stdout_of(&mut git(&["rev-parse", "--verify", &revision]))?;
    hash.truncate(8);
    Ok(hash)
}

/// Returns the drills' binary of a commit, which is kept for the next run.
pub(crate) fn build(commit: &str) -> Result<PathBuf> {
    let hash = name_of(commit)?;
    let directory = directory(&hash);
    let binary = directory.join("evergate");
    if binary.exists() {
        return Ok(binary);
    }
    let work = tempfile::tempdir()?;
    let tree = work.path().join("tree");
    let output = work.path().join("target");
    unpack(&hash, &tree)?;
    // The selection gives libraries the features that they have in this tree's build, so they are
    // shared. The tests `demo` and `layers` make cargo build the programs, and little else. Without
    // the test `api`, cargo would compile derive macros differently, and so all that uses them.
    let has_daemon = fs::read_to_string(tree.join("Cargo.lock"))?.contains("\"evergated\"");
    run(
        cargo(&["test", "--no-run", "--test", "demo", "--test", "api"])
            .args(has_daemon.then_some("--test=layers"))
            .args(ALL_PACKAGES)
            .current_dir(&tree)
            .env("CARGO_BUILD_BUILD_DIR", target(""))
            .env("CARGO_TARGET_DIR", &output)
            .env("CARGO_INCREMENTAL", "0")
            // Cargo gives the crates of both trees the same file names, unless their wrappers
            // differ.
            .env("RUSTC_WORKSPACE_WRAPPER", "/usr/bin/env"),
    )?;
    let unfinished = directory.with_extension("part");
    copy_gateway(&output.join("debug/evergate"), &unfinished)?;
    fs::rename(unfinished, directory)?;
    Ok(binary)
}
