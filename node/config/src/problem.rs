//! Configuration problems and their locations.

use std::{collections::BTreeMap, fmt, ops::Range};

/// The severity of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// The configuration cannot work. If this is evident from the document alone, it is rejected.
    Error,
    /// The configuration works, but is probably unintended or will stop working soon.
    Warning,
}

/// A problem and its location. Lines and columns start at one; columns count characters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The severity.
    pub severity: Severity,
    /// Line.
    pub line: usize,
    /// Column.
    pub column: usize,
    /// What is wrong and what is expected.
    pub message: String,
}

impl Problem {
    /// A problem with the part of `text` that `span` (in bytes) covers.
    pub(super) fn at(
        text: &str,
        span: Range<usize>,
        severity: Severity,
        message: impl Into<String>,
    ) -> Self {
        let before = text.get(..span.start).unwrap_or(text);
        let line_start = before.rfind('\n').map_or(0, |i| i + 1);
        Self {
            severity,
            line: before.matches('\n').count() + 1,
            column: before[line_start..].chars().count() + 1,
            message: message.into(),
        }
    }
}

/// Identifies a table by its kind, as used in messages, and its name.
pub type TableRef = (&'static str, String);

/// Lines and columns of the names of tables.
#[derive(Clone, Debug, Default)]
pub struct TableLocations(BTreeMap<TableRef, (usize, usize)>);

impl TableLocations {
    /// Converts byte offsets in `text` to lines and columns, in a single pass.
    pub(super) fn new(text: &str, mut names: Vec<(TableRef, usize)>) -> Self {
        names.sort_by_key(|(_, at)| *at);
        let (mut line, mut line_start, mut seen) = (1, 0, 0);
        let places = names.into_iter().map(|(table, at)| {
            let between = text.get(seen..at).unwrap_or_default();
            if let Some(last) = between.rfind('\n') {
                line += between.matches('\n').count();
                line_start = seen + last + 1;
            }
            seen = at;
            let before = text.get(line_start..at).unwrap_or_default();
            (table, (line, before.chars().count() + 1))
        });
        Self(places.collect())
    }

    /// A warning about a table, if it is in this document.
    pub fn warning(&self, table: &TableRef, message: String) -> Option<Problem> {
        let (line, column) = *self.0.get(table)?;
        Some(Problem {
            severity: Severity::Warning,
            line,
            column,
            message,
        })
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let severity = match self.severity {
            Severity::Error => "error",
            Severity::Warning => "warning",
        };
        // Messages of the TOML parser may span lines; a problem is one line everywhere.
        let message = self.message.replace('\n', ", ");
        write!(f, "{}:{}: {severity}: {message}", self.line, self.column)
    }
}

/// Problems as lines, each with the name of the file.
pub fn render(path: &str, problems: &[Problem]) -> String {
    let lines: Vec<String> = problems.iter().map(|p| format!("{path}:{p}")).collect();
    lines.join("\n")
}
