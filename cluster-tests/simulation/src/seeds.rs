//! Runs seeds, each in its own process.

use crate::{FOUND, play};
use nix::{
    sched::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity},
    time::{clock_getcpuclockid, clock_gettime},
    unistd::Pid,
};
use std::{
    collections::BTreeMap,
    path::PathBuf,
    process::{Child, Command, ExitCode, Stdio},
    thread,
    time::{Duration, Instant},
};

/// The seeds to run, and their options.
pub struct Range<'a> {
    /// The first seed.
    pub from: u64,
    /// The number of seeds.
    pub count: u64,
    /// The number of parallel runs, if it is not one for each CPU.
    pub jobs: Option<usize>,
    /// The log filter of all processes.
    pub log: &'a str,
    /// The expected violation, if any.
    pub expect: Option<&'a str>,
}

/// Number of findings after which the run stops.
const MANY: usize = 5;

/// Number of seeds between progress lines.
const SOME: u64 = 500;

/// A simulation counts as hung if it uses no CPU for this long, or more CPU time than this in
/// total; a few seconds are normal. Elapsed time is meaningless on a busy machine.
const TOO_LONG: Duration = Duration::from_secs(300);

/// The interval between looks at running simulations.
const POLL: Duration = Duration::from_millis(5);

/// The variable that gives a simulation its directory.
const DIRECTORY: &str = "EVERGATE_SIMULATION_DIRECTORY";

/// Runs one seed in this process.
pub fn one(seed: u64, loud: bool, log: &str) -> ExitCode {
    fix_addresses();
    play::play(seed, loud, log, given_directory().as_deref())
}

/// The directory of this process, if another has started it to be a simulation.
pub(crate) fn given_directory() -> Option<PathBuf> {
    std::env::var_os(DIRECTORY).map(PathBuf::from)
}

/// Runs a simulation to its end. Returns the outcome, which is empty on success.
pub(crate) fn supervise(command: Command) -> std::io::Result<String> {
    let mut running = Running::spawn(command, None)?;
    loop {
        if let Some(outcome) = running.outcome() {
            running.child.wait()?;
            return Ok(outcome);
        }
        thread::sleep(POLL);
    }
}

/// Disables address space randomisation, so that addresses cannot change any ordering between runs.
#[allow(unsafe_code)]
pub fn fix_addresses() {
    const FIXED: &str = "EVERGATE_SIMULATION_FIXED";
    if std::env::var_os(FIXED).is_some() {
        return;
    }
    // SAFETY: it sets a flag of this process.
    let set = unsafe { libc::personality(libc::ADDR_NO_RANDOMIZE as libc::c_ulong) };
    if set < 0 {
        return;
    }
    use std::os::unix::process::CommandExt;
    let program = std::env::current_exe().unwrap_or_else(|_| "simulate".into());
    // This returns only on failure, in which case we continue with random addresses.
    let _ = Command::new(program)
        .args(std::env::args_os().skip(1))
        .env(FIXED, "1")
        .exec();
}

/// Returns the CPUs that this process may use.
fn processors() -> Vec<usize> {
    let may_use = sched_getaffinity(Pid::this()).unwrap_or_default();
    (0..CpuSet::count())
        .filter(|n| may_use.is_set(*n).unwrap_or(false))
        .collect()
}

/// A running simulation.
struct Running {
    child: Child,
    /// CPU time used so far, and when it was last seen to increase.
    used: Duration,
    since: Instant,
    /// The CPU that it is pinned to.
    processor: Option<usize>,
    /// Removed from here, because a simulation that is killed cannot do that.
    _directory: tempfile::TempDir,
}

impl Running {
    fn start(seed: u64, range: &Range<'_>, processor: Option<usize>) -> std::io::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command
            .args(["--quiet", "--seed", &seed.to_string(), "--log", range.log])
            .stdout(Stdio::piped());
        Self::spawn(command, processor)
    }

    fn spawn(mut command: Command, processor: Option<usize>) -> std::io::Result<Self> {
        let directory = play::new_directory()?;
        command.env(DIRECTORY, directory.path());
        if let Some(processor) = processor {
            stay_on(&mut command, processor);
        }
        let child = command.spawn()?;
        Ok(Self {
            child,
            used: Duration::ZERO,
            since: Instant::now(),
            processor,
            _directory: directory,
        })
    }

    /// Returns the outcome, which is empty on success, or `None` while it is running. Kills a hung
    /// simulation.
    fn outcome(&mut self) -> Option<String> {
        match self.child.try_wait() {
            Ok(None) if self.goes_on() => None,
            Ok(None) => {
                let _ = self.child.kill();
                Some(format!("stands still after {:?} of a processor", self.used))
            }
            Ok(Some(status)) if status.success() => Some(String::new()),
            Ok(Some(status)) if status.code() == Some(FOUND) => Some("found".to_owned()),
            Ok(Some(status)) => Some(status.to_string()),
            Err(e) => Some(e.to_string()),
        }
    }

    /// Whether it is making progress, judged by its CPU time.
    fn goes_on(&mut self) -> bool {
        let id = i32::try_from(self.child.id()).unwrap_or_default();
        let clock = clock_getcpuclockid(Pid::from_raw(id));
        // It may have just exited, which the next poll will detect.
        if let Ok(used) = clock.and_then(clock_gettime).map(Duration::from)
            && used > self.used
        {
            self.used = used;
            self.since = Instant::now();
        }
        self.used < TOO_LONG && self.since.elapsed() < TOO_LONG
    }
}

/// Pins a simulation to one CPU. Only one of its threads runs at a time, and switching is much
/// cheaper on the same CPU.
#[allow(unsafe_code)]
fn stay_on(command: &mut Command, processor: usize) {
    use std::os::unix::process::CommandExt;
    let mut set = CpuSet::new();
    if set.set(processor).is_err() {
        return;
    }
    // SAFETY: it makes one system call, and allocates nothing.
    unsafe {
        command.pre_exec(move || {
            // A failure only makes the simulation slower.
            let _ = sched_setaffinity(Pid::from_raw(0), &set);
            Ok(())
        });
    }
}

/// Pins this thread and its future children to the current CPU, for the same reason as `stay_on`.
pub fn stay_on_this_processor() {
    let mut set = CpuSet::new();
    if sched_getcpu().and_then(|own| set.set(own)).is_ok() {
        let _ = sched_setaffinity(Pid::from_raw(0), &set);
    }
}

/// Runs a range of seeds and reports the findings.
pub fn many(range: &Range<'_>) -> ExitCode {
    let processors = processors();
    let jobs = range.jobs.unwrap_or(processors.len()).max(1);
    let began = Instant::now();
    let mut running: BTreeMap<u64, Running> = BTreeMap::new();
    let mut next = range.from;
    let mut done = 0;
    let mut findings = Vec::new();
    let mut faults = BTreeMap::new();
    let end = range.from + range.count;
    // When a specific violation is expected, other findings do not stop the run.
    let many = if range.expect.is_some() {
        usize::MAX
    } else {
        MANY
    };
    while (next < end && findings.len() < many) || !running.is_empty() {
        while running.len() < jobs && next < end && findings.len() < many {
            let used = |p: &usize| running.values().filter(|r| r.processor == Some(*p)).count();
            let processor = processors.iter().copied().min_by_key(used);
            match Running::start(next, range, processor) {
                Ok(started) => drop(running.insert(next, started)),
                Err(e) => {
                    println!("cannot start: {e}");
                    return ExitCode::FAILURE;
                }
            }
            next += 1;
        }
        thread::sleep(POLL);
        let seeds: Vec<u64> = running.keys().copied().collect();
        for seed in seeds {
            let Some(over) = running.get_mut(&seed).and_then(Running::outcome) else {
                continue;
            };
            let Some(Running { child, .. }) = running.remove(&seed) else {
                continue;
            };
            done += 1;
            let said = child.wait_with_output().map(|o| o.stdout);
            let said = said.unwrap_or_default();
            let said = String::from_utf8_lossy(&said).into_owned();
            count(&said, &mut faults);
            if done % SOME == 0 && range.count > SOME {
                println!("{done} seeds, {} findings", findings.len());
            }
            if !over.is_empty() {
                findings.push(seed);
                if let Some(expected) = range.expect {
                    let last = said.lines().last().unwrap_or(&over);
                    println!("{last}");
                    if last.contains(&format!("violated: {expected}")) {
                        kill(&mut running);
                        return ExitCode::SUCCESS;
                    }
                    continue;
                }
                println!("{said}seed {seed}: {over}");
            }
        }
    }
    println!(
        "{done} seeds in {:.0} s, findings: {findings:?}",
        began.elapsed().as_secs_f64()
    );
    let faults: Vec<_> = faults
        .iter()
        .map(|(what, n)| format!("{what} {n}"))
        .collect();
    println!("what happened in them: {}", faults.join(", "));
    // An expected violation would have returned earlier, so it was not found.
    match findings.is_empty() && range.expect.is_none() {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}

/// Adds the event counts from a simulation's output to the totals.
fn count(said: &str, faults: &mut BTreeMap<String, u64>) {
    let Some((_, happened)) = said.rsplit_once(play::FAULTS_WERE) else {
        return;
    };
    for fault in happened.trim().split(", ") {
        if let Some((what, times)) = fault.rsplit_once(' ') {
            *faults.entry(what.to_owned()).or_default() += times.parse::<u64>().unwrap_or(0);
        }
    }
}

fn kill(running: &mut BTreeMap<u64, Running>) {
    for Running { child, .. } in running.values_mut() {
        let _ = child.kill();
        let _ = child.wait();
    }
}
