//! The schema of the configuration: every key with its meaning, type, default and range.
//!
//! A table is declared once, with the macro `table!`. The declaration yields the structure that
//! holds the table, the code that reads and writes it, and a [`TableSchema`]. The reference tables
//! of the manual, the JSON Schema, the Helm schema, the custom resources and the advice for wrong
//! lines are all made from that description.

mod json;
mod range;
mod read;
mod spelling;
mod text;
mod value;

pub use json::plain_text;
pub use range::KeyRange;
pub(crate) use range::{durations, items, numbers, zero_or};
pub(crate) use read::{Cause, Fault, Reader, TableReader};
pub(crate) use text::{Textual, keywords, read_keyword};
pub use value::Defaults;
pub(crate) use value::{Named, OneOrMore, Tracked, Value, unplaced};

use crate::tree::Node;

/// The name of a type of values, in the singular and in the plural.
pub type Noun = [&'static str; 2];

/// The type of a key's value.
#[derive(Clone, Debug)]
pub enum Shape {
    /// `true` or `false`.
    Boolean,
    /// A whole number. The limits are those of its type; a key may have a narrower [`KeyRange`].
    Integer {
        /// The lowest value.
        min: i64,
        /// The highest value.
        max: i64,
    },
    /// A number that may have a fraction.
    Fraction,
    /// A text.
    Text(Noun),
    /// A text, or a whole number without quotes.
    TextOrInteger(Noun),
    /// One of a few words.
    Keyword {
        /// The words that are documented and written.
        words: &'static [&'static str],
        /// Further words that are accepted.
        aliases: &'static [&'static str],
    },
    /// A text that no message and no listing repeats.
    Secret,
    /// The path of a file or directory.
    Path,
    /// A list.
    List(Box<Shape>),
    /// One value, or a list of such values.
    OneOrMore(Box<Shape>),
    /// A table whose keys the operator chooses.
    Map(Box<Shape>),
    /// A table with declared keys.
    Table(&'static TableSchema),
    /// A table with declared keys, or only the text of its first key.
    TextOrTable(&'static TableSchema),
}

impl Shape {
    /// The declared table that this value is, or that each item of this list is.
    pub fn table(&self) -> Option<&'static TableSchema> {
        match self {
            Self::Table(table) | Self::TextOrTable(table) => Some(table),
            Self::List(item) | Self::OneOrMore(item) => item.table(),
            _ => None,
        }
    }

    /// The type of the value under a key of this table, or under a name in this map.
    pub fn below(&self, name: &str) -> Option<&Self> {
        match self {
            Self::Map(entry) => Some(entry),
            _ => Some(&self.table()?.key(name)?.shape),
        }
    }

    /// The declared key at the end of a path such as `["children", "net", "mode"]`.
    pub fn key_at(&self, path: &[String]) -> Option<&'static Key> {
        let (last, parents) = path.split_last()?;
        let parent = parents.iter().try_fold(self, |at, name| at.below(name))?;
        parent.table()?.key(last)
    }

    /// The paths of all files that a value of this type names.
    pub fn files_in<'v>(&self, value: &'v toml::Value) -> Vec<&'v str> {
        match (self, value) {
            (Self::Path, toml::Value::String(path)) => vec![path],
            (Self::List(item) | Self::OneOrMore(item), toml::Value::Array(all)) => {
                all.iter().flat_map(|value| item.files_in(value)).collect()
            }
            (_, toml::Value::Table(table)) => table
                .iter()
                .filter_map(|(name, value)| Some(self.below(name)?.files_in(value)))
                .flatten()
                .collect(),
            _ => Vec::new(),
        }
    }
}

/// A key of a table.
#[derive(Debug)]
pub struct Key {
    /// The name, as a file spells it.
    pub name: &'static str,
    /// The type of its value.
    pub shape: Shape,
    /// The meaning, in Markdown with links from docs/reference/configuration.md.
    pub meaning: &'static str,
    /// Whether a table without this key is an error.
    pub is_required: bool,
    /// The value that applies if the key is absent, unless that depends on something else.
    pub default: Option<toml::Value>,
    /// In words, what applies if the key is absent and `default` does not say it.
    pub absent: Option<String>,
    /// The allowed values, or numbers of items.
    pub range: Option<KeyRange>,
    /// Whether a value has the right type.
    accepts: fn(&Node<'_>) -> bool,
}

impl Key {
    /// Describes a key of type `T`. Without a `default`, the key is required.
    pub(crate) fn new<T: Value>(
        name: &'static str,
        meaning: &'static str,
        default: Option<T>,
    ) -> Self {
        Self {
            name,
            shape: T::shape(),
            meaning: meaning.trim(),
            is_required: default.is_none(),
            default: default.and_then(|value| value.write(Defaults::Omitted)),
            absent: None,
            range: None,
            accepts: |node| T::read(node, &mut Reader::default()).is_some(),
        }
    }

    pub(crate) fn when_absent(self, text: impl Into<String>) -> Self {
        let absent = Some(text.into());
        Self { absent, ..self }
    }

    pub(crate) fn within(self, range: KeyRange) -> Self {
        let range = Some(range);
        Self { range, ..self }
    }

    /// The default, unless it is only an empty list or table.
    pub fn notable_default(&self) -> Option<&toml::Value> {
        self.default.as_ref().filter(|value| match value {
            toml::Value::Array(items) => !items.is_empty(),
            toml::Value::Table(table) => !table.is_empty(),
            toml::Value::String(text) => !text.is_empty(),
            _ => true,
        })
    }
}

/// The keys of a table, in the order of their declaration.
#[derive(Debug)]
pub struct TableSchema {
    /// The keys.
    pub keys: Vec<Key>,
}

impl TableSchema {
    /// The key of this name.
    pub fn key(&self, name: &str) -> Option<&Key> {
        self.keys.iter().find(|key| key.name == name)
    }

    /// Whether a key gives this table's secret, directly or as a file. Such keys exclude each
    /// other.
    pub fn gives_secret(&self, name: &str) -> bool {
        let inline = self.key(name.strip_suffix("_file").unwrap_or(name));
        inline.is_some_and(|key| matches!(key.shape, Shape::Secret))
    }

    /// All tables below this one, each with its header, such as `[connections.NAME.local]`.
    pub fn tables(&self) -> Vec<(String, &'static Self)> {
        let mut all = Vec::new();
        self.collect_tables("", &mut all);
        all
    }

    fn collect_tables(&self, prefix: &str, all: &mut Vec<(String, &'static Self)>) {
        for key in &self.keys {
            let (path, shape) = match &key.shape {
                Shape::Map(entry) => (format!("{prefix}{}.NAME", key.name), &**entry),
                shape => (format!("{prefix}{}", key.name), shape),
            };
            if let Some(table) = shape.table() {
                let header = match shape {
                    Shape::List(_) => format!("[[{path}]]"),
                    _ => format!("[{path}]"),
                };
                all.push((header, table));
                table.collect_tables(&format!("{path}."), all);
            }
        }
    }

    /// Makes a table of the written values of all keys, which come in the order of the keys.
    pub(crate) fn assemble(
        &self,
        values: impl IntoIterator<Item = Option<toml::Value>>,
        defaults: Defaults,
    ) -> toml::Value {
        let written = self.keys.iter().zip(values).filter_map(|(key, value)| {
            let is_shown = defaults == Defaults::Included && key.notable_default().is_some();
            let value = value.filter(|value| is_shown || key.default.as_ref() != Some(value))?;
            Some((key.name.to_owned(), value))
        });
        toml::Value::Table(written.collect())
    }
}

/// Declares a table of the configuration. Each field is a key, and has in this order:
///
/// - a doc comment: its meaning, for the operator;
/// - `#[default(VALUE)]`, unless the key is required, or is an `Option`, a list, a table, or a
///   `bool` that is false;
/// - `#[absent(TEXT)]`, if the default depends on something else;
/// - `#[range(RANGE)]`, if not all values of the type are allowed.
macro_rules! table {
    (
        $(#[doc = $about:literal])+
        $visibility:vis struct $name:ident {
            $(
                $(#[doc = $meaning:literal])+
                $(#[default($default:expr)])?
                $(#[absent($absent:expr)])?
                $(#[range($range:expr)])?
                $key:ident: $type:ty,
            )+
        }
    ) => {
        $(#[doc = $about])+
        #[derive(Clone, Debug)]
        $visibility struct $name {
            $($(#[doc = $meaning])+ $visibility $key: $type,)+
        }

        impl $name {
            pub(crate) fn schema() -> &'static $crate::schema::TableSchema {
                use $crate::schema::{Key, TableSchema};
                static SCHEMA: std::sync::LazyLock<TableSchema> =
                    std::sync::LazyLock::new(|| TableSchema {
                        keys: vec![$(
                            Key::new::<$type>(
                                stringify!($key),
                                concat!($($meaning),+),
                                $crate::schema::table!(@default $($default)?),
                            )
                            $(.when_absent($absent))?
                            $(.within($range))?
                        ),+],
                    });
                &SCHEMA
            }
        }

        impl $crate::schema::Value for $name {
            fn shape() -> $crate::schema::Shape {
                $crate::schema::Shape::Table(Self::schema())
            }

            fn read(
                node: &$crate::tree::Node<'_>,
                reader: &mut $crate::schema::Reader,
            ) -> Option<Self> {
                let mut keys = $crate::schema::TableReader::new(Self::schema(), node, reader)?;
                $(let $key = keys.read_next(|| $crate::schema::table!(@default $($default)?));)+
                keys.finish()?;
                Some(Self { $($key: $key?),+ })
            }

            fn write(&self, defaults: $crate::schema::Defaults) -> Option<toml::Value> {
                let values = [$($crate::schema::Value::write(&self.$key, defaults)),+];
                Some(Self::schema().assemble(values, defaults))
            }

            fn absent() -> Option<Self> {
                $(let $key = $crate::schema::table!(@default $($default)?);)+
                Some(Self { $($key: $key?),+ })
            }
        }
    };
    (@default) => { $crate::schema::Value::absent() };
    (@default $default:expr) => { Some($default) };
}
pub(crate) use table;
