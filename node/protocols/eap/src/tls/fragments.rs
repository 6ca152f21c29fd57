//! Fragments of TLS flights (RFC 5216 §2.1.5, §3.1).

use crate::{EapError, limits::MAX_TLS_MESSAGE};

/// TLS bytes in one packet. With the headers of EAP and IKE it fits the IPv6 minimum MTU.
const FRAGMENT_LEN: usize = 1024;

const LENGTH_INCLUDED: u8 = 0x80;
const MORE_FRAGMENTS: u8 = 0x40;
pub(crate) const START: u8 = 0x20;

pub(super) const ACKNOWLEDGEMENT: [u8; 1] = [0];

/// Whether type data is empty but for its flags. Some peers add a length of zero.
pub(crate) fn is_acknowledgement(data: &[u8]) -> bool {
    matches!(data, [0] | [LENGTH_INCLUDED, 0, 0, 0, 0])
}

/// A flight that is being received.
#[derive(Default)]
pub(super) struct Incoming {
    bytes: Vec<u8>,
    announced: Option<usize>,
}

impl Incoming {
    /// Adds the type data of a packet, and returns the flight if it is complete.
    pub(super) fn add(&mut self, data: &[u8]) -> Result<Option<Vec<u8>>, EapError> {
        let truncated = || EapError::Malformed("the EAP-TLS header is truncated");
        let (flags, mut fragment) = data.split_first().ok_or_else(truncated)?;
        if flags & LENGTH_INCLUDED != 0 {
            let (len, rest) = fragment.split_first_chunk().ok_or_else(truncated)?;
            let len = usize::try_from(u32::from_be_bytes(*len)).unwrap_or(usize::MAX);
            self.announced.get_or_insert(len);
            fragment = rest;
        }
        let len = self.bytes.len() + fragment.len();
        if len.max(self.announced.unwrap_or(0)) > MAX_TLS_MESSAGE {
            return Err(EapError::TooLong);
        }
        self.bytes.extend_from_slice(fragment);
        let has_more = flags & MORE_FRAGMENTS != 0;
        let fits = |all: usize| if has_more { len < all } else { len == all };
        if (has_more && fragment.is_empty()) || !self.announced.is_none_or(fits) {
            return Err(EapError::Malformed("the EAP-TLS fragments do not add up"));
        }
        Ok((!has_more).then(|| std::mem::take(self).bytes))
    }
}

/// A flight that is being sent.
#[derive(Default)]
pub(super) struct Outgoing {
    bytes: Vec<u8>,
    sent: usize,
}

impl Outgoing {
    pub(super) fn new(bytes: Vec<u8>) -> Self {
        Self { bytes, sent: 0 }
    }

    pub(super) fn has_more(&self) -> bool {
        self.sent < self.bytes.len()
    }

    /// The type data of the next packet, if anything is left.
    pub(super) fn next_fragment(&mut self) -> Option<Vec<u8>> {
        let fragment = self.bytes[self.sent..].chunks(FRAGMENT_LEN).next()?;
        let is_first = self.sent == 0;
        self.sent += fragment.len();
        let len = u32::try_from(self.bytes.len()).ok()?.to_be_bytes();
        Some(match (is_first, self.has_more()) {
            (true, true) => [&[LENGTH_INCLUDED | MORE_FRAGMENTS], &len[..], fragment].concat(),
            (false, true) => [&[MORE_FRAGMENTS], fragment].concat(),
            (_, false) => [&[0], fragment].concat(),
        })
    }
}
