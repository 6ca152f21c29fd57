//! Fills AGGFRAG payloads.

use super::HEADER_LEN;

/// The shortest first fragment: an IPv6 header, so that no receiver has to wait for the length.
const MIN_FIRST_FRAGMENT: usize = 40;

/// An AGGFRAG payload that is being filled. Its buffer is reused.
#[derive(Default)]
pub struct Encoder {
    bytes: Vec<u8>,
    capacity: usize,
    may_fragment: bool,
}

impl Encoder {
    /// Begins a payload of up to `capacity` bytes, header included.
    pub fn begin(&mut self, capacity: usize, may_fragment: bool) {
        self.capacity = capacity.max(HEADER_LEN + MIN_FIRST_FRAGMENT);
        self.may_fragment = may_fragment;
        self.bytes.clear();
        self.bytes.extend_from_slice(&[0; HEADER_LEN]);
    }

    /// Appends what fits of an IP packet of up to 65,535 bytes, and returns how many bytes that
    /// was. The previous payload ended with the packet's first `sent` bytes.
    ///
    /// If anything is left, this payload is full, and the rest must begin the payload with the next
    /// sequence number (RFC 9347 §2.2.3). An empty payload always takes something: where it may not
    /// fragment, it exceeds its capacity.
    pub fn push(&mut self, packet: &[u8], sent: usize) -> usize {
        let rest = &packet[sent..];
        let is_first = self.bytes.len() == HEADER_LEN;
        if sent > 0 {
            debug_assert!(is_first, "a fragment continues at the start of a payload");
            let offset = u16::try_from(rest.len()).unwrap_or(u16::MAX);
            self.bytes[2..HEADER_LEN].copy_from_slice(&offset.to_be_bytes());
        }
        let room = self.capacity.saturating_sub(self.bytes.len());
        let taken = match self.may_fragment {
            _ if rest.len() <= room => rest.len(),
            true if room >= MIN_FIRST_FRAGMENT => room,
            true => {
                // Payloads of equal length can be handed to the kernel as one.
                self.pad();
                0
            }
            false if is_first => rest.len(),
            false => 0,
        };
        self.bytes.extend_from_slice(&rest[..taken]);
        taken
    }

    /// Fills the payload to its capacity with a Pad Data Block (RFC 9347 §6.1.3.3).
    pub fn pad(&mut self) {
        self.bytes.resize(self.capacity.max(self.bytes.len()), 0);
    }

    /// The payload so far.
    pub fn payload(&self) -> &[u8] {
        &self.bytes
    }
}
