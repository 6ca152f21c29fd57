//! Line coverage by crate, from the compiler's instrumentation and LLVM's tools.

use crate::project::{cargo, command, kept, run, script, script_path, stdout_of, top};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    fs,
    io::stderr,
    ops::AddAssign,
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Stdio},
};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Run the tests of this package only, such as evergate-esp; repeatable [default: all]
    #[arg(long, short)]
    package: Vec<String>,
    /// Count the whole tier of CI, with its drills and its guest; needs root
    #[arg(long, conflicts_with = "package")]
    ci: bool,
    /// Also write the source with its counts to target/cluster-tests/coverage/html
    #[arg(long)]
    html: bool,
}

impl Args {
    pub(crate) fn run(self) -> Result<()> {
        let tools = PathBuf::from(stdout_of(&mut script("llvm-tools"))?);
        let directory = kept("coverage");
        let raw = directory.join("raw");
        let merged = directory.join("merged.profdata");
        if directory.exists() {
            fs::remove_dir_all(&directory)?;
        }
        fs::create_dir_all(&raw)?;
        let (status, built) = match self.ci {
            true => run_ci(&raw)?,
            false => self.run_cargo_test(&raw)?,
        };

        run(command(tools.join("llvm-profdata"))
            .args(["merge", "--sparse", "--failure-mode=all", "--output"])
            .args([&merged, &raw]))?;
        let programs = programs(&built)?;
        let llvm_cov = |verb| {
            let mut tool = command(tools.join("llvm-cov"));
            tool.args([verb, "--instr-profile"]).arg(&merged);
            tool.args(programs.iter().flat_map(|program| ["--object", program]));
            tool
        };
        let summary = stdout_of(llvm_cov("export").arg("--summary-only"))?;
        print(&by_crate(&serde_json::from_str(&summary)?)?);
        if self.html {
            let pages = directory.join("html");
            run(llvm_cov("show")
                .args(["--format=html", "--output-dir"])
                .arg(pages))?;
        }
        ensure!(
            status.success(),
            "tests have failed, so the coverage may be too low"
        );
        Ok(())
    }

    /// Runs the tests that need no root. Returns the result, and cargo's messages about the build.
    fn run_cargo_test(&self, raw: &Path) -> Result<(ExitStatus, String)> {
        let cargo_test = |options: [&str; 2]| {
            let mut cargo = cargo(&["test", "--tests"]);
            match &self.package[..] {
                [] => cargo.arg("--workspace"),
                names => cargo.args(names.iter().flat_map(|name| ["--package", name])),
            };
            count_lines(cargo.args(options), raw);
            cargo
        };
        let messages = "--message-format=json-render-diagnostics";
        let built = stdout_of(&mut cargo_test(["--no-run", messages]))?;
        Ok((
            cargo_test(["--quiet", "--no-fail-fast"])
                .stdout(stderr())
                .status()?,
            built,
        ))
    }
}

/// Runs the tier of CI. Returns the result, and cargo's messages about the build.
fn run_ci(raw: &Path) -> Result<(ExitStatus, String)> {
    let mut tier = command(top().join("cluster-tests/run"));
    let status = count_lines(&mut tier, raw).stdout(stderr()).status()?;
    Ok((status, fs::read_to_string(kept("built.json"))?))
}

/// Has a command instrument our own crates, so that libraries are not compiled again, and write the
/// counts to `raw`.
fn count_lines<'c>(command: &'c mut Command, raw: &Path) -> &'c mut Command {
    // With `%m`, all processes of one program add their counts to one file. With `%c`, they map
    // that file when they start, so a member that is confined or killed loses no count.
    command
        .env("RUSTC_WORKSPACE_WRAPPER", script_path("count-lines"))
        .env("LLVM_PROFILE_FILE", raw.join("%m%c.profraw"))
        .stdin(Stdio::null())
}

/// The programs in cargo's messages: tests, and the binaries that tests start.
fn programs(messages: &str) -> Result<Vec<String>> {
    let mut programs = Vec::new();
    for line in messages.lines() {
        let message: Value = serde_json::from_str(line)?;
        programs.extend(message["executable"].as_str().map(str::to_owned));
    }
    Ok(programs)
}

/// Counts of lines with code.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Lines {
    all: u64,
    covered: u64,
}

impl AddAssign for Lines {
    fn add_assign(&mut self, other: Self) {
        self.all += other.all;
        self.covered += other.covered;
    }
}

/// The directory of the crate that a source file of the product belongs to. Files of tests belong
/// to none.
fn crate_of(file: &str) -> Option<&str> {
    let path = Path::new(file).strip_prefix(top()).ok()?.to_str()?;
    let (directory, _) = path.split_once("/src/")?;
    let is_test = path.contains("/tests/") || path.ends_with("/tests.rs");
    (directory.starts_with("node/") && !is_test).then_some(directory)
}

/// Sums up the summary of `llvm-cov export`.
fn by_crate(summary: &Value) -> Result<BTreeMap<&str, Lines>> {
    let mut crates = BTreeMap::<_, Lines>::new();
    let files = summary["data"][0]["files"].as_array();
    for file in files.context("llvm-cov has listed no files")? {
        if let Some(name) = file["filename"].as_str().and_then(crate_of) {
            let count = |key| file["summary"]["lines"][key].as_u64().context(key);
            *crates.entry(name).or_default() += Lines {
                all: count("count")?,
                covered: count("covered")?,
            };
        }
    }
    Ok(crates)
}

fn print(crates: &BTreeMap<&str, Lines>) {
    let row = |name: &str, Lines { all, covered }| {
        let percent = 100.0 * covered as f64 / all.max(1) as f64;
        println!("{name:<28} {all:>8} {covered:>8} {percent:>6.1} %");
    };
    println!("{:<28} {:>8} {:>8}", "crate", "lines", "covered");
    let mut total = Lines::default();
    for (name, lines) in crates {
        row(name, *lines);
        total += *lines;
    }
    row("all", total);
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn files_of_the_product_are_summed_by_crate() -> Result<()> {
        let files = [
            "node/protocols/esp/src/lib.rs",
            "node/protocols/esp/src/replay/mod.rs",
            "node/protocols/esp/src/replay/tests.rs",
            "node/protocols/ike/src/sa/tests/bench.rs",
            "node/system/host/tests/fence/main.rs",
            "cluster-tests/bench/src/main.rs",
        ]
        .map(|path| {
            let lines = json!({ "count": 10, "covered": 4 });
            json!({ "filename": top().join(path), "summary": { "lines": lines } })
        });
        let summary = json!({ "data": [{ "files": files }] });
        let expected = [(
            "node/protocols/esp",
            Lines {
                all: 20,
                covered: 8,
            },
        )];
        assert_eq!(by_crate(&summary)?, expected.into());
        Ok(())
    }
}
