//! The unit of format 3: a value with its encoding and its length.
//!
//! ```text
//! encoding (1) | length (4) | value
//! ```

use serde::{Serialize, de::DeserializeOwned};
use std::io::Write;
use zeroize::Zeroizing;

/// A value with named fields and variants (CBOR, RFC 8949), so that a new field shifts no other. A
/// reader gives a missing field its default.
pub(crate) const NAMED: u8 = 0x7f;

/// The first version of the encoding by position (postcard), for what every handshake writes. If a
/// type in it changes after a release, the next version gets the next lower number.
pub(crate) const POSITIONAL: u8 = 0x7e;

/// A value that cannot be encoded, or has more than 4 GiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the value cannot be encoded")]
pub struct Unencodable;

/// Appends a section with named fields.
pub(crate) fn write_named<T: Serialize>(value: &T, out: &mut Vec<u8>) -> Result<(), Unencodable> {
    framed(NAMED, out, |out| {
        ciborium::into_writer(value, out as &mut dyn Write).map_err(|_| Unencodable)
    })
}

/// Appends a section that is encoded by position.
pub(crate) fn write_positional<T: Serialize>(
    value: &T,
    out: &mut Vec<u8>,
) -> Result<(), Unencodable> {
    framed(POSITIONAL, out, |out| {
        postcard::to_extend(value, out).map_err(|_| Unencodable)
    })
}

fn framed(
    encoding: u8,
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), Unencodable>,
) -> Result<(), Unencodable> {
    out.extend([encoding, 0, 0, 0, 0]);
    let start = out.len();
    write(out)?;
    let len = u32::try_from(out.len() - start).map_err(|_| Unencodable)?;
    out[start - size_of::<u32>()..start].copy_from_slice(&len.to_be_bytes());
    Ok(())
}

/// Takes a section with named fields from the start of `bytes`.
pub(crate) fn read_named<T: DeserializeOwned>(bytes: &mut &[u8]) -> Option<T> {
    let mut content = take(NAMED, bytes)?;
    // An embedded policy is read through this buffer, and must fit into it.
    let mut buffer = Zeroizing::new(vec![0; content.len()]);
    let value = ciborium::de::from_reader_with_buffer(&mut content, &mut buffer).ok()?;
    content.is_empty().then_some(value)
}

/// Takes a section that is encoded by position from the start of `bytes`.
pub(crate) fn read_positional<T: DeserializeOwned>(bytes: &mut &[u8]) -> Option<T> {
    let (value, rest) = postcard::take_from_bytes(take(POSITIONAL, bytes)?).ok()?;
    rest.is_empty().then_some(value)
}

fn take<'a>(encoding: u8, bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (len, rest) = bytes.strip_prefix(&[encoding])?.split_first_chunk()?;
    let (content, rest) = rest.split_at_checked(u32::from_be_bytes(*len).try_into().ok()?)?;
    *bytes = rest;
    Some(content)
}
