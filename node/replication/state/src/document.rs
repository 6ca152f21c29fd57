//! Encoding of the policy in the log and in snapshots: an embedded document with named fields
//! (CBOR, RFC 8949).
//!
//! Other replicated data is encoded by position, because there is a lot of it. The policy is small
//! but grows with every feature. Omitted fields take their defaults, so old and new versions read a
//! document alike as long as it uses no new features.

use evergate_ike::policy::Policy;
use serde::{Deserializer, Serializer, de, ser};
use std::{
    fmt,
    io::{self, Write},
    sync::Arc,
};
use zeroize::Zeroizing;

pub(crate) fn serialize<S: Serializer>(policy: &Policy, to: S) -> Result<S::Ok, S::Error> {
    let mut length = Length(0);
    encode(policy, &mut length).map_err(ser::Error::custom)?;
    // Allocate the final size up front: growing would leave copies of secrets behind.
    let mut bytes = Zeroizing::new(Vec::with_capacity(length.0));
    encode(policy, &mut *bytes).map_err(ser::Error::custom)?;
    to.serialize_bytes(&bytes)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<Policy>, D::Error> {
    from.deserialize_bytes(PolicyVisitor)
}

// The codec is half of this crate's machine code. These two functions are not generic, so that it
// is compiled once, and not for each writer and in each crate that encodes a command.
fn encode(policy: &Policy, to: &mut dyn Write) -> Result<(), ciborium::ser::Error<io::Error>> {
    ciborium::into_writer(policy, to)
}

fn decode(from: &mut &[u8]) -> Result<Arc<Policy>, ciborium::de::Error<io::Error>> {
    ciborium::from_reader(from)
}

struct PolicyVisitor;

impl de::Visitor<'_> for PolicyVisitor {
    type Value = Arc<Policy>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a policy")
    }

    fn visit_bytes<E: de::Error>(self, mut bytes: &[u8]) -> Result<Self::Value, E> {
        let policy = decode(&mut bytes).map_err(E::custom)?;
        if bytes.is_empty() {
            Ok(policy)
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
