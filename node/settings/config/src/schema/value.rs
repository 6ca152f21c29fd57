//! The values of keys: numbers, lists and tables. Values that are written as texts are in `text`.

use super::{Reader, Shape};
use crate::tree::{self, Node};
use std::{num::NonZeroU16, ops::Range, path::PathBuf};
use toml::{Spanned, de::DeValue};

/// Whether keys that have their default values are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defaults {
    /// Only the keys that differ from their defaults are written.
    Omitted,
    /// Every key that has a value is written.
    Included,
}

/// A type that a key can have.
pub(crate) trait Value: Sized {
    fn shape() -> Shape;

    /// Reads a value. If it returns `None`, it has told the reader why.
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self>;

    /// The TOML that reads back as this value; `None` if the key is left out.
    fn write(&self, defaults: Defaults) -> Option<toml::Value>;

    /// The value of a key that is absent and declares no default; `None` if the key is required.
    fn absent() -> Option<Self> {
        None
    }
}

impl Value for bool {
    fn shape() -> Shape {
        Shape::Boolean
    }

    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let value = node.get_ref().as_bool();
        value.or_else(|| reader.mismatch(node, "true or false"))
    }

    fn write(&self, _: Defaults) -> Option<toml::Value> {
        Some((*self).into())
    }

    fn absent() -> Option<Self> {
        Some(false)
    }
}

/// Reads a whole number between these limits.
fn read_integer(node: &Node<'_>, reader: &mut Reader, min: i64, max: i64) -> Option<i64> {
    let number = tree::integer(node.get_ref()).filter(|number| (min..=max).contains(number));
    number.or_else(|| {
        let expected = match max {
            i64::MAX => format!("a whole number, {min} or more"),
            _ => format!("a whole number from {min} to {max}"),
        };
        match node.get_ref() {
            DeValue::Integer(_) => reader.refuse(node, "found a number out of range", &expected),
            _ => reader.mismatch(node, &expected),
        }
    })
}

macro_rules! integers {
    ($($type:ty: $min:literal ..= $max:expr, as $plain:ty;)*) => {$(
        impl Value for $type {
            fn shape() -> Shape {
                Shape::Integer { min: $min, max: $max }
            }

            fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
                let number = read_integer(node, reader, $min, $max)?;
                Self::try_from(<$plain>::try_from(number).ok()?).ok()
            }

            fn write(&self, _: Defaults) -> Option<toml::Value> {
                i64::try_from(<$plain>::from(*self)).ok().map(Into::into)
            }
        }
    )*};
}

integers! {
    u8: 0..=0xff, as u8;
    u16: 0..=0xffff, as u16;
    NonZeroU16: 1..=0xffff, as u16;
    u32: 0..=0xffff_ffff, as u32;
    u64: 0..=i64::MAX, as u64;
    usize: 0..=i64::try_from(usize::MAX).unwrap_or(i64::MAX), as usize;
}

impl Value for f64 {
    fn shape() -> Shape {
        Shape::Fraction
    }

    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let value = match node.get_ref() {
            DeValue::Float(number) => number.as_str().parse().ok(),
            other => tree::integer(other).map(|number| number as Self),
        };
        value.or_else(|| reader.mismatch(node, "a number"))
    }

    fn write(&self, _: Defaults) -> Option<toml::Value> {
        Some((*self).into())
    }
}

impl Value for PathBuf {
    fn shape() -> Shape {
        Shape::Path
    }

    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        match node.get_ref().as_str() {
            // Messages quote paths, and this may be a private key.
            Some(text) if crate::misplaced::is_file_contents(text) => {
                reader.mismatch(node, "the path of a file, not its contents")
            }
            Some(text) => Some(Self::from(text)),
            None => reader.mismatch(node, "a path"),
        }
    }

    fn write(&self, _: Defaults) -> Option<toml::Value> {
        Some(self.display().to_string().into())
    }
}

impl<T: Value> Value for Option<T> {
    fn shape() -> Shape {
        T::shape()
    }

    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        T::read(node, reader).map(Some)
    }

    fn write(&self, defaults: Defaults) -> Option<toml::Value> {
        self.as_ref()?.write(defaults)
    }

    fn absent() -> Option<Self> {
        Some(None)
    }
}

/// A value with its place in the document. Its key is required, unless it is in an `Option`.
impl<T: Value> Value for Spanned<T> {
    fn shape() -> Shape {
        T::shape()
    }

    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        Some(Self::new(node.span(), T::read(node, reader)?))
    }

    fn write(&self, defaults: Defaults) -> Option<toml::Value> {
        self.get_ref().write(defaults)
    }
}

/// Wraps a value that does not come from a document.
pub(crate) fn unplaced<T>(value: T) -> Spanned<T> {
    Spanned::new(0..0, value)
}

/// The value of a key that has a default, and whether and where the document sets the key.
#[derive(Clone, Debug)]
pub(crate) struct Tracked<T> {
    pub(crate) value: T,
    pub(crate) set_at: Option<Range<usize>>,
}

impl<T> Tracked<T> {
    /// A default.
    pub(crate) fn unset(value: T) -> Self {
        Self::set_if(false, value)
    }

    /// A value for a document that is being written.
    pub(crate) fn set(value: T) -> Self {
        Self::set_if(true, value)
    }

    /// A value that is written only if its key applies. Otherwise it must be the default.
    pub(crate) fn set_if(applies: bool, value: T) -> Self {
        let set_at = applies.then_some(0..0);
        Self { value, set_at }
    }

    /// The place for a problem with the value. A default has no problems.
    pub(crate) fn span(&self) -> Range<usize> {
        self.set_at.clone().unwrap_or_default()
    }
}

impl<T: Value> Value for Tracked<T> {
    fn shape() -> Shape {
        T::shape()
    }

    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let value = T::read(node, reader)?;
        let set_at = Some(node.span());
        Some(Self { value, set_at })
    }

    fn write(&self, defaults: Defaults) -> Option<toml::Value> {
        // Where defaults are omitted, the table drops an unset value by comparing it.
        let is_hidden = self.set_at.is_none() && defaults == Defaults::Included;
        self.value.write(defaults).filter(|_| !is_hidden)
    }
}

impl<T: Value> Value for Vec<T> {
    fn shape() -> Shape {
        Shape::List(Box::new(T::shape()))
    }

    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let Some(items) = node.get_ref().as_array() else {
            return reader.mismatch(node, "a list");
        };
        // All items are read, so that all of their faults are reported.
        let all: Vec<Option<T>> = items.iter().map(|item| T::read(item, reader)).collect();
        all.into_iter().collect()
    }

    fn write(&self, defaults: Defaults) -> Option<toml::Value> {
        let items = self.iter().filter_map(|item| item.write(defaults));
        Some(toml::Value::Array(items.collect()))
    }

    fn absent() -> Option<Self> {
        Some(Self::new())
    }
}

/// One value, or a list of such values.
#[derive(Clone, Debug)]
pub(crate) struct OneOrMore<T>(pub(crate) Vec<T>);

impl<T: Value> Value for OneOrMore<T> {
    fn shape() -> Shape {
        Shape::OneOrMore(Box::new(T::shape()))
    }

    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        match node.get_ref().is_array() {
            true => Vec::read(node, reader).map(Self),
            false => Some(Self(vec![T::read(node, reader)?])),
        }
    }

    fn write(&self, defaults: Defaults) -> Option<toml::Value> {
        match &self.0[..] {
            [only] => only.write(defaults),
            _ => self.0.write(defaults),
        }
    }

    fn absent() -> Option<Self> {
        Some(Self(vec![T::absent()?]))
    }
}

/// A table whose keys are names that the operator chose, in the order of the document.
#[derive(Clone, Debug)]
pub(crate) struct Named<T>(pub(crate) Vec<(Spanned<String>, T)>);

impl<T> FromIterator<(String, T)> for Named<T> {
    fn from_iter<I: IntoIterator<Item = (String, T)>>(entries: I) -> Self {
        let entries = entries.into_iter();
        Self(entries.map(|(name, v)| (unplaced(name), v)).collect())
    }
}

impl<T: Value> Value for Named<T> {
    fn shape() -> Shape {
        Shape::Map(Box::new(T::shape()))
    }

    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let Some(table) = node.get_ref().as_table() else {
            return reader.mismatch(node, "a table for each name");
        };
        let entries = table.iter().map(|(name, node)| {
            let name = Spanned::new(name.span(), name.get_ref().to_string());
            Some((name, T::read(node, reader)?))
        });
        let all: Vec<Option<_>> = entries.collect();
        all.into_iter().collect::<Option<_>>().map(Self)
    }

    fn write(&self, defaults: Defaults) -> Option<toml::Value> {
        let entries = self.0.iter();
        let entries =
            entries.filter_map(|(name, v)| Some((name.get_ref().clone(), v.write(defaults)?)));
        Some(toml::Value::Table(entries.collect()))
    }

    fn absent() -> Option<Self> {
        Some(Self(Vec::new()))
    }
}
