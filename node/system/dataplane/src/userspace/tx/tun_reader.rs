//! Reads several small packets at a time from the TUN device, so that the cache misses for their
//! Child SAs overlap.

use crate::userspace::{tables::SaTables, tun::Tun, tx::tx_batch::MAX_INNER, virtio};
use evergate_esp::packet;
use std::io;

/// Maximum number of packets read before processing starts.
const SLOTS: usize = 16;
/// Reading stops after a packet longer than this. Such a packet is a GSO packet and should still be
/// in the cache when it is segmented.
const SMALL: usize = 2048;

/// Buffers for packets read from the TUN device.
#[derive(Default)]
pub(crate) struct TunReader {
    slots: Vec<ReadSlot>,
    filled: usize,
}

struct ReadSlot {
    /// The offload header and the packet, together because a vectored read costs more. Sized for
    /// the longest packet; untouched pages cost nothing.
    bytes: Vec<u8>,
    /// The packet's length.
    len: usize,
}

impl TunReader {
    /// Creates an empty reader.
    pub(crate) fn new() -> Self {
        let slot = |_| ReadSlot {
            bytes: vec![0; virtio::LEN + MAX_INNER],
            len: 0,
        };
        Self {
            slots: (0..SLOTS).map(slot).collect(),
            filled: 0,
        }
    }

    /// Reads up to `most` packets from a queue, replacing the previous ones. Returns whether there
    /// may be more.
    ///
    /// # Errors
    /// If the device cannot be read. Packets read before the error remain available.
    pub(crate) fn fill(&mut self, tun: &Tun, queue: usize, most: usize) -> io::Result<bool> {
        self.filled = 0;
        for slot in self.slots.iter_mut().take(most) {
            let Some(len) = tun.read(queue, &mut slot.bytes)? else {
                return Ok(false);
            };
            slot.len = len;
            self.filled += 1;
            if len > SMALL {
                break;
            }
        }
        Ok(true)
    }

    /// Returns the number of buffered packets.
    pub(crate) fn len(&self) -> usize {
        self.filled
    }

    /// Returns the buffered packets in arrival order.
    pub(crate) fn packets(&mut self) -> impl Iterator<Item = (&[u8; virtio::LEN], &mut [u8])> {
        let filled = self.slots[..self.filled].iter_mut();
        filled.filter_map(|slot| {
            let (header, packet) = slot.bytes.split_first_chunk_mut::<{ virtio::LEN }>()?;
            Some((&*header, &mut packet[..slot.len]))
        })
    }

    /// Prefetches the state needed to send these packets. Consecutive packets of one flow count
    /// once, and a single flow is not worth prefetching.
    pub(crate) fn look_ahead(&self, tables: &SaTables) {
        let all = self.slots[..self.filled].iter();
        let mut selectors = all.filter_map(|slot| {
            let inner = packet::parse(&slot.bytes[virtio::LEN..][..slot.len]).ok()?;
            Some(inner.selectors)
        });
        let Some(first) = selectors.next() else {
            return;
        };
        let mut ahead = [first; SLOTS];
        let mut count = 1;
        for selectors in selectors {
            if ahead[count - 1] != selectors {
                ahead[count] = selectors;
                count += 1;
            }
        }
        if count > 1 {
            tables.look_ahead_out(&ahead[..count]);
        }
    }
}
