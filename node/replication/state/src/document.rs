//! Encoding of the policy and of its patches in the log and in snapshots: an embedded document with
//! named fields (CBOR, RFC 8949).
//!
//! The policy has had named fields in every format. Omitted fields take their defaults, so old and
//! new versions read a document alike as long as it uses no new features.

use crate::patch::Step;
use evergate_ike::policy::Policy;
use serde::{Deserializer, Serializer, de, ser};
use std::{
    fmt,
    io::{self, Write},
    marker::PhantomData,
    sync::Arc,
};
use zeroize::Zeroizing;

/// A value that is embedded as a document.
///
/// The codec is half of this crate's machine code. These functions are not generic, so that it is
/// compiled once, and not for each writer and in each crate that encodes a command.
pub(crate) trait Document: Sized {
    fn encode(&self, to: &mut dyn Write) -> Result<(), ciborium::ser::Error<io::Error>>;
    fn decode(from: &mut &[u8]) -> Result<Self, ciborium::de::Error<io::Error>>;
}

macro_rules! documents {
    ($($type:ty),*) => {$(
        impl Document for $type {
            fn encode(&self, to: &mut dyn Write) -> Result<(), ciborium::ser::Error<io::Error>> {
                ciborium::into_writer(self, to)
            }

            fn decode(from: &mut &[u8]) -> Result<Self, ciborium::de::Error<io::Error>> {
                ciborium::from_reader(from)
            }
        }
    )*};
}

documents!(Arc<Policy>, Vec<Step>, Step);

/// The length of a document in bytes. A value that cannot be encoded fails when it is serialised.
pub(crate) fn encoded_len(value: &impl Document) -> usize {
    let mut length = Length(0);
    value.encode(&mut length).map_or(0, |()| length.0)
}

pub(crate) fn serialize<S: Serializer>(value: &impl Document, to: S) -> Result<S::Ok, S::Error> {
    // Allocate the final size up front: growing would leave copies of secrets behind.
    let mut bytes = Zeroizing::new(Vec::with_capacity(encoded_len(value)));
    value.encode(&mut *bytes).map_err(ser::Error::custom)?;
    to.serialize_bytes(&bytes)
}

pub(crate) fn deserialize<'de, T: Document, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    from.deserialize_bytes(DocumentVisitor(PhantomData))
}

struct DocumentVisitor<T>(PhantomData<T>);

impl<T: Document> de::Visitor<'_> for DocumentVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a policy")
    }

    fn visit_bytes<E: de::Error>(self, mut bytes: &[u8]) -> Result<T, E> {
        let value = T::decode(&mut bytes).map_err(E::custom)?;
        if bytes.is_empty() {
            Ok(value)
        } else {
            Err(E::custom("trailing data after the policy"))
        }
    }
}

/// A writer that only counts bytes.
struct Length(usize);

impl Write for Length {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
