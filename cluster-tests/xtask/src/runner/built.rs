//! Discovery of the test binaries built by cargo and the tests in them.

use super::task::{Outcome, Played};
use crate::project::{build_tests, kept, run, script, stdout_of};
use anyhow::{Context, ensure};
use evergate_cluster_tests::{Result, class::Class, suite::CLASSES};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

/// A program with tests.
#[derive(Clone, Debug)]
pub(crate) struct Suite {
    /// The package and the target, as in `evergate-ike lib`.
    pub(crate) name: String,
    /// The program.
    pub(crate) program: PathBuf,
    /// The working directory that cargo would use: that of the package.
    pub(crate) directory: PathBuf,
    /// The time of the last build of the program, or of a binary of its package, which its tests
    /// may start.
    built_at: SystemTime,
}

/// Installs the peers and builds all tests. Returns the test target with this name.
pub(crate) fn prepare(target: &str) -> Result<Suite> {
    run(&mut script("peers"))?;
    build_tests()?;
    let suite = read()?.into_iter().find(|suite| suite.is(target));
    suite.with_context(|| format!("cargo has built no test {target}"))
}

/// The test programs of the latest run of `cluster-tests/scripts/build`.
pub(crate) fn read() -> Result<Vec<Suite>> {
    let file = kept("built.json");
    let text = fs::read_to_string(&file).with_context(|| file.display().to_string())?;
    let mut suites = Vec::new();
    let mut binaries = Vec::new();
    for line in text.lines() {
        let message: Value = serde_json::from_str(line)?;
        let Some(program) = message["executable"].as_str() else {
            continue;
        };
        let manifest = message["manifest_path"].as_str().context("no manifest")?;
        let directory = Path::new(manifest).parent().context("no package")?;
        let built_at = fs::metadata(program)
            .context(program.to_owned())?
            .modified()?;
        if message["profile"]["test"] != true {
            binaries.push((directory.to_owned(), built_at));
            continue;
        }
        let package = directory.file_name().unwrap_or_default();
        let target = message["target"]["name"].as_str().unwrap_or_default();
        suites.push(Suite {
            name: format!("{} {target}", package.display()),
            program: program.into(),
            directory: directory.to_owned(),
            built_at,
        });
    }
    ensure!(!suites.is_empty(), "{}: no tests", file.display());
    for suite in &mut suites {
        let own = binaries.iter().filter(|(of, _)| *of == suite.directory);
        suite.built_at = own.map(|(_, at)| *at).fold(suite.built_at, SystemTime::max);
    }
    suites.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(suites)
}

/// Remembers which programs have passed all their unit tests, for [`Suite::has_changed`].
pub(super) fn note_passes(suites: &[Suite], played: &[Played]) -> Result<()> {
    fs::create_dir_all(kept("passed"))?;
    for suite in suites {
        let whole = [suite.program.display().to_string()];
        match played.iter().find(|this| this.task.command == whole) {
            Some(this) if this.outcome == Outcome::Passed => {
                fs::write(suite.stamp(), format!("{:?}", suite.built_at))?;
            }
            Some(_) => fs::write(suite.stamp(), "failed")?,
            None => {}
        }
    }
    Ok(())
}

impl Suite {
    /// Whether this is the test target of that name.
    pub(crate) fn is(&self, target: &str) -> bool {
        self.name.ends_with(&format!(" {target}"))
    }

    /// Whether each of its tests starts real processes, and so runs in a process of its own.
    pub(super) fn has_drills(&self) -> bool {
        self.is("drills") || self.is("interop") || self.is("demo")
    }

    /// Its drills with their classes. The demo's are ordinary tests, since `cargo test` runs them
    /// too; the demo has the default leases.
    pub(super) fn drills(&self) -> Result<BTreeMap<String, Class>> {
        if self.is("demo") {
            let timed = |name| (name, Class::default().timed());
            return Ok(self.list(&[])?.into_iter().map(timed).collect());
        }
        Ok(serde_json::from_str(&self.output(&[CLASSES])?)?)
    }

    /// Whether it has a test that is not ignored. Unless `names` is empty, the test's name must
    /// contain one of them.
    pub(crate) fn has_tests(&self, names: &[String]) -> Result<bool> {
        let ignored = self.list(&["--ignored"])?;
        let is_named = |test: &str| names.is_empty() || names.iter().any(|n| test.contains(n));
        let all = self.list(&[])?;
        Ok(all
            .iter()
            .any(|test| is_named(test) && !ignored.contains(test)))
    }

    /// Whether cargo has built it again since it last passed, which cargo does if its crate or one
    /// below has changed. The tests of the manual read files that cargo does not know.
    pub(super) fn has_changed(&self) -> bool {
        let passed = fs::read_to_string(self.stamp()).unwrap_or_default();
        self.is("docs") || passed != format!("{:?}", self.built_at)
    }

    fn stamp(&self) -> PathBuf {
        kept("passed").join(self.program.file_name().unwrap_or_default())
    }

    fn list(&self, options: &[&str]) -> Result<Vec<String>> {
        let text = self.output(&[&["--list"], options].concat())?;
        let names = text.lines().filter_map(|line| line.strip_suffix(": test"));
        Ok(names.map(str::to_owned).collect())
    }

    /// A program that cannot list its tests must not pass for one that has none.
    fn output(&self, arguments: &[&str]) -> Result<String> {
        let mut program = Command::new(&self.program);
        stdout_of(program.args(arguments).current_dir(&self.directory))
    }
}
