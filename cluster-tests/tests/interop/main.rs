//! Interoperability with strongSwan 5.9 and 6.1: a table of scenarios, each run as one test per
//! initiator.
//!
//! `cargo xtask interop` generates `docs/reference/interop.md` from the results. Every run fails
//! unless the page shows all cases as passing.

mod algorithms;
mod authentication;
mod lifetime;
mod network;
mod page;
mod play;
mod scenario;
mod series;

use evergate_cluster_tests::Result;
use evergate_sync::Mutex;
use libtest_mimic::{Arguments, Failed, Trial};
use page::{Line, Results};
use scenario::{Case, Scenario};
use series::Series;
use std::{process::ExitCode, sync::Arc};

/// The tests for one table of the page.
struct Topic {
    name: &'static str,
    scenarios: Vec<Scenario>,
    series: Vec<Series>,
}

/// Everything, by topic.
fn table() -> Vec<Topic> {
    let of = |name, scenarios| Topic {
        name,
        scenarios,
        series: Vec::new(),
    };
    vec![
        of("Authentication", authentication::scenarios()),
        Topic {
            series: algorithms::series(),
            ..of("Algorithms", algorithms::scenarios())
        },
        of("Networks", network::scenarios()),
        of("Lifetime", lifetime::scenarios()),
    ]
}

impl Topic {
    fn lines(&self) -> (&'static str, Vec<Line>) {
        let own = self.scenarios.iter().map(Scenario::line);
        let others = self.series.iter().flat_map(Series::lines);
        (self.name, own.chain(others).collect())
    }

    /// Returns the tests and the number of cells they fill. Tests outside the default run are
    /// marked as ignored.
    fn trials(&self, results: &Arc<Mutex<Results>>) -> (Vec<Trial>, usize) {
        let (mut trials, mut cells) = (Vec::new(), 0);
        for (row, scenario) in self.scenarios.iter().enumerate() {
            let alone = scenario.cases().count() < Case::ALL.len();
            for case in scenario.cases() {
                let (scenario, results) = (scenario.clone(), Arc::clone(results));
                cells += 1;
                let name = format!("interop::{}::{}", scenario.name, case.name());
                let trial = Trial::test(name, move || {
                    let played = play::play(&scenario, case);
                    note(&results, case, vec![(scenario.name, played)])
                });
                trials.push(trial.with_ignored_flag(!alone && !case.is_usual(row)));
            }
        }
        for (row, series) in self.series.iter().enumerate() {
            let alone = series.cases().count() < Case::ALL.len();
            for case in series.cases() {
                let (series, results) = (series.clone(), Arc::clone(results));
                cells += series.rows.len();
                let name = format!("interop::{}::{}", series.name, case.name());
                let trial = Trial::test(name, move || note(&results, case, series.play(case)));
                trials.push(trial.with_ignored_flag(!alone && !case.is_usual(row)));
            }
        }
        (trials, cells)
    }
}

/// Records the results for rows of a column, and fails if any row failed.
fn note(
    results: &Mutex<Results>,
    case: Case,
    played: Vec<(&'static str, Result<()>)>,
) -> std::result::Result<(), Failed> {
    let mut results = results.lock();
    let mut failed = Vec::new();
    for (name, played) in played {
        results.insert((name, case), played.is_ok());
        if let Err(error) = played {
            failed.push(format!("{name}: {error:?}"));
        }
    }
    if failed.is_empty() {
        return Ok(());
    }
    Err(Failed::from(failed.join("\n")))
}

fn main() -> ExitCode {
    let arguments = Arguments::from_args();
    let table = table();
    let results = Arc::new(Mutex::new(Results::default()));
    let (mut trials, mut all) = (Vec::new(), 0);
    for topic in &table {
        let (more, cells) = topic.trials(&results);
        trials.extend(more);
        all += cells;
    }
    trials.push(Trial::test("interop::the_page", {
        let lines: Vec<_> = table.iter().map(Topic::lines).collect();
        move || page::is_right(&lines).map_err(Failed::from)
    }));
    let conclusion = libtest_mimic::run(&arguments, trials);
    if std::env::var_os("EVERGATE_WRITE_INTEROP").is_some() {
        let results = results.lock();
        let lines: Vec<_> = table.iter().map(Topic::lines).collect();
        if let Err(error) = page::write(&lines, &results, all) {
            eprintln!("{error:?}");
            return ExitCode::FAILURE;
        }
    }
    conclusion.exit_code()
}
