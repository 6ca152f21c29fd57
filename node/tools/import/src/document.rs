//! The result as tables, and its validation.

use crate::{ImportError, Note, NoteKind, SourceLocation, values};
use evergate_config::{Problem, Severity, review};
use evergate_model::{Secret, UnixMillis};
use std::{
    collections::BTreeSet,
    fmt::{Display, Write},
    path::Path,
};

/// The tables of a policy.
pub(crate) struct Document {
    /// Notes that belong to no table.
    pub(crate) notes: Vec<Note>,
    pub(crate) tables: Vec<Table>,
}

/// A table that is either in effect or commented out as a whole.
pub(crate) struct Table {
    /// The table's dotted key.
    pub(crate) key: String,
    origin: SourceLocation,
    /// The table's lines, with those of its authentication rounds.
    lines: Vec<String>,
    pub(crate) secret: Option<SecretFile>,
    /// The line at which the secret belongs, if it is a password.
    password_at: Option<usize>,
    pub(crate) notes: Vec<Note>,
    /// The children of a connection.
    pub(crate) children: Vec<Table>,
}

/// A secret, and its file relative to the policy.
#[derive(Clone)]
pub(crate) struct SecretFile {
    pub(crate) path: String,
    pub(crate) secret: Secret,
}

/// The purpose of a text.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Purpose {
    /// Secrets are inline, since their files do not exist yet. Such a text is never stored.
    Validation,
    Output,
}

impl Table {
    pub(crate) fn new(parent: &str, name: &str, origin: &SourceLocation) -> Self {
        let is_bare = !name.is_empty() && name.chars().all(is_bare);
        let name = if is_bare { name.into() } else { quote(name) };
        Self::top(&format!("{parent}.{name}"), origin)
    }

    /// A table with this dotted key.
    pub(crate) fn top(key: &str, origin: &SourceLocation) -> Self {
        Self {
            key: key.to_owned(),
            origin: origin.clone(),
            lines: Vec::new(),
            secret: None,
            password_at: None,
            notes: Vec::new(),
            children: Vec::new(),
        }
    }

    /// Adds a number or a boolean.
    pub(crate) fn plain(&mut self, key: &str, value: impl Display) {
        self.lines.push(format!("{key} = {value}"));
    }

    pub(crate) fn text(&mut self, key: &str, value: &str) {
        self.plain(key, quote(value));
    }

    /// Adds a list, unless it is empty.
    pub(crate) fn list(&mut self, key: &str, items: impl IntoIterator<Item: AsRef<str>>) {
        let items: Vec<String> = items.into_iter().map(|i| quote(i.as_ref())).collect();
        if !items.is_empty() {
            self.plain(key, format_args!("[{}]", items.join(", ")));
        }
    }

    /// Adds the contents of a `password_file`, as the table's one secret.
    pub(crate) fn password(&mut self, file: SecretFile) {
        (self.secret, self.password_at) = (Some(file), Some(self.lines.len()));
    }

    /// The path and the contents of the file with the table's secret.
    pub(crate) fn secret_file(&self) -> Option<(String, Secret)> {
        let SecretFile { path, secret } = self.secret.clone()?;
        match self.password_at {
            Some(_) => Some((path, secret)),
            None => Some((path, evergate_config::secret_file_contents(&secret))),
        }
    }

    /// Begins a table inside this one, which gets all further values.
    pub(crate) fn begin(&mut self, name: &str, in_array: bool) {
        let header = format!("[{}.{name}]", self.key);
        let header = if in_array {
            format!("[{header}]")
        } else {
            header
        };
        self.lines.extend([String::new(), header]);
    }

    pub(crate) fn is_left_out(&self) -> bool {
        self.notes.iter().any(|n| n.kind == NoteKind::LeftOut)
            || (!self.children.is_empty() && self.children.iter().all(Self::is_left_out))
    }

    /// Appends the table without its children.
    fn write(&self, out: &mut String, left_out: bool, purpose: Purpose) {
        out.push('\n');
        for note in &self.notes {
            let _ = writeln!(out, "# {note}");
        }
        let header = format!("[{}]", self.key);
        let key = self.password_at.map_or("secret", |_| "password");
        let secret = self.secret.as_ref().map(|file| match purpose {
            Purpose::Validation => format!("{key} = \"{}\"", values::hex(file.secret.expose())),
            Purpose::Output => format!("{key}_file = {}", quote(&file.path)),
        });
        let (before, after) = self
            .lines
            .split_at(self.password_at.unwrap_or(self.lines.len()));
        for line in [&header]
            .into_iter()
            .chain(before)
            .chain(&secret)
            .chain(after)
        {
            let mark = if left_out && !line.is_empty() {
                "# "
            } else {
                ""
            };
            let _ = writeln!(out, "{mark}{line}");
        }
    }
}

/// The last line of a table in a text, and its indices: in the document, and among the children.
type Extent = (usize, usize, Option<usize>);

impl Document {
    /// The tables as TOML, and where each ends.
    pub(crate) fn write(&self, purpose: Purpose) -> (String, Vec<Extent>) {
        let mut text = String::new();
        let mut extents = Vec::new();
        let mut lines = 0;
        for (index, table) in self.tables.iter().enumerate() {
            let children = table.children.iter().enumerate();
            let children = children.map(|(at, child)| (Some(at), child));
            let all_left_out = table.is_left_out();
            for (child, part) in [(None, table)].into_iter().chain(children) {
                let start = text.len();
                part.write(&mut text, all_left_out || part.is_left_out(), purpose);
                lines += text[start..].matches('\n').count();
                extents.push((lines, index, child));
            }
        }
        (text, extents)
    }

    /// Comments out the tables that a member would refuse, and then those that needed them. What
    /// `evergate check` would report about the rest becomes notes, since the source worked.
    pub(crate) fn validate(&mut self, now: UnixMillis) -> Result<(), ImportError> {
        // Each pass ends the loop or comments out a table that was in effect.
        loop {
            let (text, extents) = self.write(Purpose::Validation);
            // With the table, a pool that is missing is an error.
            let text = text + "[pools]\n";
            let mut problems = match evergate_config::parse(&text, Path::new("/")) {
                Err(problems) => problems,
                Ok(config) => {
                    let faults = evergate_changes::faults_of(&config.policy);
                    let faults = faults.iter().filter_map(|fault| fault.located_in(&config));
                    for problem in faults.chain(review::warnings(&config, &config.policy, now)) {
                        self.note(&extents, &problem, NoteKind::Changed);
                    }
                    return Ok(());
                }
            };
            problems.retain(|problem| problem.severity == Severity::Error);
            let mut progress = false;
            for problem in &problems {
                progress |= self.note(&extents, problem, NoteKind::LeftOut);
            }
            if !progress {
                let messages: Vec<String> = problems.into_iter().map(|p| p.message).collect();
                return Err(ImportError::Invalid(messages.join("; ")));
            }
        }
    }

    /// Notes a problem at the table that has its line, and returns whether that was in effect.
    fn note(&mut self, extents: &[Extent], problem: &Problem, kind: NoteKind) -> bool {
        let at = extents.partition_point(|(end, ..)| *end < problem.line);
        let table = match extents.get(at) {
            Some(&(_, index, None)) => &mut self.tables[index],
            Some(&(_, index, Some(child))) => &mut self.tables[index].children[child],
            None => return false,
        };
        let was_in_effect = !table.is_left_out();
        let text = format!("{}: {}", table.key, problem.message);
        table.notes.push(table.origin.note(kind, text));
        was_in_effect
    }
}

/// Gives out names that are unique, and safe as keys and as file names.
#[derive(Default)]
pub(crate) struct Names(BTreeSet<String>);

impl Names {
    pub(crate) fn like(&mut self, wish: &str) -> String {
        // Names may have 64 characters; the rest is for the number.
        let safe = wish.chars().map(|c| if is_bare(c) { c } else { '-' });
        let stem: String = safe.take(56).collect();
        let mut name = stem.clone();
        let mut number = 1;
        while !self.0.insert(name.clone()) {
            number += 1;
            name = format!("{stem}-{number}");
        }
        name
    }
}

/// Whether a character may be in a TOML key without quotes.
fn is_bare(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '-' || c == '_'
}

/// A TOML string that stays on one line, so that `#` comments all of it out.
fn quote(text: &str) -> String {
    let mut quoted = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            c if c.is_control() => quoted += &format!("\\u{:04x}", u32::from(c)),
            c => quoted.push(c),
        }
    }
    quoted + "\""
}
