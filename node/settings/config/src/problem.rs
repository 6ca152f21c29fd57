//! Configuration problems and their locations.

use crate::PolicyTable;
use std::{collections::BTreeMap, fmt, path::Path};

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
    /// The [name](crate::IncludedFile::name) of the included file; `None` for the main one.
    pub file: Option<String>,
    /// Line.
    pub line: usize,
    /// Column.
    pub column: usize,
    /// The position in bytes, in all files of the document laid end to end.
    pub offset: usize,
    /// A description of the problem and of what is expected.
    pub message: String,
}

/// Sorts problems by file and place, and removes repetitions: a template's are found once for each
/// connection that inherits them.
pub(crate) fn in_order(problems: &mut Vec<Problem>) {
    problems.sort_by(|a, b| (&a.file, a.line, a.column).cmp(&(&b.file, b.line, b.column)));
    problems.dedup();
}

/// A location, as in a [`Problem`].
#[derive(Clone, Debug)]
pub(crate) struct Place {
    pub(crate) file: Option<String>,
    pub(crate) line: usize,
    pub(crate) column: usize,
    pub(crate) offset: usize,
}

impl Place {
    pub(crate) fn problem(self, severity: Severity, message: impl Into<String>) -> Problem {
        Problem {
            severity,
            file: self.file,
            line: self.line,
            column: self.column,
            offset: self.offset,
            message: message.into(),
        }
    }
}

/// Identifies a table by its kind, as used in messages, and its name.
pub type TableRef = (&'static str, String);

/// The places of the names of tables.
#[derive(Clone, Debug, Default)]
pub struct TableLocations(pub(crate) BTreeMap<TableRef, Place>);

impl TableLocations {
    /// A warning about a table, if it is in this document.
    pub fn warning(&self, table: &TableRef, message: String) -> Option<Problem> {
        let place = self.0.get(table)?.clone();
        Some(place.problem(Severity::Warning, message))
    }

    /// An error about an entry, if it is in this document.
    pub fn error(&self, table: PolicyTable, name: &str, message: String) -> Option<Problem> {
        let kind = match table {
            PolicyTable::Access => "rule",
            table => table.noun(),
        };
        let place = self.0.get(&(kind, name.to_owned()))?.clone();
        Some(place.problem(Severity::Error, message))
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let severity = match self.severity {
            Severity::Error => "error",
            Severity::Warning => "warning",
        };
        if let Some(file) = &self.file {
            write!(f, "{file}:")?;
        }
        // Messages of the TOML parser may span lines; a problem is one line everywhere.
        let message = self.message.replace('\n', ", ");
        write!(f, "{}:{}: {severity}: {message}", self.line, self.column)
    }
}

/// Completes a displayed [`Problem`] with the path of its file. `path` is that of the main file.
pub fn locate(path: &str, problem: &str) -> String {
    let first = problem.split(':').next().unwrap_or_default();
    if first.parse::<usize>().is_ok() {
        return format!("{path}:{problem}");
    }
    let included = Path::new(path).with_file_name("").join(problem);
    included.display().to_string()
}

/// Problems as lines, each with the path of its file.
pub fn render(path: &str, problems: &[Problem]) -> String {
    let lines = problems.iter().map(|p| locate(path, &p.to_string()));
    lines.collect::<Vec<_>>().join("\n")
}
