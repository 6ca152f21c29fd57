//! Reads parsed TOML into declared tables, and collects everything that does not fit.

use super::{Key, TableSchema, Value};
use crate::tree::Node;
use std::{ops::Range, slice};
use toml::de::{DeTable, DeValue};

/// The number of faults that are kept. A wrong template is wrong in each connection that uses it.
const MAX_FAULTS: usize = 1000;

/// A part of a document that does not fit the schema.
pub(crate) struct Fault {
    pub(crate) span: Range<usize>,
    pub(crate) message: String,
    pub(crate) cause: Cause,
}

/// The facts about a fault from which advice is derived.
pub(crate) enum Cause {
    /// The message says everything.
    Plain,
    /// This table has no key of this name.
    UnknownKey(&'static TableSchema, String),
    /// The key does not take this value, given without quotes and brackets.
    WrongValue(&'static Key, String),
}

/// The faults that were found so far.
#[derive(Default)]
pub(crate) struct Reader {
    pub(crate) faults: Vec<Fault>,
}

impl Reader {
    fn add(&mut self, span: Range<usize>, message: String, cause: Cause) {
        if self.faults.len() < MAX_FAULTS {
            self.faults.push(Fault {
                span,
                message,
                cause,
            });
        }
    }

    /// Refuses a value. Always returns `None`.
    pub(crate) fn refuse<T>(&mut self, node: &Node<'_>, why: &str, expected: &str) -> Option<T> {
        let message = format!("{why}, expected {expected}");
        self.add(node.span(), message, Cause::Plain);
        None
    }

    /// Refuses a value of the wrong type, without showing it: it may be a misplaced secret.
    pub(crate) fn mismatch<T>(&mut self, node: &Node<'_>, expected: &str) -> Option<T> {
        let found = match node.get_ref() {
            DeValue::Integer(_) => "found a number",
            DeValue::Float(_) => "found a fraction",
            DeValue::String(_) => "found a text",
            DeValue::Boolean(_) => "found a boolean",
            DeValue::Datetime(_) => "found a date",
            DeValue::Array(_) => "found a list",
            DeValue::Table(_) => "found a table",
        };
        self.refuse(node, found, expected)
    }
}

/// Reads the keys of one table, in the order of their declaration.
pub(crate) struct TableReader<'r, 'a> {
    keys: slice::Iter<'static, Key>,
    table: &'r DeTable<'a>,
    span: Range<usize>,
    reader: &'r mut Reader,
    has_unknown_keys: bool,
}

impl<'r, 'a> TableReader<'r, 'a> {
    /// Begins to read a value, if it is a table, and reports its unknown keys.
    pub(crate) fn new(
        schema: &'static TableSchema,
        node: &'r Node<'a>,
        reader: &'r mut Reader,
    ) -> Option<Self> {
        let Some(table) = node.get_ref().as_table() else {
            return reader.mismatch(node, "a table");
        };
        let mut has_unknown_keys = false;
        for name in table.keys().filter(|k| schema.key(k.get_ref()).is_none()) {
            let cause = Cause::UnknownKey(schema, name.get_ref().to_string());
            reader.add(name.span(), format!("unknown key `{name}`"), cause);
            has_unknown_keys = true;
        }
        Some(Self {
            keys: schema.keys.iter(),
            table,
            span: node.span(),
            reader,
            has_unknown_keys,
        })
    }

    /// The value of the next key, or its default. A value that is out of range is reported and
    /// returned, so that the document's other problems are found in the same run.
    pub(crate) fn read_next<T: Value>(&mut self, default: impl FnOnce() -> Option<T>) -> Option<T> {
        let key = self.keys.next()?;
        let Some(node) = self.table.get(key.name) else {
            // An unknown key may be this one, misspelt.
            if key.is_required && !self.has_unknown_keys {
                let message = format!("missing key `{}`", key.name);
                self.reader.add(self.span.clone(), message, Cause::Plain);
            }
            return default();
        };
        let earlier = self.reader.faults.len();
        let value = T::read(node, self.reader);
        self.note(key, node, value.is_some(), earlier);
        value
    }

    /// Checks the range of a value that was read, or names the key in the fault of one that was
    /// not.
    fn note(&mut self, key: &'static Key, node: &Node<'_>, was_read: bool, earlier: usize) {
        if was_read {
            let range = key.range.as_ref();
            if let Some(message) = range.and_then(|r| r.problem(key.name, &key.shape, node)) {
                self.reader.add(node.span(), message, Cause::Plain);
            }
        } else if let Some(fault) = self.reader.faults.get_mut(earlier)
            && let Some(text) = bare(node.get_ref())
        {
            fault.cause = Cause::WrongValue(key, text);
        }
    }

    /// Fails if the table has unknown keys.
    pub(crate) fn finish(self) -> Option<()> {
        (!self.has_unknown_keys).then_some(())
    }
}

/// A simple value as swanctl.conf would have it.
fn bare(value: &DeValue<'_>) -> Option<String> {
    Some(match value {
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(number) => number.to_string(),
        DeValue::Boolean(yes) => if *yes { "yes" } else { "no" }.to_owned(),
        DeValue::Array(items) if items.len() == 1 => items[0].get_ref().as_str()?.to_owned(),
        _ => return None,
    })
}
