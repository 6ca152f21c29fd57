//! Writes today's types in the layout of the previous release.
//!
//! A field that the layout lacks is left out: the gate keeps such a field at its default until the
//! upgrade is finalised. A variant that the layout lacks is an error.

use super::layout::{Fields, PREVIOUS};
use postcard::SerializerError;
use serde::{
    Serialize,
    ser::{
        Error as _, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant,
        SerializeTuple, SerializeTupleStruct, SerializeTupleVariant, Serializer,
    },
};

type Error = SerializerError<!, !>;
pub(crate) type Result<T> = std::result::Result<T, Error>;

/// Appends to a buffer.
pub(super) struct Writer<'a>(pub(super) &'a mut Vec<u8>);

impl<'a> Writer<'a> {
    /// Appends a value.
    pub(super) fn write<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
        value.serialize(Writer(self.0))
    }

    /// Appends a value that has no fields, and so is the same in all layouts.
    fn plain<T: Serialize>(&mut self, value: T) -> Result<()> {
        postcard::to_extend(&value, self.0)
    }

    /// Appends a variant's position, and returns its fields if the layout lists the enum.
    fn variant(&mut self, of: &str, present: u32, name: &str) -> Result<Option<Fields>> {
        let Some(all) = (PREVIOUS.variants)(of) else {
            return self.plain(present).map(|()| None);
        };
        let position = all.iter().position(|(known, _)| *known == name);
        let position = position.ok_or_else(|| Error::custom("the layout lacks a variant"))?;
        self.plain(position)?;
        Ok(Some(all[position].1))
    }

    fn counted(mut self, len: Option<usize>) -> Result<Self> {
        self.plain(len.ok_or(Error::SeqLengthUnknown)?)?;
        Ok(self)
    }

    fn named(self, fields: Option<Fields>) -> Named<'a> {
        Named {
            writer: self,
            fields,
        }
    }
}

macro_rules! plain {
    ($($method:ident $type:ty,)*) => {$(
        fn $method(mut self, value: $type) -> Result<()> {
            self.plain(value)
        }
    )*};
}

impl<'a> Serializer for Writer<'a> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Named<'a>;
    type SerializeStructVariant = Named<'a>;

    plain! {
        serialize_bool bool,
        serialize_i8 i8,
        serialize_i16 i16,
        serialize_i32 i32,
        serialize_i64 i64,
        serialize_u8 u8,
        serialize_u16 u16,
        serialize_u32 u32,
        serialize_u64 u64,
        serialize_u128 u128,
        serialize_f32 f32,
        serialize_f64 f64,
        serialize_char char,
        serialize_str &str,
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_bytes(mut self, bytes: &[u8]) -> Result<()> {
        self.plain(bytes.len())?;
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn serialize_none(mut self) -> Result<()> {
        self.plain(false)
    }

    fn serialize_some<T: Serialize + ?Sized>(mut self, value: &T) -> Result<()> {
        self.plain(true)?;
        self.write(value)
    }

    fn serialize_unit(self) -> Result<()> {
        Ok(())
    }

    fn serialize_unit_struct(self, _: &str) -> Result<()> {
        Ok(())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(mut self, _: &str, value: &T) -> Result<()> {
        self.write(value)
    }

    fn serialize_seq(self, len: Option<usize>) -> Result<Self> {
        self.counted(len)
    }

    fn serialize_map(self, len: Option<usize>) -> Result<Self> {
        self.counted(len)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Self> {
        Ok(self)
    }

    fn serialize_struct(self, name: &str, _: usize) -> Result<Named<'a>> {
        Ok(self.named((PREVIOUS.fields)(name)))
    }

    fn serialize_unit_variant(mut self, of: &str, position: u32, name: &str) -> Result<()> {
        self.variant(of, position, name).map(drop)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        mut self,
        of: &str,
        position: u32,
        name: &str,
        value: &T,
    ) -> Result<()> {
        self.variant(of, position, name)?;
        self.write(value)
    }

    fn serialize_tuple_variant(
        mut self,
        of: &str,
        position: u32,
        name: &str,
        _: usize,
    ) -> Result<Self> {
        self.variant(of, position, name)?;
        Ok(self)
    }

    fn serialize_struct_variant(
        mut self,
        of: &str,
        position: u32,
        name: &str,
        _: usize,
    ) -> Result<Named<'a>> {
        let fields = self.variant(of, position, name)?;
        Ok(self.named(fields))
    }
}

/// Implements the traits of compounds whose parts simply follow each other.
macro_rules! concatenated {
    ($($compound:ident $($method:ident)*,)*) => {$(
        impl $compound for Writer<'_> {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
                self.write(value)
            })*

            fn end(self) -> Result<()> {
                Ok(())
            }
        }
    )*};
}

concatenated! {
    SerializeSeq serialize_element,
    SerializeTuple serialize_element,
    SerializeTupleStruct serialize_field,
    SerializeTupleVariant serialize_field,
    SerializeMap serialize_key serialize_value,
}

/// A struct or a variant with named fields.
pub(super) struct Named<'a> {
    writer: Writer<'a>,
    /// The fields that are still to come; `None` if the layout does not list the type.
    fields: Option<Fields>,
}

impl SerializeStruct for Named<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<()> {
        if let Some(fields) = &mut self.fields {
            if fields.first() != Some(&name) {
                return Ok(());
            }
            fields.split_off_first();
        }
        self.writer.write(value)
    }

    /// Fails if today's type has lost a field of the layout, or has them in another order.
    fn end(self) -> Result<()> {
        let is_complete = self.fields.is_none_or(<[&str]>::is_empty);
        is_complete.ok_or_else(|| Error::custom("a field of the layout is missing"))
    }
}

impl SerializeStructVariant for Named<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(
        &mut self,
        name: &'static str,
        value: &T,
    ) -> Result<()> {
        SerializeStruct::serialize_field(self, name, value)
    }

    fn end(self) -> Result<()> {
        SerializeStruct::end(self)
    }
}
