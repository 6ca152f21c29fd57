//! The final summary: task counts, durations, flaky drills and failures.

use super::task::{Outcome, Part, Played};
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Lines are truncated to this length. The full text is in the logs and the earlier output.
const WIDTH: usize = 300;

/// Wall-clock time of each stage of a run, in order.
pub(crate) struct Stages(Vec<(&'static str, Duration)>);

impl Stages {
    /// Starts with the build, whose time `cluster-tests/run` passes in the environment.
    pub(crate) fn after_build() -> Self {
        let seconds = std::env::var("EVERGATE_BUILT_IN").ok();
        let seconds = seconds.and_then(|s| s.parse().ok()).unwrap_or(0);
        Self(vec![("build", Duration::from_secs(seconds))])
    }

    /// Runs a stage and records how long it took.
    pub(crate) fn time<T>(&mut self, name: &'static str, stage: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        let result = stage();
        self.0.push((name, started.elapsed()));
        result
    }

    fn print(&self) {
        let total: Duration = self.0.iter().map(|(_, took)| took).sum();
        let stages = self.0.iter().filter(|(_, took)| took.as_secs() > 0);
        let stages: Vec<_> = stages
            .map(|(name, took)| format!(", {name} {} s", took.as_secs()))
            .collect();
        println!("{} s in all{}", total.as_secs(), stages.concat());
    }
}

/// Prints the summary and returns the exit code.
pub(crate) fn say(played: &[Played], stages: &Stages) -> ExitCode {
    let mut parts: BTreeMap<Part, (usize, Duration, Duration)> = BTreeMap::new();
    for this in played {
        let (count, took, cpu) = parts.entry(this.task.part).or_default();
        *count += 1;
        *took += this.took;
        *cpu += this.cpu;
    }
    println!("\ntests   summed      CPU");
    for (part, (count, took, cpu)) in parts {
        let (took, cpu) = (took.as_secs_f32(), cpu.as_secs_f32());
        println!("{count:5} {took:6.0} s {cpu:6.0} s  {part:?}");
    }
    stages.print();
    let mut failed = 0;
    for this in played {
        let name = &this.task.name;
        match (&this.outcome, &this.before) {
            (Outcome::Passed, None) => {}
            (Outcome::Passed, Some(before)) => println!("flaky: {name}: {}", short(before)),
            (Outcome::Broken(why), _) => {
                failed += 1;
                println!("FAILED for good: {name}: {}", short(why));
            }
            (Outcome::Failed(why), _) => {
                failed += 1;
                println!("FAILED: {name}: {}", short(why));
            }
        }
    }
    println!("{} passed, {failed} failed", played.len() - failed);
    ExitCode::from(u8::from(failed > 0))
}

fn short(text: &str) -> String {
    text.chars().take(WIDTH).collect()
}
