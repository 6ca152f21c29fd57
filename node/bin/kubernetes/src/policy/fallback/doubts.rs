//! The signs that something is missing from a new version by mistake.

use crate::policy::fragment::Entry;
use evergate_config::{PolicyTable, schema::Shape};
use std::collections::BTreeSet;
use toml::{Table, Value};

/// What a new version has in the wrong place, or under a wrong name.
#[derive(Default)]
pub(super) struct Doubts {
    /// Whether nothing that is missing can be trusted to be meant.
    is_total: bool,
    /// The names of the entries in unknown tables.
    names: BTreeSet<String>,
    /// The keys that are unknown where they stand.
    strays: BTreeSet<String>,
}

impl Doubts {
    pub(super) fn total() -> Self {
        Self {
            is_total: true,
            ..Self::default()
        }
    }

    /// `unknown` has what is no table of the policy.
    pub(super) fn of(entries: &[Entry], unknown: &Table) -> Self {
        let mut all = Self::default();
        for (key, value) in unknown {
            match value.as_table() {
                Some(entries) if entries.values().all(Value::is_table) && key != "children" => {
                    all.names.extend(entries.keys().cloned());
                }
                _ => _ = all.strays.insert(key.clone()),
            }
        }
        all.strays.extend(entries.iter().flat_map(unknown_keys));
        all
    }

    /// Whether an entry that is missing may be in a misspelt table, or may have lost its header.
    pub(super) fn may_hide(&self, entry: &Entry) -> bool {
        let is_its_key = |key: &String| shape_of(entry).is_some_and(|own| own.below(key).is_some());
        self.is_total || self.has_name(entry) || self.strays.iter().any(is_its_key)
    }

    /// Whether a key that is missing from an entry may be misspelt, or in a misspelt table.
    pub(super) fn may_hide_key_of(&self, entry: &Entry) -> bool {
        self.is_total || self.has_name(entry) || !unknown_keys(entry).is_empty()
    }

    fn has_name(&self, entry: &Entry) -> bool {
        let spelt = |name: &String| Entry::new(entry.table, name.clone(), false).key();
        self.names.iter().any(|name| spelt(name) == entry.key())
    }
}

fn shape_of(entry: &Entry) -> Option<&'static Shape> {
    Some(entry.table.parse::<PolicyTable>().ok()?.entry_shape())
}

fn unknown_keys(entry: &Entry) -> Vec<String> {
    fn below(shape: &Shape, value: &Value) -> Vec<String> {
        match value {
            Value::Table(keys) => keys
                .iter()
                .flat_map(|(key, inner)| match shape.below(key) {
                    Some(shape) => below(shape, inner),
                    None => vec![key.clone()],
                })
                .collect(),
            Value::Array(items) => items.iter().flat_map(|item| below(shape, item)).collect(),
            _ => Vec::new(),
        }
    }
    shape_of(entry).map_or_else(Vec::new, |shape| below(shape, &entry.value))
}
