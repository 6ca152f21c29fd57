//! The ranges of keys.

use super::{Shape, Textual, Value};
use crate::tree::{self, Node};
use std::{fmt, ops::RangeInclusive, time::Duration};
use toml::de::DeValue;

/// The values that a key allows.
#[derive(Clone, Debug)]
pub enum KeyRange {
    /// A range of numbers.
    Numbers(RangeInclusive<i64>),
    /// A range of numbers, or zero.
    ZeroOr(RangeInclusive<i64>),
    /// A range of durations.
    Durations(RangeInclusive<Duration>),
    /// Lists with this many items.
    Items(RangeInclusive<usize>),
}

fn widened<T: TryInto<i64>>(range: RangeInclusive<T>) -> RangeInclusive<i64> {
    let (min, max) = range.into_inner();
    min.try_into().unwrap_or(i64::MAX)..=max.try_into().unwrap_or(i64::MAX)
}

pub(crate) fn numbers<T: TryInto<i64>>(range: RangeInclusive<T>) -> KeyRange {
    KeyRange::Numbers(widened(range))
}

pub(crate) fn zero_or<T: TryInto<i64>>(range: RangeInclusive<T>) -> KeyRange {
    KeyRange::ZeroOr(widened(range))
}

pub(crate) fn durations(range: RangeInclusive<Duration>) -> KeyRange {
    KeyRange::Durations(range)
}

pub(crate) fn items(range: RangeInclusive<usize>) -> KeyRange {
    KeyRange::Items(range)
}

impl KeyRange {
    /// The error message for a value of the right type that is out of range.
    pub(super) fn problem(&self, name: &str, shape: &Shape, node: &Node<'_>) -> Option<String> {
        let is_within = match (self, node.get_ref()) {
            (Self::Items(counts), DeValue::Array(all)) if !counts.contains(&all.len()) => {
                let [one, _] = shape.item_noun();
                return Some(match all.len() {
                    0 => format!("{name} is empty, expected at least one {one}"),
                    count => format!("{name} has {count} items, expected {self}"),
                });
            }
            (Self::Items(_), _) => true,
            (Self::Durations(range), _) => range.contains(&quietly::<Duration>(node)?),
            (Self::ZeroOr(_), value) if tree::integer(value) == Some(0) => true,
            (Self::Numbers(range), DeValue::Float(_)) => {
                (*range.start() as f64..=*range.end() as f64).contains(&quietly::<f64>(node)?)
            }
            (Self::Numbers(range) | Self::ZeroOr(range), value) => {
                range.contains(&tree::integer(value)?)
            }
        };
        (!is_within).then(|| format!("{name} is out of range, expected {self}"))
    }
}

fn quietly<T: Value>(node: &Node<'_>) -> Option<T> {
    T::read(node, &mut super::Reader::default())
}

impl fmt::Display for KeyRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Numbers(range) if *range.end() == i64::MAX => {
                write!(f, "{} or more", range.start())
            }
            Self::Numbers(range) => write!(f, "{} to {}", range.start(), range.end()),
            Self::ZeroOr(range) => write!(f, "0, or {} to {}", range.start(), range.end()),
            Self::Durations(range) => {
                write!(f, "{} to {}", range.start().text(), range.end().text())
            }
            Self::Items(counts) => match (counts.start(), counts.end()) {
                (0, max) => write!(f, "up to {max}"),
                (min, &usize::MAX) => write!(f, "at least {min}"),
                (min, max) => write!(f, "{min} to {max}"),
            },
        }
    }
}

impl Shape {
    /// The name of this type, or of the items of this list.
    pub fn item_noun(&self) -> super::Noun {
        match self {
            Self::Boolean => ["boolean", "booleans"],
            Self::Integer { .. } | Self::Fraction => ["number", "numbers"],
            Self::Text(noun) | Self::TextOrInteger(noun) => *noun,
            Self::Keyword { .. } => ["keyword", "keywords"],
            Self::Secret => ["secret", "secrets"],
            Self::Path => ["path", "paths"],
            Self::List(item) | Self::OneOrMore(item) => item.item_noun(),
            Self::Map(_) | Self::Table(_) => ["table", "tables"],
            Self::TextOrTable(_) => ["text or table", "texts or tables"],
        }
    }
}
