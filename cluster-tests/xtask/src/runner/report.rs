//! The final summary: task counts, durations, repeated drills and failures.

use super::play::repeated;
use super::task::{Outcome, Part, Played};
use std::collections::BTreeMap;
use std::fs;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Lines are truncated to this length. The full text is in the logs and the earlier output.
const WIDTH: usize = 300;

/// Wall-clock time of each stage of a run, in order.
#[derive(Default)]
pub(crate) struct Stages(Vec<(String, Duration)>);

impl Stages {
    /// Starts with the build, whose time `cluster-tests/run` passes in the environment.
    pub(crate) fn after_build() -> Self {
        let seconds = std::env::var("EVERGATE_BUILT_IN").ok();
        let seconds = seconds.and_then(|s| s.parse().ok()).unwrap_or(0);
        Self(vec![("build".to_owned(), Duration::from_secs(seconds))])
    }

    /// Runs a stage and records how long it took.
    pub(crate) fn time<T>(&mut self, name: &str, stage: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        let result = stage();
        self.0.push((name.to_owned(), started.elapsed()));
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
        let took = took.as_secs_f32();
        let cpu = cpu.as_secs_f32();
        println!("{count:5} {took:6.0} s {cpu:6.0} s  {part}");
    }
    stages.print();
    say_repetitions(played);
    let mut failed = 0;
    for this in played {
        let name = &this.task.name;
        match &this.outcome {
            Outcome::Passed => continue,
            Outcome::Broken(why) => println!("FAILED for good: {name}: {}", short(why)),
            Outcome::Failed(why) => println!("FAILED: {name}: {}", short(why)),
        }
        failed += 1;
    }
    println!("{} passed, {failed} failed", played.len() - failed);
    ExitCode::from(u8::from(failed > 0))
}

fn say_repetitions(played: &[Played]) {
    let mut count = 0;
    for this in played {
        if let Some((why, log)) = &this.first_failure {
            count += 1;
            println!("repeated: {}: {}", this.task.name, short(why));
            println!("          {}", log.display());
        }
    }
    println!("repeated drills: {count}");
    let kept = fs::read_dir(repeated()).map_or(0, Iterator::count);
    if kept > 0 {
        let directory = repeated();
        println!(
            "logs in {} that wait for a cause: {kept}",
            directory.display()
        );
    }
}

fn short(text: &str) -> String {
    text.chars().take(WIDTH).collect()
}
