//! The Internet checksum (RFC 1071).

/// The checksum of parts with an even number of bytes each, and of `more`: the sum of the protocol
/// and the length of a pseudo-header.
pub(crate) fn of(parts: &[&[u8]], more: u32) -> u16 {
    let pairs = parts.iter().flat_map(|part| part.as_chunks().0);
    let words = pairs.map(|pair| u32::from(u16::from_be_bytes(*pair)));
    let mut sum = more + words.sum::<u32>();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !u16::try_from(sum).unwrap_or(0)
}
