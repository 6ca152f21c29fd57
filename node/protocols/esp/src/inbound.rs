//! Inbound SAs: opening (RFC 4303 §3.4), and their look-up.

use crate::{
    ESP_HEADER_LEN, Key, ReplayWindow, Replayed, Selectors, outbound::Aad, packet::PacketSelectors,
    protocol, selector::FirstSelectorPair, table::RcuTable,
};
use evergate_crypto::prefetch;
use std::{ops::Range, sync::Arc};

/// The reason an ESP packet was dropped. The caller counts drops.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EspOpenError {
    /// The packet is too short or has a different SPI.
    #[error("the packet is malformed")]
    Malformed,
    /// The replay window rejected its sequence number.
    #[error(transparent)]
    Replayed(#[from] Replayed),
    /// The packet was modified, or was not sealed with this key.
    #[error("the integrity check failed")]
    Integrity,
    /// The packet is authentic, but its padding violates RFC 4303 §2.4.
    #[error("the padding is invalid")]
    Padding,
}

/// An ESP packet that is authentic and decrypted, but may still be a replay.
#[derive(Debug)]
pub struct VerifiedPacket {
    seq: u64,
    /// The range of payload and trailer in the buffer.
    text: Range<usize>,
}

/// The result of opening an ESP packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenedPacket {
    /// The payload type: [`protocol::IPV4`], [`protocol::IPV6`], or [`protocol::NO_NEXT_HEADER`].
    pub next_header: u8,
    /// The payload's range in the buffer.
    pub payload: Range<usize>,
    /// The sequence number in full.
    pub seq: u64,
}

impl OpenedPacket {
    /// Whether this is a dummy packet, to be dropped silently (RFC 4303 §2.6).
    pub fn is_dummy(&self) -> bool {
        self.next_header == protocol::NO_NEXT_HEADER
    }
}

/// An inbound SA. Cheap to create: the key schedule is computed only at the first packet.
#[derive(Debug)]
#[repr(C)] // what each packet needs lies together
pub struct InboundSa {
    spi: u32,
    esn: bool,
    key: Key,
    /// The first selector pair, which most packets match.
    first: Option<FirstSelectorPair>,
    selectors: Arc<Selectors>,
    /// Placed last because it is large.
    window: ReplayWindow,
}

impl InboundSa {
    /// An SA with the given replay window; to continue another member's window, use
    /// [`ReplayWindow::resume_from`] first.
    pub fn new(
        spi: u32,
        key: Key,
        esn: bool,
        selectors: impl Into<Arc<Selectors>>,
        window: ReplayWindow,
    ) -> Self {
        let selectors = selectors.into();
        Self {
            spi,
            esn,
            key,
            first: FirstSelectorPair::of(&selectors),
            selectors,
            window,
        }
    }

    /// Our SPI.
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

    /// The selectors that inner packets must match.
    pub fn selectors(&self) -> &Arc<Selectors> {
        &self.selectors
    }

    /// The highest sequence number received.
    pub fn right_edge(&self) -> u64 {
        self.window.right_edge()
    }

    /// Whether a packet that this SA accepts is known not to be a replay.
    pub fn refuses_replays(&self) -> bool {
        !self.window.is_off()
    }

    /// Rejects all sequence numbers at or below `edge` from now on.
    pub fn resume_from(&self, edge: u64) {
        self.window.resume_from(edge);
    }

    /// Whether an inner packet may come through this SA (RFC 4301 §5.2, step 4).
    pub fn admits(&self, packet: &PacketSelectors) -> bool {
        let first = self.first.as_ref();
        first.is_some_and(|first| first.match_inbound(packet))
            || self.selectors.match_inbound(packet)
    }

    /// Prefetches the fields that every packet needs.
    pub fn fetch(&self) {
        prefetch(self);
    }

    /// Prefetches the remaining data needed to open a packet. A CPU can load this for several SAs
    /// in parallel, but not while it decrypts.
    pub fn warm(&self) {
        self.key.warm();
        self.window.warm();
    }

    /// Opens an ESP packet (from its SPI on, without a UDP header) in place.
    ///
    /// # Errors
    /// See [`EspOpenError`].
    pub fn open(&self, packet: &mut [u8]) -> Result<OpenedPacket, EspOpenError> {
        let verified = self.decrypt(packet)?;
        self.accept(verified, packet)
    }

    /// The first half of [`Self::open`]: verifies and decrypts a packet in place. The window does
    /// not move, so threads can decrypt packets in any order.
    ///
    /// # Errors
    /// See [`EspOpenError`].
    pub fn decrypt(&self, packet: &mut [u8]) -> Result<VerifiedPacket, EspOpenError> {
        let shape = self.key.lengths();
        let parsed = EspHeader::new(packet).filter(|parsed| parsed.spi == self.spi);
        let parsed = parsed.ok_or(EspOpenError::Malformed)?;
        let head_len = ESP_HEADER_LEN + shape.iv_len;
        let text_len = packet.len().checked_sub(head_len + shape.icv_len);
        let text_len = text_len.ok_or(EspOpenError::Malformed)?;
        if text_len < 2 || text_len & (shape.block - 1) != 0 {
            return Err(EspOpenError::Malformed);
        }
        let seq = self.check(parsed.low)?;
        let aad = Aad::new(self.spi, seq, self.esn);
        let (header, rest) = packet.split_at_mut(ESP_HEADER_LEN);
        let (iv, sealed) = rest.split_at_mut(shape.iv_len);
        self.key
            .open(seq, &aad.associated(header), iv, sealed)
            .map_err(|_| EspOpenError::Integrity)?;
        Ok(VerifiedPacket {
            seq,
            text: head_len..head_len + text_len,
        })
    }

    /// The second half of [`Self::open`]: marks a packet that this SA has decrypted as received.
    ///
    /// # Errors
    /// See [`EspOpenError`].
    pub fn accept(
        &self,
        VerifiedPacket { seq, text }: VerifiedPacket,
        packet: &[u8],
    ) -> Result<OpenedPacket, EspOpenError> {
        let start = text.start;
        let text = packet.get(text).ok_or(EspOpenError::Malformed)?;
        // A duplicate may have been accepted meanwhile, so the window checks again.
        self.window.update(seq)?;
        let (payload_len, next_header) = strip(text).ok_or(EspOpenError::Padding)?;
        Ok(OpenedPacket {
            next_header,
            payload: start..start + payload_len,
            seq,
        })
    }

    /// Returns the full sequence number if the window would accept it.
    fn check(&self, low: u32) -> Result<u64, Replayed> {
        let window = &self.window;
        let seq = if self.esn {
            window.infer(low)?
        } else {
            u64::from(low)
        };
        window.check(seq)?;
        Ok(seq)
    }
}

/// The ESP header.
struct EspHeader {
    spi: u32,
    low: u32,
}

impl EspHeader {
    fn new(packet: &[u8]) -> Option<Self> {
        let (spi, rest) = packet.split_first_chunk()?;
        let (low, _) = rest.split_first_chunk()?;
        Some(Self {
            spi: u32::from_be_bytes(*spi),
            low: u32::from_be_bytes(*low),
        })
    }
}

/// Length of the payload and the Next Header of decrypted bytes, if the padding is 1, 2, 3, … (RFC
/// 4303 §2.4).
fn strip(text: &[u8]) -> Option<(usize, u8)> {
    let (rest, &[pad_len, next_header]) = text.split_last_chunk()?;
    let payload_len = rest.len().checked_sub(usize::from(pad_len))?;
    let regular = (1..=pad_len)
        .zip(&rest[payload_len..])
        .all(|(expected, &byte)| expected == byte);
    regular.then_some((payload_len, next_header))
}

/// Number of packets prefetched at a time: enough to saturate memory, few enough for the nearest
/// caches.
pub const AHEAD: usize = 32;

/// Inbound SAs by SPI, with lock-free lookup. `S` is the data plane's per-SA state.
pub struct Sad<S = InboundSa> {
    by_spi: RcuTable<(u32, Arc<S>)>,
}

impl<S> Default for Sad<S> {
    fn default() -> Self {
        Self {
            by_spi: RcuTable::default(),
        }
    }
}

/// Hashes all bits of an SPI. We choose the SPIs, so an attacker cannot force collisions.
fn hash(spi: u32) -> u32 {
    spi.wrapping_mul(0x9e37_79b1).rotate_left(16)
}

impl<S> Sad<S> {
    /// Adds an SA and returns the previous one with this SPI.
    pub fn insert(&self, spi: u32, sa: Arc<S>) -> Option<Arc<S>> {
        let is = |(other, _): &(u32, Arc<S>)| *other == spi;
        let item = (spi, sa);
        let before = self.by_spi.replace(hash(spi), item.clone(), is);
        if before.is_none() {
            self.by_spi.insert_before(hash(spi), item, |_| true);
        }
        before.map(|(_, sa)| sa)
    }

    /// The SA with this SPI.
    pub fn get(&self, spi: u32) -> Option<Arc<S>> {
        let is = |(other, sa): &(u32, Arc<S>)| (*other == spi).then(|| Arc::clone(sa));
        self.by_spi.find(hash(spi), is)
    }

    /// Prefetches the table entries of up to [`AHEAD`] SAs at once, since memory latency dominates
    /// when there are many. Then calls `fetch` to prefetch each SA itself, and finally `warm` for
    /// the data it points to.
    pub fn look_ahead(&self, spis: &[u32], fetch: impl Fn(&S), warm: impl Fn(&S)) {
        let mut hashes = [0; AHEAD];
        let spis = &spis[..spis.len().min(AHEAD)];
        for (hash_of, spi) in hashes.iter_mut().zip(spis) {
            *hash_of = hash(*spi);
        }
        // Equal hashes are equal SPIs.
        self.by_spi.look_ahead(
            &hashes[..spis.len()],
            |(_, sa)| fetch(sa),
            |(_, sa)| warm(sa),
        );
    }

    /// Removes the SA with this SPI.
    pub fn remove(&self, spi: u32) -> Option<Arc<S>> {
        let removed = self.by_spi.remove(hash(spi), |(other, _)| *other == spi);
        removed.map(|(_, sa)| sa)
    }

    /// Returns the number of SAs.
    pub fn len(&self) -> usize {
        self.by_spi.len()
    }

    /// Whether there are no SAs.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
