//! Outbound SAs: sealing (RFC 4303 §3.3).

use crate::{
    ESP_HEADER_LEN, Exhausted, Key, RangeError, SequenceNumber, SequenceNumbers, alignment,
    sequence::Allocator,
};
use evergate_crypto::{AssociatedData, prefetch_prefix};
use evergate_model::RESERVABLE_ESN_BITS;
use std::{mem::offset_of, ops::Range};

/// A failure to seal a packet. The cause is always the caller's buffer, never the packet's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EspSealError {
    /// The buffer lacks [`HEADROOM`](crate::HEADROOM) or [`TAILROOM`](crate::TAILROOM), or the
    /// range of the inner packet is not inside it.
    #[error("the buffer has no room for the ESP header or trailer")]
    NoRoom,
}

/// An outbound SA. Cheap to create: the key schedule is computed only at the first packet.
#[derive(Debug)]
#[repr(C)] // what each packet needs lies together
pub struct OutboundSa {
    spi: u32,
    esn: bool,
    /// The bits of each IV above those of the sequence number.
    iv_field: u64,
    key: Key,
    sequence: Allocator,
}

impl OutboundSa {
    /// An SA without any reservation: it sends nothing before [`Self::extend`].
    pub fn new(spi: u32, key: Key, esn: bool) -> Self {
        let sequence = Allocator::new(esn);
        Self {
            spi,
            key,
            esn,
            iv_field: 0,
            sequence,
        }
    }

    /// Fills the bits of each IV that no sequence number reaches from `random`: 32, or 24 with
    /// extended sequence numbers. Distinct numbers still give distinct IVs, and a number that is
    /// used again after a rollback gets another IV unless the fields agree (RFC 4106 §3.1). An
    /// implicit IV is the sequence number, and has no such field (RFC 8750 §4).
    #[must_use]
    pub fn with_iv_field(mut self, random: u64) -> Self {
        if self.key.lengths().iv_len > 0 {
            self.iv_field = random << if self.esn { RESERVABLE_ESN_BITS } else { 32 };
        }
        self
    }

    /// Prefetches the fields that every packet needs.
    pub fn fetch(&self) {
        prefetch_prefix(self, offset_of!(Self, sequence) + Allocator::HOT_LEN);
    }

    /// Prefetches the remaining data needed to seal a packet, like
    /// [`InboundSa::warm`](crate::InboundSa::warm).
    pub fn warm(&self) {
        self.key.warm();
    }

    /// The peer's SPI.
    pub fn spi(&self) -> u32 {
        self.spi
    }

    /// The key.
    pub fn key(&self) -> &Key {
        &self.key
    }

    /// Whether sequence numbers have 64 bits.
    pub fn esn(&self) -> bool {
        self.esn
    }

    /// Takes the next reserved sequence number. Lock-free while a range lasts.
    ///
    /// # Errors
    /// If nothing is reserved: the packet must be dropped and counted.
    pub fn next_seq(&self) -> Result<SequenceNumber, Exhausted> {
        self.sequence.take()
    }

    /// Takes up to `most` reserved sequence numbers at once, and at least one: fewer where a
    /// reserved range ends.
    ///
    /// # Errors
    /// If nothing is reserved: the packets must be dropped and counted.
    pub fn next_seqs(&self, most: usize) -> Result<SequenceNumbers, Exhausted> {
        self.sequence.take_some(most as u64)
    }

    /// Bytes of an ESP packet of this SA before the inner packet: header and IV.
    pub fn head_len(&self) -> usize {
        ESP_HEADER_LEN + self.key.lengths().iv_len
    }

    /// Bytes of an ESP packet of this SA behind an inner packet of this length: trailer and ICV.
    pub fn tail_len(&self, inner_len: usize) -> usize {
        let shape = self.key.lengths();
        // As `next_multiple_of`, without a division.
        let mask = alignment(shape.block) - 1;
        ((inner_len + 2 + mask) & !mask) - inner_len + shape.icv_len
    }

    /// Queues a reserved half-open range (`start` included, `end` excluded) after the existing
    /// ones. It may start beyond the end of the last one (a jump), but never before.
    ///
    /// # Errors
    /// If the range overlaps an earlier one, contains 0, exceeds the 32-bit space without ESN, or
    /// too many disjoint ranges are queued.
    pub fn extend(&self, range: Range<u64>) -> Result<(), RangeError> {
        self.sequence.extend(range)
    }

    /// Discards the reserved numbers among the next `count`, and returns how many those were.
    pub fn skip(&self, count: u64) -> u64 {
        self.sequence.skip(count)
    }

    /// Discards all unused reserved numbers; nothing is sent until [`Self::extend`]. A number taken
    /// concurrently by another thread may still be sent.
    pub fn revoke(&self) {
        self.sequence.revoke();
    }

    /// Returns the count of reserved numbers left.
    pub fn remaining(&self) -> u64 {
        self.sequence.remaining()
    }

    /// Returns the next number, or the lowest start of a new range if none is left.
    pub fn peek_seq(&self) -> u64 {
        self.sequence.next()
    }

    /// Seals the packet at `inner` in `buf` in place and returns the range of the ESP packet.
    /// Overwrites [`HEADROOM`](crate::HEADROOM) bytes before it and up to
    /// [`TAILROOM`](crate::TAILROOM) after it. `next_header` is
    /// [`protocol::IPV4`](crate::protocol::IPV4), [`protocol::IPV6`](crate::protocol::IPV6) or
    /// [`protocol::NO_NEXT_HEADER`](crate::protocol::NO_NEXT_HEADER).
    ///
    /// # Errors
    /// If the buffer is too small. Then the sequence number is lost, which only makes a gap.
    pub fn seal(
        &self,
        seq: SequenceNumber,
        next_header: u8,
        buf: &mut [u8],
        inner: Range<usize>,
    ) -> Result<Range<usize>, EspSealError> {
        // Each number is taken once, and so is each IV (RFC 4106 §3.1).
        self.seal_numbered(
            seq.get(),
            seq.get() ^ self.iv_field,
            next_header,
            buf,
            inner,
        )
    }

    /// Seals under the sequence number `seq` with the IV that belongs to `number`.
    fn seal_numbered(
        &self,
        seq: u64,
        number: u64,
        next_header: u8,
        buf: &mut [u8],
        inner: Range<usize>,
    ) -> Result<Range<usize>, EspSealError> {
        let shape = self.key.lengths();
        let head_len = self.head_len();
        let start = inner
            .start
            .checked_sub(head_len)
            .ok_or(EspSealError::NoRoom)?;
        let inner_len = inner
            .end
            .checked_sub(inner.start)
            .ok_or(EspSealError::NoRoom)?;
        let end = inner.end + self.tail_len(inner_len);
        let text_len = end - inner.start - shape.icv_len;
        let packet = buf.get_mut(start..end).ok_or(EspSealError::NoRoom)?;

        let (header, rest) = packet.split_at_mut(ESP_HEADER_LEN);
        let (iv, rest) = rest.split_at_mut(shape.iv_len);
        let (text, icv) = rest.split_at_mut(text_len);
        header[..4].copy_from_slice(&self.spi.to_be_bytes());
        header[4..].copy_from_slice(&seq.to_be_bytes()[4..]);
        write_trailer(&mut text[inner_len..], next_header);
        let aad = Aad::new(self.spi, seq, self.esn);
        self.key
            .seal(number, &aad.associated(header), iv, text, icv);
        Ok(start..end)
    }
}

/// Writes the padding 1, 2, 3, …, Pad Length and Next Header (RFC 4303 §2.4 to §2.6).
fn write_trailer(trailer: &mut [u8], next_header: u8) {
    let pad_len = trailer.len() - 2;
    for (value, byte) in (1..).zip(&mut trailer[..pad_len]) {
        *byte = value;
    }
    trailer[pad_len] = u8::try_from(pad_len).expect("less than a block fills a block");
    trailer[pad_len + 1] = next_header;
}

/// The associated data: SPI and full sequence number (RFC 4106 §5, RFC 7634 §2.1). An integrity
/// algorithm instead covers the header and, after the ciphertext, the high half of an extended
/// sequence number (RFC 4303 §2.8, §3.3.2.1).
pub(crate) struct Aad {
    bytes: [u8; 12],
    len: usize,
    high: [u8; 4],
}

impl Aad {
    pub(crate) fn new(spi: u32, seq: u64, esn: bool) -> Self {
        let mut bytes = [0; 12];
        let mut high = [0; 4];
        bytes[..4].copy_from_slice(&spi.to_be_bytes());
        let number = seq.to_be_bytes();
        high.copy_from_slice(&number[..4]);
        let len = if esn {
            bytes[4..].copy_from_slice(&number);
            12
        } else {
            bytes[4..8].copy_from_slice(&number[4..]);
            8
        };
        Self { bytes, len, high }
    }

    /// `header` is the ESP header as it is on the wire.
    pub(crate) fn associated<'a>(&'a self, header: &'a [u8]) -> AssociatedData<'a> {
        let esn = self.len == self.bytes.len();
        AssociatedData {
            aead: &self.bytes[..self.len],
            before: header,
            after: if esn { &self.high } else { &[] },
        }
    }
}

#[cfg(test)]
mod tests;
