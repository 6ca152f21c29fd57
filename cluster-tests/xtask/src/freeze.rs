//! Writes the files of a release that all later builds must be able to read.

use crate::{
    earlier,
    project::{command, need_root, run, script, target, top},
    runner::built,
};
use anyhow::{Context, Result, ensure};
use evergate_cluster_tests::{
    frozen::{
        self, Opening, checksums,
        full::{self, Frozen, Shape},
    },
    lab::walk,
    member::{binary, choose_binary},
};
use evergate_testkit::frozen::{FREEZE, FULL, TEST, entries, root};
use std::{fs, path::Path};

/// The most bytes that a release's samples may add to the repository.
const MAX_SIZE: u64 = 300_000;

/// The same for each member of a full state, whose sealed log cannot be compressed.
const MAX_FULL_SIZE: u64 = 1_000_000;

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
        let full = full_name(version, Shape::One);
        [version, &full].into_iter().try_for_each(is_new)?;
        need_root()?;
        built::prepare("drills")?;
        choose_binary("evergate", &target("debug/evergate"));

        // Nothing reaches the repository until all is made, and was opened once.
        let work = tempfile::tempdir()?;
        let staged = work.path().join(version);
        frozen::make(&staged)?;
        frozen::open(&staged, Opening::InPlace)?;
        write_samples(&staged)?;
        copy_protocols(&staged.join("proto"))?;
        let staged_full = work.path().join(FULL);
        full::make(&binary()?, Shape::One, &staged_full)?;
        let mut opened = Frozen::unpack(Shape::One, &staged_full)?;
        opened.start(0, 1)?;
        opened.lists_the_same(0)?;
        opened.admits_the_same()?;
        opened.finish();
        add(&[
            (&staged, version, MAX_SIZE),
            (&staged_full, &full, MAX_FULL_SIZE),
        ])
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Earlier {
    /// The commit or tag of the release
    commit: String,
    /// The members that hold the state
    #[arg(long, default_value = Shape::One.name(), value_parser = Shape::ALL.map(Shape::name))]
    shape: String,
}

impl Earlier {
    pub(crate) fn run(self) -> Result<()> {
        let shape = Shape::ALL.into_iter().find(|s| s.name() == self.shape);
        let shape = shape.context("no such shape")?;
        let name = full_name(&earlier::name_of(&self.commit)?, shape);
        is_new(&name)?;
        need_root()?;
        run(&mut script("peers"))?;
        let program = earlier::build(&self.commit)?;
        let staged = tempfile::tempdir()?;
        full::make(program.to_str().context("path")?, shape, staged.path())?;
        let limit = MAX_FULL_SIZE * u64::try_from(shape.members())?;
        add(&[(staged.path(), &name, limit)])
    }
}

/// The directory of a full state, from that of all frozen files.
fn full_name(release: &str, shape: Shape) -> String {
    format!("{FULL}/{release}/{}", shape.name())
}

fn is_new(name: &str) -> Result<()> {
    ensure!(
        !root().join(name).exists() && !checksums::has_release(&root(), name),
        "{name} is frozen already, and frozen files never change"
    );
    Ok(())
}

/// Copies directories into the repository under these names, unless one exceeds its limit.
fn add(directories: &[(&Path, &str, u64)]) -> Result<()> {
    for (staged, name, limit) in directories {
        let mut size = 0;
        for file in walk(staged)? {
            size += fs::metadata(file)?.len();
        }
        ensure!(size <= *limit, "{name} has {size} bytes: too many");
        println!("{name}: {size} bytes");
    }
    for (staged, name, _) in directories {
        let to = root().join(name);
        fs::create_dir_all(&to)?;
        let options = ["-rT", "--no-preserve=mode"];
        run(command("cp").args(options).arg(staged).arg(&to))?;
        checksums::add_release(&root(), name)?;
    }
    Ok(())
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
