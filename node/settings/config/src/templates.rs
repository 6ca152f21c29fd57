//! `[templates.NAME]` and `inherit`: settings that connections or children have in common.
//!
//! Inheritance is resolved before the schema is applied. Inherited values keep their places, so an
//! error in one points to the template.

use crate::{
    Problem, Severity, Sources,
    sources::SourceMap,
    suggestion::nearest,
    tree::{self, Node},
};
use serde::Deserialize;
use std::{
    collections::{BTreeSet, HashMap},
    path::Path,
};
use toml::{
    Spanned, Table,
    de::{DeString, DeTable, DeValue, Deserializer},
};

/// The table of templates.
pub const TEMPLATES: &str = "templates";
/// The key that names templates.
pub(crate) const INHERIT: &str = "inherit";
/// Longest chain of templates that inherit from each other.
const MAX_DEPTH: usize = 10;
evergate_catalog::limits! {
    /// Values inherited from templates. Templates that name each other several times multiply.
    const MAX_VALUES: usize = 2_000_000;
}

/// Gives connections and children what they inherit, and removes the templates. Returns warnings
/// about unused ones, which nothing has checked.
pub(crate) fn resolve(
    document: &mut DeTable<'_>,
    map: &SourceMap<'_>,
) -> Result<Vec<Problem>, Problem> {
    let templates = match document.remove(TEMPLATES) {
        None => DeTable::new(),
        Some(node) => as_table(&node, map)?.clone(),
    };
    check_amount(document, &templates, map)?;
    let mut resolver = Resolver::new(&templates, map);
    resolver.each_of(document, "connections")?;
    let names = templates.keys();
    let unused = names.filter(|name| !resolver.used.contains(&name.get_ref()[..]));
    let warnings = unused.map(|name| {
        let what = format!("nothing inherits from template \"{name}\", so it is not checked");
        let place = map.place(name.span().start);
        place.problem(Severity::Warning, what)
    });
    Ok(warnings.collect())
}

/// Gives these connections what they inherit, each by itself: one whose templates are at fault
/// stays as it is. `None` if they would inherit too much.
pub fn with_inherited(connections: Table, templates: &Table) -> Option<Table> {
    let document = Table::from_iter([
        (TEMPLATES.to_owned(), templates.clone().into()),
        ("connections".to_owned(), connections.into()),
    ]);
    let sources = Sources::from(document.to_string());
    let map = SourceMap::new(&sources, Path::new(""));
    let mut document = map.merged().ok()?;
    let templates = document.remove(TEMPLATES)?;
    let templates = templates.get_ref().as_table()?;
    check_amount(&document, templates, &map).ok()?;
    let connections = tree::table_mut(&mut document, "connections")?;
    for (_, node) in connections.iter_mut() {
        let mut resolver = Resolver::new(templates, &map);
        if let DeValue::Table(mut table) = node.get_ref().clone()
            && resolver.resolve(&mut table).is_ok()
        {
            *node.get_mut() = DeValue::Table(table);
        }
    }
    let connections = Spanned::new(0..0, std::mem::take(connections));
    Table::deserialize(Deserializer::from(connections)).ok()
}

fn too_much() -> String {
    format!("too much is inherited, expected up to {MAX_DEPTH} levels and {MAX_VALUES} values")
}

/// Refuses a document that would inherit too many values, without copying any.
fn check_amount(
    document: &DeTable<'_>,
    templates: &DeTable<'_>,
    map: &SourceMap<'_>,
) -> Result<(), Problem> {
    let mut amounts = Amounts {
        templates,
        known: HashMap::new(),
    };
    let mut total: usize = 0;
    for (name, connection) in tables_below(document, "connections") {
        total = total.saturating_add(amounts.inherited_by(connection, 0));
        if total > MAX_VALUES {
            return Err(map.error(name.span(), too_much()));
        }
    }
    Ok(())
}

fn tables_below<'t, 'a>(
    parent: &'t DeTable<'a>,
    key: &str,
) -> impl Iterator<Item = (&'t Spanned<DeString<'a>>, &'t DeTable<'a>)> + use<'t, 'a> {
    let entries = parent.get(key).and_then(|node| node.get_ref().as_table());
    let entries = entries.into_iter().flatten();
    entries.filter_map(|(name, node)| Some((name, node.get_ref().as_table()?)))
}

/// Counts the values that the [`Resolver`] will copy. That reports missing templates and cycles.
struct Amounts<'r, 'a> {
    templates: &'r DeTable<'a>,
    /// The values of templates, with those that they inherit.
    known: HashMap<String, usize>,
}

impl Amounts<'_, '_> {
    fn inherited_by(&mut self, table: &DeTable<'_>, level: usize) -> usize {
        let mut total: usize = 0;
        for (_, child) in tables_below(table, "children") {
            total = total.saturating_add(self.inherited_by(child, level));
        }
        for name in table.get(INHERIT).and_then(tree::texts).unwrap_or_default() {
            total = total.saturating_add(self.of_template(name.into_inner(), level));
        }
        total
    }

    fn of_template(&mut self, name: String, level: usize) -> usize {
        let Some(node) = self.templates.get(name.as_str()) else {
            return 0;
        };
        if let Some(known) = self.known.get(&name) {
            return *known;
        }
        if level == MAX_DEPTH {
            return usize::MAX;
        }
        // This ends a cycle.
        self.known.insert(name.clone(), 0);
        let table = node.get_ref().as_table();
        let inherited = table.map_or(0, |table| self.inherited_by(table, level + 1));
        let amount = size(node).saturating_add(inherited);
        self.known.insert(name, amount);
        amount
    }
}

struct Resolver<'r, 'a> {
    templates: &'r DeTable<'a>,
    map: &'r SourceMap<'r>,
    /// The templates that are being resolved, outermost first.
    chain: Vec<String>,
    used: BTreeSet<String>,
}

impl<'r, 'a> Resolver<'r, 'a> {
    fn new(templates: &'r DeTable<'a>, map: &'r SourceMap<'r>) -> Self {
        Self {
            templates,
            map,
            chain: Vec::new(),
            used: BTreeSet::new(),
        }
    }

    /// Resolves the tables below a key. The schema reports anything else that is there.
    fn each_of(&mut self, parent: &mut DeTable<'a>, key: &str) -> Result<(), Problem> {
        for (_, node) in tree::table_mut(parent, key).into_iter().flatten() {
            if let DeValue::Table(table) = node.get_mut() {
                self.resolve(table)?;
            }
        }
        Ok(())
    }

    fn resolve(&mut self, table: &mut DeTable<'a>) -> Result<(), Problem> {
        // A child's own templates take precedence over those of its connection.
        self.each_of(table, "children")?;
        let Some(given) = table.remove(INHERIT) else {
            return Ok(());
        };
        let names = tree::texts(&given).ok_or_else(|| {
            let what = "expected the name of a template, or a list of names";
            self.map.error(given.span(), what)
        })?;
        for name in names {
            let mut template = self.template(&name)?;
            self.chain.push(name.into_inner());
            self.resolve(&mut template)?;
            self.used.extend(self.chain.pop());
            fill(table, template);
        }
        Ok(())
    }

    /// A copy of a template.
    fn template(&mut self, name: &Spanned<String>) -> Result<DeTable<'a>, Problem> {
        let map = self.map;
        let wanted = name.get_ref();
        let wrong = |what: String| Err(map.error(name.span(), what));
        let Some(node) = self.templates.get(wanted.as_str()) else {
            let known = self.templates.keys().map(|key| &key.get_ref()[..]);
            return wrong(match nearest(wanted, known) {
                Some(near) => format!("there is no template {wanted:?}: did you mean {near:?}?"),
                None => format!("there is no template {wanted:?}, expected [templates.{wanted}]"),
            });
        };
        if self.chain.contains(wanted) {
            return wrong(format!("template {wanted:?} inherits from itself"));
        }
        if self.chain.len() == MAX_DEPTH {
            return wrong(too_much());
        }
        as_table(node, map).cloned()
    }
}

fn as_table<'n, 'a>(node: &'n Node<'a>, map: &SourceMap<'_>) -> Result<&'n DeTable<'a>, Problem> {
    let table = node.get_ref().as_table();
    table.ok_or_else(|| map.error(node.span(), "expected a table [templates.NAME]"))
}

/// The number of values in a value, itself included.
fn size(node: &Node<'_>) -> usize {
    1 + match node.get_ref() {
        DeValue::Table(table) => table.values().map(size).sum(),
        DeValue::Array(items) => items.iter().map(size).sum(),
        _ => 0,
    }
}

/// Adds what a table lacks. Tables are merged key by key; a list is one value.
fn fill<'a>(table: &mut DeTable<'a>, inherited: DeTable<'a>) {
    for (key, node) in inherited {
        match table.get_mut(&key).map(Spanned::get_mut) {
            None => drop(table.insert(key, node)),
            Some(DeValue::Table(own)) => {
                if let DeValue::Table(inner) = node.into_inner() {
                    fill(own, inner);
                }
            }
            Some(_) => {}
        }
    }
}
