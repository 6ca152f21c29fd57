//! The schema as JSON Schema (draft 7). The result is a TOML table, which keeps the order of its
//! keys and serialises as JSON.

use super::{Key, KeyRange, Shape, TableSchema};
use toml::{Table, Value, toml};

/// Markdown without the targets of its links.
pub fn plain_text(markdown: &str) -> String {
    let mut text = String::new();
    let mut rest = markdown;
    while let Some((before, after)) = rest.split_once("](")
        && let Some((head, label)) = before.rsplit_once('[')
        && let Some((_, tail)) = after.split_once(')')
    {
        text.extend([head, label]);
        rest = tail;
    }
    text + rest
}

fn with(mut table: Table, key: &str, value: impl Into<Value>) -> Table {
    table.insert(key.to_owned(), value.into());
    table
}

fn any_of(one: Table, other: Table) -> Table {
    with(Table::new(), "anyOf", vec![one, other])
}

impl Shape {
    fn json_schema(&self) -> Table {
        let list = |item: &Self| with(toml!(type = "array"), "items", item.json_schema());
        match self {
            Self::Boolean => toml!(type = "boolean"),
            Self::Integer { min, max: i64::MAX } => with(toml!(type = "integer"), "minimum", *min),
            Self::Integer { min, max } => {
                let from = with(toml!(type = "integer"), "minimum", *min);
                with(from, "maximum", *max)
            }
            Self::Fraction => toml!(type = "number"),
            Self::Text(_) => toml!(type = "string"),
            Self::Secret => with(toml!(type = "string"), "writeOnly", true),
            Self::Path => with(toml!(type = "string"), "format", "file-path"),
            Self::TextOrInteger(_) => toml!(type = ["string", "integer"]),
            Self::Keyword { words, aliases } => {
                with(toml!(type = "string"), "enum", [*words, *aliases].concat())
            }
            Self::List(item) => list(item),
            Self::OneOrMore(item) => any_of(item.json_schema(), list(item)),
            Self::Map(entry) => {
                let entry = entry.json_schema();
                with(toml!(type = "object"), "additionalProperties", entry)
            }
            Self::Table(table) => table.json_schema(),
            Self::TextOrTable(table) => any_of(toml!(type = "string"), table.json_schema()),
        }
    }
}

impl Key {
    /// The meaning and the default, in plain text.
    pub fn description(&self) -> String {
        let default = self.notable_default().map(ToString::to_string);
        let default = self.absent.clone().or(default);
        let default = default.map(|text| format!(" Default: {text}."));
        plain_text(&format!("{}{}", self.meaning, default.unwrap_or_default()))
    }

    /// The keywords of JSON Schema that stand for the key's range.
    pub fn json_range(&self) -> Table {
        let count = |count: &usize| i64::try_from(*count).ok().filter(|count| *count > 0);
        let limits = match &self.range {
            None | Some(KeyRange::Durations(_)) => return Table::new(),
            Some(KeyRange::Numbers(range)) => [
                ("minimum", Some(*range.start())),
                ("maximum", Some(*range.end()).filter(|max| *max < i64::MAX)),
            ],
            Some(KeyRange::ZeroOr(range)) => {
                [("minimum", Some(0)), ("maximum", Some(*range.end()))]
            }
            Some(KeyRange::Items(counts)) => [
                ("minItems", count(counts.start())),
                ("maxItems", count(counts.end())),
            ],
        };
        let set = limits.into_iter();
        set.filter_map(|(name, limit)| Some((name.to_owned(), limit?.into())))
            .collect()
    }

    /// The JSON Schema of the key's value.
    pub fn json_schema(&self) -> Table {
        let mut schema = self.shape.json_schema();
        schema.extend(self.json_range());
        if let Some(default) = self.notable_default() {
            schema.insert("default".to_owned(), default.clone());
        }
        with(schema, "description", self.description())
    }
}

impl TableSchema {
    /// The JSON Schema of the table.
    pub fn json_schema(&self) -> Table {
        let keys = self.keys.iter();
        let properties = keys.map(|key| (key.name.to_owned(), key.json_schema().into()));
        let required = self.keys.iter().filter(|key| key.is_required);
        let required: Vec<&str> = required.map(|key| key.name).collect();
        let closed = with(toml!(type = "object"), "additionalProperties", false);
        let schema = match required.is_empty() {
            true => closed,
            false => with(closed, "required", required),
        };
        with(schema, "properties", properties.collect::<Table>())
    }
}
