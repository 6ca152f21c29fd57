//! Interoperability with strongSwan 5.9 and 6.1: a table of scenarios, each run as one test per
//! initiator.
//!
//! `docs/reference/interop.md` is generated from that table.

mod algorithms;
mod authentication;
mod lifetime;
mod network;
mod page;
mod play;
mod scenario;
mod series;

use evergate_cluster_tests::class::Class;
use evergate_cluster_tests::suite::{self, Drill};
use page::Line;
use scenario::{Case, Scenario};
use series::Series;
use std::process::ExitCode;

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

    /// Returns a drill for each case of each scenario and series.
    fn drills(&self) -> Vec<Drill> {
        let mut drills = Vec::new();
        for (row, scenario) in self.scenarios.iter().enumerate() {
            let cases = Vec::from_iter(scenario.cases());
            for &case in &cases {
                let scenario = scenario.clone();
                drills.push(Drill {
                    name: format!("interop::{}::{}", scenario.name, case.name()),
                    class: class(case == in_ci(&cases, row)),
                    run: Box::new(move || play::play(&scenario, case)),
                });
            }
        }
        for (row, series) in self.series.iter().enumerate() {
            let cases = Vec::from_iter(series.cases());
            for &case in &cases {
                let series = series.clone();
                drills.push(Drill {
                    name: format!("interop::{}::{}", series.name, case.name()),
                    class: class(case == in_ci(&cases, row)).long(),
                    run: Box::new(move || series.play(case)),
                });
            }
        }
        drills
    }
}

/// The one case of a row that CI runs. The rows of a table take the columns in turn.
fn in_ci(cases: &[Case], row: usize) -> Case {
    cases[row % cases.len()]
}

fn class(is_in_ci: bool) -> Class {
    let class = Class::default().key_log();
    if is_in_ci { class } else { class.everything() }
}

fn main() -> ExitCode {
    let table = table();
    let mut drills = Vec::from_iter(table.iter().flat_map(Topic::drills));
    let lines = Vec::from_iter(table.iter().map(Topic::lines));
    drills.push(Drill {
        name: "interop::the_page".to_owned(),
        class: Class::default().quick(),
        run: Box::new(move || page::lists(&lines)),
    });
    suite::main(drills)
}
