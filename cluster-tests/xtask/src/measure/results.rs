//! The rounds of a measurement, its figures, and the table that shows them.
//!
//! A measurement has cases, such as two builds, and each case has figures. The values of a figure
//! are kept in their order, so the first values of two cases are from the same round.

use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::{
    fs::{self, File},
    io::{Write, stdout},
    path::Path,
    thread,
};

const HEADINGS: [&str; 9] = [
    "",
    "median",
    "lowest to highest",
    "compared with",
    "its median",
    "ratio",
    "mean ratio",
    "target",
    "met",
];

/// What has been measured so far.
#[derive(Debug, Default)]
pub(super) struct Results {
    series: Vec<(Key, Vec<f64>)>,
    /// Each case that has failed, with the reason.
    failures: Vec<(String, String)>,
    file: Option<File>,
}

/// One figure of one case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Key {
    pub(super) case: String,
    pub(super) figure: String,
}

/// One case in one round.
pub(super) struct Turn<'a> {
    /// The number of the round, from 0.
    pub(super) round: u32,
    /// The index of the case.
    pub(super) case: usize,
    name: &'a str,
    results: &'a mut Results,
}

/// A line of the table.
#[derive(Debug)]
pub(super) struct Line {
    pub(super) title: String,
    pub(super) own: Key,
    /// The figure by which `own` is divided.
    pub(super) other: Option<Key>,
    pub(super) target: Option<Target>,
}

/// A bound for the ratio of a line, or for its own values.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target {
    AtMost(f64),
    AtLeast(f64),
    EachAtMost(f64),
}

impl Key {
    pub(super) fn new(case: &str, figure: &str) -> Self {
        Self {
            case: case.to_owned(),
            figure: figure.to_owned(),
        }
    }
}

impl Turn<'_> {
    /// Adds a value of a figure of this case.
    pub(super) fn add(&mut self, figure: &str, value: f64) -> Result<()> {
        self.results.add(Key::new(self.name, figure), value)
    }
}

impl Results {
    /// Begins a measurement, whose values are also appended to `file`.
    pub(super) fn new(file: Option<&Path>) -> Result<Self> {
        let open = |path: &Path| {
            let file = File::options().create(true).append(true).open(path);
            file.with_context(|| path.display().to_string())
        };
        Ok(Self {
            file: file.map(open).transpose()?,
            ..Self::default()
        })
    }

    /// Measures each case once in each round. Every second round is in reverse order, so that a
    /// drift of the machine cancels out. A case that fails is left out from then on, and
    /// [`Self::print`] reports it.
    pub(super) fn rounds(
        &mut self,
        count: u32,
        cases: &[impl AsRef<str>],
        mut measure: impl FnMut(&mut Turn<'_>) -> Result<()>,
    ) {
        let mut order: Vec<_> = cases.iter().map(AsRef::as_ref).enumerate().collect();
        for round in 0..count {
            for &(case, name) in &order {
                if self.has_failed(name) {
                    continue;
                }
                eprintln!("round {} of {count}: {name}", round + 1);
                let outcome = measure(&mut Turn {
                    round,
                    case,
                    name,
                    results: self,
                });
                if let Err(error) = outcome {
                    eprintln!("  failed: {error:#}");
                    self.failures.push((name.to_owned(), format!("{error:#}")));
                }
            }
            order.reverse();
        }
    }

    /// Measures all cases at the same time, once. This is for cases that mostly wait. `measure`
    /// gets the index of a case, and returns its figures.
    pub(super) fn at_once(
        &mut self,
        cases: &[impl AsRef<str>],
        measure: impl Fn(usize) -> Result<Vec<(&'static str, f64)>> + Sync,
    ) {
        let measure = &measure;
        thread::scope(|scope| {
            let start = |case| Some(scope.spawn(move || measure(case)));
            let mut threads: Vec<_> = (0..cases.len()).map(start).collect();
            self.rounds(1, cases, |turn| {
                let outcome = threads[turn.case].take().and_then(|t| t.join().ok());
                let figures = outcome.context("it has panicked")??;
                let mut figures = figures.into_iter();
                figures.try_for_each(|(figure, value)| turn.add(figure, value))
            });
        });
    }

    /// Adds a value of a figure.
    pub(super) fn add(&mut self, key: Key, value: f64) -> Result<()> {
        eprintln!("  {}: {}", key.figure, number(value));
        if let Some(file) = &mut self.file {
            let line = json!({ "case": key.case, "figure": key.figure, "value": value });
            writeln!(file, "{line}").context("the file of results")?;
        }
        match self.series.iter_mut().find(|(known, _)| *known == key) {
            Some((_, values)) => values.push(value),
            None => self.series.push((key, vec![value])),
        }
        Ok(())
    }

    /// The values of a figure, in their order.
    pub(super) fn values(&self, key: &Key) -> &[f64] {
        let found = self.series.iter().find(|(known, _)| known == key);
        found.map_or(&[], |(_, values)| values)
    }

    /// A line for each figure of a case, compared with the same figure of the case `other`.
    pub(super) fn lines(&self, case: &str, other: Option<&str>) -> Vec<Line> {
        let line = |key: &Key| Line {
            title: format!("{case}: {}", key.figure),
            own: key.clone(),
            other: other.map(|other| Key::new(other, &key.figure)),
            target: None,
        };
        let keys = self.series.iter().map(|(key, _)| key);
        keys.filter(|key| key.case == case).map(line).collect()
    }

    /// Prints every figure of these cases by itself.
    pub(super) fn print_each(&self, cases: &[impl AsRef<str>]) -> Result<()> {
        let lines = cases.iter().map(|case| self.lines(case.as_ref(), None));
        self.print(&Vec::from_iter(lines.flatten()))
    }

    /// Prints the machine and the table. Fails if a case has failed, but not for a missed target.
    pub(super) fn print(&self, lines: &[Line]) -> Result<()> {
        let mut out = stdout().lock();
        writeln!(out, "{}\n\n{}", machine()?, self.table(lines))?;
        for (case, reason) in &self.failures {
            writeln!(out, "{case} has failed: {reason}\n")?;
        }
        ensure!(self.failures.is_empty(), "not all cases were measured");
        Ok(())
    }

    fn has_failed(&self, case: &str) -> bool {
        self.failures.iter().any(|(failed, _)| failed == case)
    }

    /// The table in Markdown, with aligned columns and without empty ones.
    fn table(&self, lines: &[Line]) -> String {
        if lines.is_empty() {
            return String::new();
        }
        let body: Vec<_> = lines.iter().map(|line| self.cells(line)).collect();
        let has_text = |column: &usize| body.iter().any(|row| !row[*column].is_empty());
        let columns: Vec<usize> = (0..HEADINGS.len()).filter(has_text).collect();
        let mut rows = vec![HEADINGS.map(str::to_owned), HEADINGS.map(|_| "---".into())];
        rows.extend(body);
        let mut text = String::new();
        for row in &rows {
            for &column in &columns {
                let widths = rows.iter().map(|row| row[column].chars().count());
                let width = widths.max().unwrap_or(0);
                text += &format!("| {:width$} ", row[column]);
            }
            text += "|\n";
        }
        text
    }

    /// The cells under [`HEADINGS`]. The ratio is the median of the ratios within each round.
    fn cells(&self, line: &Line) -> [String; 9] {
        let own = self.values(&line.own);
        let others = line.other.as_ref().map_or(&[][..], |key| self.values(key));
        let pairs = own.iter().zip(others).filter(|(_, other)| **other != 0.0);
        let ratios: Vec<f64> = pairs.map(|(own, other)| own / other).collect();
        let ratio = median(&ratios);
        let compared = match &line.other {
            Some(key) if key.case == line.own.case => key.figure.clone(),
            Some(key) if !others.is_empty() => key.case.clone(),
            _ => String::new(),
        };
        let (target, is_met) = match line.target {
            Some(Target::AtMost(most)) => (format!("<= {most}"), ratio.map(|r| r <= most)),
            Some(Target::AtLeast(least)) => (format!(">= {least}"), ratio.map(|r| r >= least)),
            Some(Target::EachAtMost(most)) => {
                let highest = own.iter().copied().reduce(f64::max);
                (format!("each <= {most}"), highest.map(|it| it <= most))
            }
            None => (String::new(), None),
        };
        let mut keys = line.other.iter().chain([&line.own]);
        let met = match is_met {
            _ if keys.any(|key| self.has_failed(&key.case)) => "FAILED",
            Some(true) => "yes",
            Some(false) => "NO",
            None => "",
        };
        [
            line.title.clone(),
            median(own).map(number).unwrap_or_default(),
            range(own).unwrap_or_default(),
            compared,
            median(others).map(number).unwrap_or_default(),
            ratio.map(number).unwrap_or_default(),
            mean_ratio(&ratios).unwrap_or_default(),
            target,
            met.to_owned(),
        ]
    }
}

fn machine() -> Result<String> {
    let processor = fs::read_to_string("/proc/cpuinfo")?;
    let model = processor.lines().find(|l| l.starts_with("model name"));
    let model = model.and_then(|line| line.split_once(": "));
    let model = model.map_or(std::env::consts::ARCH, |(_, model)| model);
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let cpus = thread::available_parallelism()?;
    Ok(format!("{cpus} CPUs ({model}), Linux {}", kernel.trim()))
}

/// A whole number, or at least three significant digits.
fn number(value: f64) -> String {
    let is_enough = |decimals: &u8| {
        value.fract() == 0.0 || value.abs() * 10_f64.powi(i32::from(*decimals)) >= 100.0
    };
    let decimals = usize::from((0..9).find(is_enough).unwrap_or(9));
    format!("{value:.decimals$}")
}

fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let upper = *sorted.get(sorted.len() / 2)?;
    Some(f64::midpoint(sorted[(sorted.len() - 1) / 2], upper))
}

/// The lowest and the highest value, if they differ.
fn range(values: &[f64]) -> Option<String> {
    let lowest = values.iter().copied().reduce(f64::min)?;
    let highest = values.iter().copied().reduce(f64::max)?;
    (lowest < highest).then(|| format!("{} to {}", number(lowest), number(highest)))
}

/// The geometric mean of two or more ratios, and two standard errors of it.
fn mean_ratio(ratios: &[f64]) -> Option<String> {
    if ratios.len() < 2 || ratios.iter().any(|ratio| *ratio <= 0.0) {
        return None;
    }
    let count = ratios.len() as f64;
    let logs = ratios.iter().map(|ratio| ratio.ln());
    let centre = logs.clone().sum::<f64>() / count;
    let squares: f64 = logs.map(|log| (log - centre).powi(2)).sum();
    let mean = centre.exp();
    let error = 2.0 * mean * (squares / (count - 1.0) / count).sqrt();
    Some(format!("{mean:.3} ± {error:.3}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_alternate_and_leave_out_a_case_that_has_failed() {
        let mut results = Results::default();
        let mut order = Vec::new();
        results.rounds(3, &["a", "b", "c"], |turn| {
            order.push(turn.case);
            ensure!(turn.round != 1 || turn.case != 1, "broken");
            turn.add("x", 1.0)
        });
        assert_eq!(order, [0, 1, 2, 2, 1, 0, 0, 2]);
        assert!(
            results
                .table(&results.lines("a", Some("b")))
                .contains("FAILED")
        );
        assert!(results.print(&[]).is_err());
    }

    #[test]
    fn cases_that_run_at_once_keep_their_figures_and_failures() {
        let mut results = Results::default();
        results.at_once(&["a", "b", "c"], |case| {
            ensure!(case != 1, "broken");
            Ok(vec![("x", case as f64)])
        });
        assert_eq!(results.values(&Key::new("c", "x")), [2.0]);
        assert!(results.has_failed("b"));
    }

    #[test]
    fn ratios_are_taken_within_rounds() {
        let mut results = Results::default();
        let values = [[1.0, 2.0], [4.0, 2.0]];
        results.rounds(2, &["old", "new"], |turn| {
            turn.add("x", values[turn.round as usize][turn.case])
        });
        let mut line = results.lines("new", Some("old")).remove(0);
        line.target = Some(Target::AtMost(1.2));
        let cells = results.cells(&line).join("|");
        assert_eq!(cells, "new: x|2||old|2.50|1.25|1.000 ± 1.386|<= 1.2|NO");
    }

    #[test]
    fn the_file_has_a_line_for_each_value() -> Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        Results::new(Some(file.path()))?.add(Key::new("a", "x"), 1.5)?;
        let line: serde_json::Value = serde_json::from_slice(&fs::read(file.path())?)?;
        assert_eq!(line, json!({ "case": "a", "figure": "x", "value": 1.5 }));
        Ok(())
    }
}
