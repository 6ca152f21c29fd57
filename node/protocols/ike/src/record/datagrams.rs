//! Messages that a record keeps as they were sent.
//!
//! These messages make up most of a record's size. The functions here encode each datagram as one
//! string of bytes; serde's default would encode it byte by byte, to the same result.

use serde::{Deserialize, Deserializer, Serializer};
use serde_bytes::{ByteBuf, Bytes};

/// A message as sent: one datagram, or its fragments in order (RFC 7383). A retransmission sends
/// all of them.
pub type Datagrams = Vec<Vec<u8>>;

pub(super) fn serialize<S: Serializer>(datagrams: &[Vec<u8>], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(datagrams.iter().map(|datagram| Bytes::new(datagram)))
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Datagrams, D::Error> {
    let datagrams = Vec::<ByteBuf>::deserialize(from)?;
    Ok(datagrams.into_iter().map(ByteBuf::into_vec).collect())
}
