//! Reads values that were encoded by position, and hands them to today's types by name.

use super::layout::{Fields, Layout};
use postcard::{DeserializerError, UnexpectedEnd};
use serde::{
    Deserialize,
    de::{
        DeserializeSeed, Deserializer, EnumAccess, Error as _, IntoDeserializer, MapAccess,
        SeqAccess, VariantAccess, Visitor,
    },
};

type Error = DeserializerError<UnexpectedEnd, !>;
pub(super) type Result<T> = std::result::Result<T, Error>;

/// The rest of some bytes in a layout.
#[derive(Clone, Copy)]
pub(super) struct Reader<'de> {
    pub(super) layout: &'static Layout,
    pub(super) rest: &'de [u8],
}

impl<'de> Reader<'de> {
    /// Reads the next value.
    pub(super) fn read<T: Deserialize<'de>>(&mut self) -> Result<T> {
        T::deserialize(self)
    }

    /// Reads a value that has no fields, and so is the same in all layouts.
    fn plain<T: Deserialize<'de>>(&mut self) -> Result<T> {
        let (value, rest) = postcard::take_from_bytes(self.rest)?;
        self.rest = rest;
        Ok(value)
    }

    fn items(&mut self, left: usize) -> Items<'_, 'de> {
        Items { reader: self, left }
    }

    fn named(&mut self, fields: Fields) -> Named<'_, 'de> {
        Named {
            reader: self,
            fields,
        }
    }
}

macro_rules! plain {
    ($($method:ident $visit:ident,)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            visitor.$visit(self.plain()?)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    plain! {
        deserialize_bool visit_bool,
        deserialize_i8 visit_i8,
        deserialize_i16 visit_i16,
        deserialize_i32 visit_i32,
        deserialize_i64 visit_i64,
        deserialize_u8 visit_u8,
        deserialize_u16 visit_u16,
        deserialize_u32 visit_u32,
        deserialize_u64 visit_u64,
        deserialize_u128 visit_u128,
        deserialize_str visit_borrowed_str,
        deserialize_string visit_borrowed_str,
        deserialize_bytes visit_borrowed_bytes,
        deserialize_byte_buf visit_borrowed_bytes,
    }

    // No released layout has these.
    serde::forward_to_deserialize_any!(f32 f64 char unit_struct identifier ignored_any);

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        Err(Error::UnsupportedDeserAny)
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.plain()? {
            visitor.visit_some(self)
        } else {
            visitor.visit_none()
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let len = self.plain()?;
        visitor.visit_seq(self.items(len))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let len = self.plain()?;
        visitor.visit_map(self.items(len))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(self.items(len))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value> {
        visitor.visit_seq(self.items(len))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &str,
        present: Fields,
        visitor: V,
    ) -> Result<V::Value> {
        let fields = (self.layout.fields)(name).unwrap_or(present);
        visitor.visit_map(self.named(fields))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &str,
        present: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        let position: usize = self.plain()?;
        let found = match (self.layout.variants)(name) {
            Some(all) => all.get(position).map(|&(name, own)| (name, Some(own))),
            None => present.get(position).map(|&name| (name, None)),
        };
        let (name, fields) = found.ok_or_else(|| Error::custom("an unknown variant"))?;
        visitor.visit_enum(Variant {
            reader: self,
            name,
            fields,
        })
    }
}

/// The rest of a list, a tuple or a map.
struct Items<'a, 'de> {
    reader: &'a mut Reader<'de>,
    left: usize,
}

impl<'de> SeqAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        let Some(left) = self.left.checked_sub(1) else {
            return Ok(None);
        };
        self.left = left;
        seed.deserialize(&mut *self.reader).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left.min(self.reader.rest.len()))
    }
}

impl<'de> MapAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        seed.deserialize(&mut *self.reader)
    }
}

/// The rest of a struct's or a variant's fields.
struct Named<'a, 'de> {
    reader: &'a mut Reader<'de>,
    fields: Fields,
}

impl<'de> MapAccess<'de> for Named<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        let name = self.fields.split_off_first();
        name.map(|name| seed.deserialize(name.into_deserializer()))
            .transpose()
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        seed.deserialize(&mut *self.reader)
    }
}

/// A variant whose position has been read.
struct Variant<'a, 'de> {
    reader: &'a mut Reader<'de>,
    name: &'static str,
    /// `None` if the layout does not list the enum.
    fields: Option<Fields>,
}

impl<'de> EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        let name = IntoDeserializer::<Error>::into_deserializer(self.name);
        Ok((seed.deserialize(name)?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<()> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        seed.deserialize(self.reader)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(self.reader.items(len))
    }

    fn struct_variant<V: Visitor<'de>>(self, present: Fields, visitor: V) -> Result<V::Value> {
        visitor.visit_map(self.reader.named(self.fields.unwrap_or(present)))
    }
}
