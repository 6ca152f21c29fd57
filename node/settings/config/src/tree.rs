//! Operations on parsed TOML that keep the place of every key and value.

use std::ops::Range;
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

/// A value with its place.
pub(crate) type Node<'a> = Spanned<DeValue<'a>>;

/// Adds an offset to all places in a table.
pub(crate) fn shifted(table: DeTable<'_>, by: usize) -> DeTable<'_> {
    if by == 0 {
        return table;
    }
    let entries = table.into_iter().map(|(key, node)| {
        let key = Spanned::new(moved(key.span(), by), key.into_inner());
        (key, shifted_node(node, by))
    });
    entries.collect()
}

fn shifted_node(node: Node<'_>, by: usize) -> Node<'_> {
    let span = moved(node.span(), by);
    let value = match node.into_inner() {
        DeValue::Table(table) => DeValue::Table(shifted(table, by)),
        DeValue::Array(items) => {
            DeValue::Array(items.into_iter().map(|n| shifted_node(n, by)).collect())
        }
        scalar => scalar,
    };
    Spanned::new(span, value)
}

fn moved(span: Range<usize>, by: usize) -> Range<usize> {
    span.start + by..span.end + by
}

/// A text, or a list of texts; `None` for any other value.
pub(crate) fn texts(node: &Node<'_>) -> Option<Vec<Spanned<String>>> {
    let text = |n: &Node<'_>| Some(Spanned::new(n.span(), n.get_ref().as_str()?.to_owned()));
    match node.get_ref() {
        DeValue::Array(items) => items.iter().map(text).collect(),
        _ => Some(vec![text(node)?]),
    }
}

/// The table under a key, if there is one.
pub(crate) fn table_mut<'t, 'a>(
    table: &'t mut DeTable<'a>,
    key: &str,
) -> Option<&'t mut DeTable<'a>> {
    match table.get_mut(key)?.get_mut() {
        DeValue::Table(inner) => Some(inner),
        _ => None,
    }
}

/// A whole number, if the value is one.
pub(crate) fn integer(value: &DeValue<'_>) -> Option<i64> {
    let number = value.as_integer()?;
    i64::from_str_radix(number.as_str(), number.radix()).ok()
}

/// The keys that lead to the innermost key or value at an offset. All tables below the top must be
/// inline, because only those span their contents.
pub(crate) fn path_at<'t>(table: &'t DeTable<'t>, offset: usize) -> Vec<&'t str> {
    let mut entries = table.iter();
    let found = entries.find(|(key, node)| (key.span().start..node.span().end).contains(&offset));
    let Some((key, node)) = found else {
        return Vec::new();
    };
    let items = node.get_ref().as_array().into_iter().flatten();
    let inner = items
        .chain([node])
        .filter_map(|node| node.get_ref().as_table());
    let below = inner.flat_map(|inner| path_at(inner, offset));
    [&key.get_ref()[..]].into_iter().chain(below).collect()
}

/// A path as a dotted key of TOML, with quotes where a name needs them.
pub(crate) fn dotted(path: &[impl AsRef<str>]) -> String {
    let is_bare = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    let names = path.iter().map(|name| match name.as_ref() {
        name if !name.is_empty() && name.chars().all(is_bare) => name.to_owned(),
        name => {
            let escaped = name.chars().map(|c| match c {
                '"' | '\\' => format!("\\{c}"),
                c if c.is_control() => format!("\\u{:04X}", u32::from(c)),
                c => c.to_string(),
            });
            format!("\"{}\"", String::from_iter(escaped))
        }
    });
    Vec::from_iter(names).join(".")
}
