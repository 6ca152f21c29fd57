//! The benchmarks of two binaries in turns, and the ratios of their results.

use super::order;
use crate::{
    binaries::Peers,
    measure::{append_line, read_lines},
    project::{absolute, command, names, need_root, run, xtask},
};
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    io,
    panic::resume_unwind,
    path::{Path, PathBuf},
    thread,
};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The earlier evergate binary
    #[arg(value_parser = absolute)]
    old: PathBuf,
    /// The later evergate binary
    #[arg(value_parser = absolute)]
    new: PathBuf,
    /// Number of rounds
    #[arg(long, default_value_t = 10)]
    rounds: u32,
    /// The benchmarks to run
    #[arg(long, value_delimiter = ',', default_value = "esp,handshake,kills")]
    parts: Vec<Part>,
    /// Duration of a run of ESP
    #[arg(long, default_value_t = 1)]
    seconds: u32,
    /// Number of handshakes in a run
    #[arg(long, default_value_t = 2000)]
    count: u32,
    /// Number of kills in a run
    #[arg(long, default_value_t = 4)]
    kills: u32,
    /// Run both builds at once, so that other load affects them alike; only the ratios are then
    /// meaningful
    #[arg(long)]
    together: bool,
    /// Append each figure to this file as a line of JSON, and report on the whole file
    #[arg(long, value_name = "FILE")]
    results: Option<PathBuf>,
    #[command(flatten)]
    peers: Peers,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Part {
    /// The rows imix and tcp of `bench table`
    Esp,
    /// `bench handshake` with X25519
    Handshake,
    /// `measure kills`
    Kills,
}

/// One figure of both builds in one round.
#[derive(Debug, Serialize, Deserialize)]
struct Sample {
    figure: String,
    old: f64,
    new: f64,
}

/// The figures of one run, by name.
type Figures = BTreeMap<String, f64>;

impl Args {
    pub(super) fn run(self) -> Result<()> {
        need_root()?;
        let bench = self.peers.beside(&self.new)?;
        let temporary = tempfile::NamedTempFile::new()?;
        let results = self.results.as_deref().unwrap_or(temporary.path());
        for round in 1..=self.rounds {
            for &part in &self.parts {
                eprintln!(
                    "round {round} of {}: {}",
                    self.rounds,
                    names(&[part]).concat()
                );
                let [old, new] = self.measure_both(part, round, &bench)?;
                for (figure, old) in old {
                    let new = *new.get(&figure).with_context(|| format!("no {figure}"))?;
                    append_line(results, &Sample { figure, old, new })?;
                }
            }
        }
        report(read_lines(results)?);
        Ok(())
    }

    /// Returns the figures of the old and of the new build.
    fn measure_both(&self, part: Part, round: u32, bench: &Path) -> Result<[Figures; 2]> {
        let order = order(round);
        let [first, second] = order.map(|n| [&self.old, &self.new][n]);
        let measure = |binary: &Path| self.measure(part, binary, bench);
        let (first, second) = match self.together {
            false => (measure(first)?, measure(second)?),
            true => thread::scope(|scope| {
                let first = scope.spawn(|| measure(first));
                let second = measure(second);
                let first = first.join().unwrap_or_else(|panic| resume_unwind(panic));
                anyhow::Ok((first?, second?))
            })?,
        };
        Ok(if order[0] == 0 {
            [first, second]
        } else {
            [second, first]
        })
    }

    fn measure(&self, part: Part, binary: &Path, bench: &Path) -> Result<Figures> {
        let results = tempfile::NamedTempFile::new()?;
        run(command(xtask())
            .args(self.task(part).split_whitespace())
            .arg("--results")
            .arg(results.path())
            .envs([("EVERGATE_BIN", binary), ("BENCH_BIN", bench)])
            .stdout(io::stderr()))?;
        figures(part, &read_lines(results.path())?)
    }

    /// The arguments of `cargo xtask` for one run.
    fn task(&self, part: Part) -> String {
        match part {
            Part::Esp => format!(
                "bench table --rows imix,tcp --alone --rounds 1 --seconds {}",
                self.seconds
            ),
            Part::Handshake => format!(
                "bench handshake evergate --runs 1 --count {} --no-sizes \
                 --cases psk-x25519,ecdsa-x25519",
                self.count
            ),
            Part::Kills => format!("measure kills {} --drains 0", self.kills),
        }
    }
}

/// Picks the figures to compare from the results of a run.
fn figures(part: Part, lines: &[Value]) -> Result<Figures> {
    let (mut figures, mut gaps) = (Figures::new(), Vec::new());
    for line in lines {
        let number = |path: &str| {
            let value = line.pointer(path).and_then(Value::as_f64);
            value.with_context(|| format!("no {path} in {line}"))
        };
        match part {
            Part::Esp if line["measurement"] == "imix" => {
                figures.insert("IMIX, CPU µs/packet".to_owned(), number("/us")?);
            }
            Part::Esp => {
                let name = if line["measurement"] == "tcp" {
                    "ESP in UDP"
                } else {
                    "plain ESP"
                };
                figures.insert(format!("{name}, Mbit/s"), number("/mbit")?);
                figures.insert(format!("{name}, CPU s/GB"), number("/gateways_s_per_gb")?);
            }
            Part::Handshake if line["case"] != "warm-up" => {
                let case = line["case"].as_str().unwrap_or_default();
                let per_cpu = number("/responder/handshakes_per_cpu_second")?;
                figures.insert(
                    format!("{case}, handshakes/s"),
                    number("/handshakes_per_second")?,
                );
                figures.insert(format!("{case}, handshakes/CPU s"), per_cpu);
            }
            Part::Kills if line["what"] == "kill" => {
                gaps.push(number("/window/close_gaps/worst_ms")?)
            }
            Part::Handshake | Part::Kills => {}
        }
    }
    if !gaps.is_empty() {
        figures.insert(
            "kills, mean of the longest gaps, ms".to_owned(),
            mean(&gaps),
        );
    }
    Ok(figures)
}

fn report(samples: Vec<Sample>) {
    let mut by_figure = BTreeMap::<String, (Vec<f64>, Vec<f64>)>::new();
    for Sample { figure, old, new } in samples {
        by_figure.entry(figure).or_default().extend([(old, new)]);
    }
    println!(
        "{:<38} rounds       old       new   new/old      +-",
        "figure"
    );
    for (figure, (old, new)) in by_figure {
        let (ratio, error) = ratio(&old, &new);
        let error = error.map_or("-".to_owned(), |error| format!("{error:.3}"));
        println!(
            "{figure:<38} {:>6} {:>9.2} {:>9.2} {ratio:>9.3} {error:>7}",
            old.len(),
            median(&old),
            median(&new)
        );
    }
}

/// The geometric mean of the ratios of new to old, and two standard errors of it. One round gives
/// no error.
pub(crate) fn ratio(old: &[f64], new: &[f64]) -> (f64, Option<f64>) {
    let logs: Vec<f64> = old
        .iter()
        .zip(new)
        .map(|(old, new)| (new / old).ln())
        .collect();
    let centre = mean(&logs);
    let squares: Vec<f64> = logs.iter().map(|log| (log - centre).powi(2)).collect();
    let error = (logs.len() > 1).then(|| (mean(&squares) / (logs.len() - 1) as f64).sqrt());
    (centre.exp(), error.map(|error| 2.0 * error * centre.exp()))
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

/// The median of at least one value.
pub(crate) fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    f64::midpoint(sorted[(sorted.len() - 1) / 2], sorted[sorted.len() / 2])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Task, compare};
    use clap::{Parser, ValueEnum};

    #[test]
    fn ratios_are_averaged_geometrically() {
        let (centre, error) = ratio(&[1.0, 4.0], &[2.0, 2.0]);
        assert!((centre - 1.0).abs() < 1e-9);
        assert!((error.unwrap() - 2.0 * 2_f64.ln()).abs() < 1e-9);
        assert_eq!(ratio(&[2.0], &[2.0]), (1.0, None));
        assert_eq!(median(&[9.0, 1.0, 2.0, 4.0]), 3.0);
    }

    #[test]
    fn each_part_is_a_task_that_exists() {
        let task = Task::parse_from(["xtask", "compare", "builds", "old", "new"]);
        let Task::Compare(compare::Task::Builds(args)) = task else {
            panic!("{task:?}");
        };
        for &part in Part::value_variants() {
            let line = format!("xtask {} --results file", args.task(part));
            Task::try_parse_from(line.split_whitespace()).unwrap();
        }
    }
}
