//! Writes the files of a release that all later builds must be able to read.

use crate::{
    project::{command, need_root, run, target, top},
    runner::built,
};
use anyhow::{Result, ensure};
use evergate_cluster_tests::{
    frozen::{self, checksums},
    lab::walk,
    member::choose_binary,
};
use evergate_testkit::frozen::{FREEZE, TEST, entries, root};
use std::{fs, path::Path};

/// The most bytes that a release may add to the repository.
const MAX_SIZE: u64 = 300_000;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The release, which must be the version in Cargo.toml
    version: String,
}

impl Args {
    pub(crate) fn run(self) -> Result<()> {
        let version = self.version.as_str();
        let own = env!("CARGO_PKG_VERSION");
        ensure!(version == own, "this tree is at {own}, not at {version}");
        let (root, release) = (root(), root().join(version));
        ensure!(
            !release.exists() && !checksums::has_release(&root, version),
            "{version} is frozen already, and frozen files never change"
        );
        need_root()?;
        built::prepare("drills")?;
        choose_binary("evergate", &target("debug/evergate"));

        // Nothing reaches the repository until all is made, and was opened once.
        let work = tempfile::tempdir()?;
        let staged = work.path().join(version);
        frozen::make(&staged)?;
        frozen::open(&staged)?;
        write_samples(&staged)?;
        copy_protocols(&staged.join("proto"))?;
        let mut size = 0;
        for file in walk(&staged)? {
            size += fs::metadata(file)?.len();
        }
        ensure!(size <= MAX_SIZE, "the files have {size} bytes: too many");
        fs::create_dir_all(&root)?;
        run(command("cp")
            .args(["-r", "--no-preserve=mode"])
            .arg(&staged)
            .arg(&root))?;
        checksums::add_release(&root, version)?;
        println!("{}: {size} bytes", release.display());
        Ok(())
    }
}

/// Has the tests of the crates write their samples, because the messages are private types.
fn write_samples(release: &Path) -> Result<()> {
    for suite in built::read()? {
        if suite.has_tests(&[TEST.to_owned()])? {
            run(command(&suite.program)
                .current_dir(&suite.directory)
                .env(FREEZE, release)
                .args(["--quiet", TEST]))?;
        }
    }
    ensure!(release.join("samples").is_dir(), "no test is named {TEST}");
    Ok(())
}

/// Copies the protocols between members. The administration API has a baseline of its own.
fn copy_protocols(to: &Path) -> Result<()> {
    fs::create_dir(to)?;
    let from = top().join("proto");
    for file in entries(&from)? {
        if file.extension().is_some_and(|e| e == "proto") && !file.ends_with("admin.proto") {
            fs::copy(&file, to.join(file.strip_prefix(&from)?))?;
        }
    }
    Ok(())
}
