//! Discovery of the test binaries built by cargo and the tests in them.

use crate::project::{build_tests, kept, run, script};
use anyhow::{Context, ensure};
use evergate_cluster_tests::Result;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A program with tests.
#[derive(Clone, Debug)]
pub(crate) struct Suite {
    /// The package and the target, as in `evergate-ike lib`.
    pub(crate) name: String,
    /// The program.
    pub(crate) program: PathBuf,
    /// The working directory that cargo would use: that of the package.
    pub(crate) directory: PathBuf,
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
    for line in text.lines() {
        let message: Value = serde_json::from_str(line)?;
        if message["profile"]["test"] == true
            && let Some(program) = message["executable"].as_str()
        {
            let manifest = message["manifest_path"].as_str().context("no manifest")?;
            let directory = Path::new(manifest).parent().context("no package")?;
            let package = directory.file_name().unwrap_or_default();
            let target = message["target"]["name"].as_str().unwrap_or_default();
            suites.push(Suite {
                name: format!("{} {target}", package.display()),
                program: program.into(),
                directory: directory.to_owned(),
            });
        }
    }
    ensure!(!suites.is_empty(), "{}: no tests", file.display());
    Ok(suites)
}

impl Suite {
    /// Whether this is the test target of that name.
    pub(crate) fn is(&self, target: &str) -> bool {
        self.name.ends_with(&format!(" {target}"))
    }

    /// Lists either the regular or the ignored tests. Unless `names` is empty, a test's name must
    /// contain one of them.
    pub(crate) fn tests(&self, ignored: bool, names: &[String]) -> Result<Vec<String>> {
        let all = self.list(&[])?;
        let left_out: BTreeSet<String> = self.list(&["--ignored"])?.into_iter().collect();
        let wanted = |test: &String| {
            let named = names.is_empty() || names.iter().any(|name| test.contains(name));
            left_out.contains(test) == ignored && named
        };
        Ok(all.into_iter().filter(wanted).collect())
    }

    fn list(&self, options: &[&str]) -> Result<Vec<String>> {
        let output = Command::new(&self.program)
            .arg("--list")
            .args(options)
            .current_dir(&self.directory)
            .output()
            .with_context(|| self.program.display().to_string())?;
        let text = String::from_utf8(output.stdout)?;
        let names = text.lines().filter_map(|line| line.strip_suffix(": test"));
        Ok(names.map(str::to_owned).collect())
    }
}
