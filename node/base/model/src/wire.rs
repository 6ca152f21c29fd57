//! The encoding of messages between processes, which may run different releases.
//!
//! A message is encoded by position (postcard), and a reader ignores the bytes after what it knows.
//! A message therefore grows at its end, and nowhere else:
//! - A new field has the type [`Added`], and is the last one of the outermost type or of its
//!   variant. A type of a library is sent as `(Type, Added<Field>)`. What belongs to the items of a
//!   list is a second list at the end.
//! - A new variant is the last one of its enum. An earlier release refuses a message that has it,
//!   so it is sent only once the cluster has raised its format, or if the sender can do without.
//!
//! The sender must be correct if the receiver ignores the field. Nothing is ever removed or moved.
//! The replicated state has stricter rules, because all members must read it alike: see
//! `format_version` in `evergate-state`.

use serde::{
    Deserialize, Deserializer, Serialize,
    de::{self, SeqAccess, Visitor},
};
use std::{fmt, marker::PhantomData};

/// Why a message was not encoded or decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// It has a sequence of unknown length.
    #[error("a message cannot be encoded")]
    Unencodable,
    /// It is cut short, is malformed, or has an unknown variant.
    #[error("a message is cut short, malformed, or of a later release")]
    Undecodable,
}

/// Encodes a message.
///
/// # Errors
/// If the message has a sequence of unknown length.
pub fn encode<T: Serialize + ?Sized>(message: &T) -> Result<Vec<u8>, Error> {
    postcard::to_vec(message).map_err(|_| Error::Unencodable)
}

/// Decodes a message, and ignores what a later release has added to it.
///
/// # Errors
/// If the message is cut short, is malformed, or has an unknown variant.
pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Error> {
    postcard::from_bytes(bytes).map_err(|_| Error::Undecodable)
}

/// A field that was added to the end of a message. It is `None` if the sender's release lacks it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Added<T>(pub Option<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Added<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_tuple(2, AddedVisitor(PhantomData))
    }
}

/// Reads an `Option` as its tag and its value, to tell a missing field from one that is cut short.
struct AddedVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for AddedVisitor<T> {
    type Value = Added<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an optional field, or the end of the message")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Self::Value, A::Error> {
        match parts.next_element::<u8>() {
            // Reading a byte fails only at the end of the message.
            Err(_) | Ok(None | Some(0)) => Ok(Added(None)),
            Ok(Some(1)) => parts.next_element().map(Added),
            Ok(Some(_)) => Err(de::Error::custom("an option has an unknown tag")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One message as three releases define it.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum First {
        Renew(u64),
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Second {
        Renew(u64, Added<String>),
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Third {
        Renew(u64, Added<String>, Added<bool>),
        Leave,
    }

    fn third() -> Vec<u8> {
        let zone = Added(Some("east".to_owned()));
        encode(&Third::Renew(7, zone, Added(Some(true)))).unwrap()
    }

    #[test]
    fn an_earlier_release_reads_the_fields_that_it_knows() {
        assert_eq!(decode(&third()), Ok(First::Renew(7)));
        let zone = Added(Some("east".to_owned()));
        assert_eq!(decode(&third()), Ok(Second::Renew(7, zone)));
    }

    #[test]
    fn a_later_release_sees_which_fields_were_sent() {
        let first = encode(&First::Renew(7)).unwrap();
        assert_eq!(
            decode(&first),
            Ok(Third::Renew(7, Added(None), Added(None)))
        );
        let zone = Added(Some("east".to_owned()));
        let sent = Third::Renew(7, zone, Added(Some(true)));
        assert_eq!(decode(&third()), Ok(sent));
        let with_gap = Third::Renew(7, Added(None), Added(Some(false)));
        let bytes = encode(&with_gap).unwrap();
        assert_eq!(decode(&bytes), Ok(with_gap));
    }

    #[test]
    fn an_unknown_variant_and_half_a_field_are_refused() {
        assert!(decode::<First>(&encode(&Third::Leave).unwrap()).is_err());
        let whole = third();
        let readable = (0..=whole.len()).filter(|n| decode::<Third>(&whole[..*n]).is_ok());
        assert_eq!(readable.collect::<Vec<_>>(), [2, 8, 10]);
        assert!(decode::<Second>(&[0, 7, 2]).is_err());
    }
}
