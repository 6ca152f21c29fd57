//! The build and start of the fuzz targets in `cluster-tests/fuzz`, on stable Rust.

use crate::project::{ALL_PACKAGES, absolute, cargo, command, exec, run, script, target, top};
use anyhow::{Result, bail, ensure};
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
};

const TARGETS: [&str; 15] = [
    "message",
    "payloads",
    "certificates",
    "ocsp",
    "configuration",
    "sa",
    "esp",
    "replicated",
    "radius",
    "eap",
    "import",
    "ipseckey",
    "dhcp",
    "enrolment",
    "oidc",
];

/// The program that writes the first inputs of all targets.
const SEEDS: &str = "seeds";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Time for each target, in which it gets its corpus and then new random inputs
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Add the inputs that were found to the corpus, and keep the fewest with the same coverage
    #[arg(long, conflicts_with_all = ["seconds", "inputs"])]
    minimise: bool,
    /// The fuzz target [default: all]
    #[arg(value_parser = TARGETS)]
    target: Option<String>,
    /// Files to run once each, such as a finding in cluster-tests/fuzz/artifacts
    #[arg(value_parser = absolute, conflicts_with = "seconds")]
    inputs: Vec<PathBuf>,
}

impl Args {
    pub(crate) fn run(self) -> Result<()> {
        let chosen = self.target.as_deref();
        let chosen = chosen.map_or(TARGETS.to_vec(), |name| vec![name]);
        build(&chosen)?;
        if !self.inputs.is_empty() {
            return exec(fuzzer(chosen[0]).args(self.inputs));
        }
        for name in chosen {
            for directory in [corpus(name), artifacts(name), found(name)] {
                fs::create_dir_all(directory)?;
            }
            match self.minimise {
                true => minimise(name)?,
                false => fuzz(name, self.seconds)?,
            }
        }
        Ok(())
    }
}

fn source(path: &str) -> PathBuf {
    top().join("cluster-tests/fuzz").join(path)
}

fn work(path: &str) -> PathBuf {
    target("fuzz/work").join(path)
}

/// The committed inputs of a target.
fn corpus(name: &str) -> PathBuf {
    source("corpus").join(name)
}

/// The inputs with new coverage that are not committed.
fn found(name: &str) -> PathBuf {
    work("corpus").join(name)
}

/// The inputs that made a target fail.
fn artifacts(name: &str) -> PathBuf {
    source("artifacts").join(name)
}

/// Builds the targets. Only our own crates are compiled again: see `cluster-tests/fuzz/instrument`.
fn build(names: &[&str]) -> Result<()> {
    run(&mut script("cxx"))?;
    let programs = [&[SEEDS], names].concat();
    // Without the test `api`, no target needs `syn` at run time. Cargo would then compile derive
    // macros differently than for the other tests, and so all that uses them.
    run(cargo(&["build", "--quiet", "--test", "api"])
        .args(ALL_PACKAGES)
        .args(["--features", "evergate-fuzz/libfuzzer"])
        .args(programs.iter().flat_map(|name| ["--bin", name]))
        .env("RUSTC_WORKSPACE_WRAPPER", source("instrument")))?;
    fs::create_dir_all(work(""))?;
    // Another build may replace the files in `debug` by ones that are not instrumented.
    let directory = target("fuzz/bin");
    fs::create_dir_all(&directory)?;
    for name in programs {
        let link = directory.join(name);
        if link.exists() {
            fs::remove_file(&link)?;
        }
        fs::hard_link(target("debug").join(name), link)?;
    }
    Ok(())
}

fn fuzzer(name: &str) -> Command {
    let mut fuzzer = command(target("fuzz/bin").join(name));
    fuzzer
        .current_dir(source(""))
        .args(["-timeout=20", "-rss_limit_mb=2048"]);
    fuzzer
}

/// Runs a fuzzer with its output in a file. Returns whether it succeeded, and the output.
fn logged(fuzzer: &mut Command, log: &Path) -> Result<(bool, String)> {
    let file = File::create(log)?;
    let status = fuzzer.stdout(file.try_clone()?).stderr(file).status()?;
    let output = String::from_utf8_lossy(&fs::read(log)?).into_owned();
    Ok((status.success(), output))
}

fn files_in(directory: &Path) -> Result<Vec<PathBuf>> {
    let files = fs::read_dir(directory)?.map(|entry| Ok(entry?.path()));
    let mut files = files.collect::<Result<Vec<_>>>()?;
    files.sort();
    Ok(files)
}

fn fuzz(name: &str, seconds: u32) -> Result<()> {
    let mut fuzzer = fuzzer(name);
    fuzzer.args(["-max_len=16384", "-print_final_stats=1"]);
    fuzzer.arg(format!("-max_total_time={seconds}"));
    let dictionary = source("dictionaries").join(name);
    if dictionary.exists() {
        fuzzer.arg(format!("-dict={}", dictionary.display()));
    }
    // Inputs of `sa` reach so much code that weighing it by its rarity, as libFuzzer does, takes as
    // long as running them.
    if name == "sa" {
        fuzzer.arg("-entropic=0");
    }
    let artifacts = artifacts(name);
    fuzzer.arg(format!("-artifact_prefix={}/", artifacts.display()));
    // New inputs are written to the first directory.
    fuzzer.args([found(name), corpus(name)]);
    let known = files_in(&found(name))?.len() + files_in(&corpus(name))?.len();
    let (has_passed, output) = logged(&mut fuzzer, &work(&format!("{name}.log")))?;
    if !has_passed {
        let lines: Vec<&str> = output.lines().filter(|l| !l.starts_with('#')).collect();
        println!("{}", lines[lines.len().saturating_sub(40)..].join("\n"));
        bail!("{name}: a finding, see {}", artifacts.display());
    }
    let last_value = |label| {
        let (_, rest) = output.rsplit_once(label)?;
        rest.split_whitespace().next()
    };
    let inputs = last_value("stat::number_of_executed_units:").unwrap_or("0");
    ensure!(
        inputs.parse::<usize>()? > 2 * known,
        "{name}: {inputs} inputs are too few beside the {known} of the corpus: allow more --seconds"
    );
    let edges = last_value(" cov: ").unwrap_or("0");
    println!("{name}: {inputs} inputs without a finding, {edges} edges");
    Ok(())
}

/// Replaces the corpus by the fewest inputs with the same coverage. Inputs that once showed a bug
/// (`found-…`) stay.
fn minimise(name: &str) -> Result<()> {
    let log = work(&format!("{name}.log"));
    if !work("seeds").exists() {
        let (has_passed, _) = logged(fuzzer(SEEDS).arg("-runs=0"), &log)?;
        ensure!(has_passed, "no seeds were written: see {}", log.display());
    }
    let minimal = tempfile::tempdir_in(work(""))?;
    let mut fuzzer = fuzzer(name);
    fuzzer
        .args(["-max_len=2048", "-use_counters=0", "-set_cover_merge=1"])
        .arg(minimal.path())
        .args([corpus(name), found(name), work("seeds").join(name)]);
    let (has_passed, output) = logged(&mut fuzzer, &log)?;
    ensure!(
        has_passed,
        "{name}: the merge has failed: see {}",
        log.display()
    );
    println!("{name}: {}", output.lines().last().unwrap_or_default());
    for file in files_in(&corpus(name))? {
        let file_name = file.file_name().unwrap_or_default();
        if !file_name.as_encoded_bytes().starts_with(b"found-") {
            fs::remove_file(file)?;
        }
    }
    for file in files_in(minimal.path())? {
        fs::copy(&file, corpus(name).join(file.strip_prefix(&minimal)?))?;
    }
    Ok(())
}
