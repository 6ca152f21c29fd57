//! The build and start of the fuzz targets in `cluster-tests/fuzz`, on stable Rust.

mod corpus;
mod targets;

use crate::coverage::{self, Counts};
use crate::progress::Progress;
use crate::project::{ALL_PACKAGES, absolute, cargo, command, exec, run, script, target, top};
use anyhow::{Context, Result, bail, ensure};
use nix::{
    sys::signal::{Signal, kill},
    time::clock_getcpuclockid,
    unistd::Pid,
};
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command},
    thread::sleep,
    time::Duration,
};

/// The interval at which a fuzzer's CPU time is read.
const POLL: Duration = Duration::from_millis(200);

/// The program that writes the first inputs of all targets.
const SEEDS: &str = "seeds";

/// The program that runs inputs without libFuzzer.
const REPLAY: &str = "replay";

/// What the targets are built from. Other changes, as to the manual or the corpus, outdate no run.
const SOURCES: &[&str] = &[
    "Cargo.toml",
    "Cargo.lock",
    "node",
    "proto",
    "cluster-tests/testkit",
    "cluster-tests/fuzz",
    ":!cluster-tests/fuzz/corpus",
];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// CPU time for each target, in which it gets its corpus and then new random inputs
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Leave out the targets that have passed such a run with the present sources
    #[arg(long, conflicts_with = "inputs")]
    resume: bool,
    /// Add the inputs that were found to the corpus, and keep the fewest with the same coverage
    #[arg(long, conflicts_with_all = ["seconds", "resume", "inputs"])]
    minimise: bool,
    /// Print the lines that the corpus and the inputs that were found reach in each target's code
    #[arg(long, conflicts_with_all = ["seconds", "resume", "minimise", "inputs"])]
    coverage: bool,
    /// The fuzz target [default: all]
    #[arg(value_parser = targets::names())]
    target: Option<String>,
    /// Files to run once each, such as a finding in cluster-tests/fuzz/artifacts
    #[arg(value_parser = absolute, conflicts_with = "seconds")]
    inputs: Vec<PathBuf>,
}

impl Args {
    pub(crate) fn run(self) -> Result<()> {
        let chosen = self.target.as_deref();
        let chosen = chosen.map_or(targets::names().to_vec(), |name| vec![name]);
        for name in &chosen {
            for directory in [artifacts(name), found(name)] {
                fs::create_dir_all(directory)?;
            }
        }
        if self.coverage {
            return print_coverage(&chosen);
        }
        if self.resume {
            return resume(&chosen, self.seconds);
        }
        build(&chosen)?;
        if !self.inputs.is_empty() {
            return exec(fuzzer(chosen[0]).args(self.inputs));
        }
        chosen.into_iter().try_for_each(|name| match self.minimise {
            true => minimise(name),
            false => fuzz(name, self.seconds),
        })
    }
}

fn resume(names: &[&str], seconds: u64) -> Result<()> {
    let progress = Progress::of(SOURCES)?;
    let step = |name| format!("{seconds} s of the fuzz target {name}");
    let mut due = Vec::new();
    for &name in names {
        match progress.has_passed(&step(name))? {
            true => println!("{name} has had {seconds} s with these sources"),
            false => due.push(name),
        }
    }
    if !due.is_empty() {
        build(&due)?;
    }
    for name in due {
        fuzz(name, seconds)?;
        progress.note_pass(&step(name))?;
    }
    Ok(())
}

fn source(path: &str) -> PathBuf {
    top().join("cluster-tests/fuzz").join(path)
}

fn work(path: &str) -> PathBuf {
    target("fuzz/work").join(path)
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
    run(cargo_build(&programs)
        .args(["--features", "evergate-fuzz/libfuzzer"])
        .env("RUSTC_WORKSPACE_WRAPPER", source("instrument")))?;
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

fn cargo_build(programs: &[&str]) -> Command {
    // Without the test `api`, no target needs `syn` at run time. Cargo would then compile derive
    // macros differently than for the other tests, and so all that uses them.
    let mut build = cargo(&["build", "--quiet", "--test", "api"]);
    build.args(ALL_PACKAGES);
    build.args(programs.iter().flat_map(|name| ["--bin", name]));
    build
}

fn fuzzer(name: &str) -> Command {
    // A fuzzer has no time limit of its own, so it must end with this process.
    let mut fuzzer = command("setpriv");
    fuzzer
        .arg("--pdeathsig=KILL")
        .arg(target("fuzz/bin").join(name))
        .current_dir(source(""))
        .args(["-timeout=20", "-rss_limit_mb=2048"]);
    fuzzer
}

/// Starts a fuzzer with its output in a file.
fn start(fuzzer: &mut Command, log: &Path) -> Result<Child> {
    let file = File::create(log)?;
    Ok(fuzzer.stdout(file.try_clone()?).stderr(file).spawn()?)
}

/// Waits for a fuzzer. Returns whether it succeeded, and its output.
fn finish(mut fuzzer: Child, log: &Path) -> Result<(bool, String)> {
    let status = fuzzer.wait()?;
    let output = String::from_utf8_lossy(&fs::read(log)?).into_owned();
    Ok((status.success(), output))
}

/// Asks a fuzzer to stop once it has had this much CPU time; libFuzzer's own limit goes by the wall
/// clock. Returns the time that it has had, which is less if it ends by itself.
fn stop_after(fuzzer: &mut Child, seconds: u64) -> Result<u64> {
    let pid = Pid::from_raw(fuzzer.id().cast_signed());
    let clock = clock_getcpuclockid(pid)?;
    let mut used = 0;
    while fuzzer.try_wait()?.is_none() {
        used = Duration::from(clock.now()?).as_secs();
        if used >= seconds {
            kill(pid, Signal::SIGUSR1)?;
            break;
        }
        sleep(POLL);
    }
    Ok(used)
}

fn files_in(directory: &Path) -> Result<Vec<PathBuf>> {
    let files = fs::read_dir(directory)?.map(|entry| Ok(entry?.path()));
    let mut files = files.collect::<Result<Vec<_>>>()?;
    files.sort();
    Ok(files)
}

fn fuzz(name: &str, seconds: u64) -> Result<()> {
    let mut fuzzer = fuzzer(name);
    fuzzer.args(["-max_len=16384", "-print_final_stats=1"]);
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
    let corpus = corpus::unpacked(name)?;
    fuzzer.args([&found(name), &corpus]);
    let known = files_in(&found(name))?.len() + files_in(&corpus)?.len();
    let log = work(&format!("{name}.log"));
    let mut fuzzer = start(&mut fuzzer, &log)?;
    let cpu_seconds = stop_after(&mut fuzzer, seconds)?;
    let (has_passed, output) = finish(fuzzer, &log)?;
    if !has_passed {
        let lines: Vec<&str> = output.lines().filter(|l| !l.starts_with('#')).collect();
        println!("{}", lines[lines.len().saturating_sub(40)..].join("\n"));
        bail!("{name}: a finding, see {}", artifacts.display());
    }
    let last_value = |label: &'static str| -> Result<u64> {
        let (_, rest) = output.rsplit_once(label).context(label)?;
        Ok(rest.split_whitespace().next().context(label)?.parse()?)
    };
    let inputs = last_value("stat::number_of_executed_units:")?;
    ensure!(
        inputs > 2 * known as u64,
        "{name}: {inputs} inputs are too few beside the {known} of the corpus: allow more --seconds"
    );
    ensure!(cpu_seconds >= seconds, "{name} was stopped early");
    // libFuzzer takes a new seed from the clock and its process ID.
    let seed = last_value("INFO: Seed:")?;
    let edges = last_value(" cov: ")?;
    println!("{name}: {inputs} inputs without a finding, {edges} edges, seed {seed}");
    Ok(())
}

/// Runs the inputs of each target in a build that counts lines.
fn print_coverage(names: &[&str]) -> Result<()> {
    let counts = || Counts::new(work("coverage"));
    run(counts()?.count(&mut cargo_build(&[REPLAY])))?;
    let program = [target("debug").join(REPLAY).display().to_string()];
    for name in names {
        let counts = counts()?;
        let mut replay = command(&program[0]);
        replay
            .arg(name)
            .args([corpus::unpacked(name)?, found(name)]);
        run(counts.count(replay.current_dir(source(""))))?;
        let rows = coverage::summed(&counts.summary(&program)?, |file| {
            let mut code = targets::code_of(name).iter();
            let code = code.find(|code| Path::new(file).starts_with(code))?;
            Some((*code).to_owned())
        })?;
        coverage::print(name, &rows);
        println!();
    }
    Ok(())
}

/// Writes the first inputs of a target, and returns their directory.
///
/// The program also makes a new root CA, under which no chain in the corpus of `certificates` would
/// be valid. The new root therefore stays only if that corpus is being made from nothing.
fn write_seeds(name: &str, log: &Path) -> Result<PathBuf> {
    let root = source("trust/root.der");
    let old_root = fs::read(&root)?;
    let (has_passed, _) = finish(start(fuzzer(SEEDS).arg("-runs=0"), log)?, log)?;
    if name != "certificates" || !files_in(&corpus::unpacked(name)?)?.is_empty() {
        fs::write(root, old_root)?;
    }
    ensure!(has_passed, "no seeds were written: see {}", log.display());
    // The program does not know CARGO_TARGET_DIR.
    let seeds = top().join("target/fuzz/work/seeds").join(name);
    // It has no seeds for a target whose first inputs were made by hand.
    fs::create_dir_all(&seeds)?;
    Ok(seeds)
}

/// Replaces the corpus by the fewest inputs with the same coverage.
fn minimise(name: &str) -> Result<()> {
    let log = work(&format!("{name}.log"));
    let seeds = write_seeds(name, &log)?;
    let minimal = tempfile::tempdir_in(work(""))?;
    let mut fuzzer = fuzzer(name);
    fuzzer
        .args(["-max_len=2048", "-use_counters=0", "-set_cover_merge=1"])
        .arg(minimal.path())
        .args([corpus::unpacked(name)?, found(name), seeds]);
    let (has_passed, output) = finish(start(&mut fuzzer, &log)?, &log)?;
    ensure!(
        has_passed,
        "{name}: the merge has failed: see {}",
        log.display()
    );
    println!("{name}: {}", output.lines().last().unwrap_or_default());
    corpus::replace(name, minimal.path())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_cpu_time_counts() -> Result<()> {
        let mut idle = command("sleep").arg("1.5").spawn()?;
        assert_eq!(stop_after(&mut idle, 1)?, 0);
        assert!(idle.wait()?.success());
        let spin = "trap 'exit 7' USR1; while :; do :; done";
        let mut busy = command("sh").args(["-c", spin]).spawn()?;
        assert!(stop_after(&mut busy, 1)? >= 1);
        assert_eq!(busy.wait()?.code(), Some(7));
        Ok(())
    }
}
