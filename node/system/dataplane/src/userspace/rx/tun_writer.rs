//! Writes decrypted packets to the kernel, coalescing those of one flow.

use crate::{
    DropReason,
    userspace::{child::UserspaceChild, context::PlaneContext, virtio},
};
use evergate_esp::{
    packet::{InnerPacket, PacketSelectors},
    segment::{Coalescer, GsoKind},
};
use std::{
    io::{self, IoSlice},
    mem,
    sync::Arc,
};

evergate_catalog::limits! {
    /// Flows coalesced at a time. Each packet is compared with all of them; a further flow flushes
    /// the oldest.
    const FLOWS: usize = 8;
}
/// Maximum number of segments that [`Coalescer`] coalesces into one packet.
const PARTS: usize = 64;

/// Packets on their way to the TUN device. The packets stay in the buffers in which they were
/// decrypted.
///
/// A packet that can be coalesced waits for more of its flow, at most until [`Self::finish`]. Order
/// within a flow is preserved.
#[derive(Default)]
pub(crate) struct TunWriter<'p> {
    waiting: Vec<PendingFlow<'p>>,
    /// Empty segment lists, kept for reuse.
    spare: Vec<Vec<IoSlice<'p>>>,
    /// Room for packets that lie in no receive buffer.
    room: &'p mut [u8],
}

/// A writer's allocations, kept for the next batch.
#[derive(Default)]
pub(crate) struct TunWriterBuffers {
    waiting: Vec<PendingFlow<'static>>,
    spare: Vec<Vec<IoSlice<'static>>>,
}

impl TunWriterBuffers {
    /// Creates a writer that reuses these allocations.
    pub(crate) fn take<'p>(&mut self, room: &'p mut [u8]) -> TunWriter<'p> {
        let spare = mem::take(&mut self.spare);
        TunWriter {
            waiting: recycle(mem::take(&mut self.waiting)),
            spare: spare.into_iter().map(recycle).collect(),
            room,
        }
    }
}

/// Reuses a vector's allocation for an item type that differs only in its lifetime.
fn recycle<A, B>(mut list: Vec<A>) -> Vec<B> {
    list.clear();
    let none = |_| unreachable!("there are no items");
    // The standard library collects in place.
    list.into_iter().map(none).collect()
}

struct PendingFlow<'p> {
    child: Arc<UserspaceChild>,
    selectors: PacketSelectors,
    coalescer: Coalescer,
    first: &'p mut [u8],
    behind: Vec<IoSlice<'p>>,
    bytes: usize,
}

impl<'p> TunWriter<'p> {
    /// Delivers a packet, now or with others.
    pub(crate) fn put(
        &mut self,
        shared: &PlaneContext,
        child: &Arc<UserspaceChild>,
        packet: &'p mut [u8],
        inner: &InnerPacket,
    ) {
        let flow = self
            .waiting
            .iter()
            .position(|w| w.selectors == inner.selectors && Arc::ptr_eq(&w.child, child));
        let packet = match flow {
            Some(at) => match self.waiting[at].append(packet, inner) {
                Ok(()) => {
                    if self.waiting[at].coalescer.is_complete() {
                        let complete = self.waiting.remove(at);
                        self.write(shared, complete);
                    }
                    return;
                }
                Err(packet) => packet,
            },
            None => packet,
        };
        // Flush earlier packets of this flow first. If the ports are unknown, flush all between the
        // same hosts.
        self.flush_flow(shared, inner);
        let coalescer = Coalescer::start(packet, inner).filter(|l| {
            !l.is_complete() && (l.kind() == GsoKind::Tcp || shared.tun.supports_udp_gso())
        });
        let Some(coalescer) = coalescer else {
            return deliver(shared, child, packet);
        };
        if self.waiting.len() == FLOWS {
            let oldest = self.waiting.remove(0);
            self.write(shared, oldest);
        }
        self.waiting.push(PendingFlow {
            child: Arc::clone(child),
            selectors: inner.selectors,
            coalescer,
            bytes: packet.len(),
            first: packet,
            behind: self.spare.pop().unwrap_or_default(),
        });
    }

    fn flush_flow(&mut self, shared: &PlaneContext, inner: &InnerPacket) {
        let PacketSelectors {
            source,
            destination,
            ports,
            ..
        } = inner.selectors;
        let same = |w: &PendingFlow<'_>| {
            let s = &w.selectors;
            let hosts = (s.source, s.destination) == (source, destination);
            hosts && (ports.is_none() || s.ports == ports)
        };
        while let Some(at) = self.waiting.iter().position(same) {
            let waiting = self.waiting.remove(at);
            self.write(shared, waiting);
        }
    }

    fn write(&mut self, shared: &PlaneContext, waiting: PendingFlow<'p>) {
        let mut behind = waiting.write(shared);
        behind.clear();
        self.spare.push(behind);
    }

    /// Copies a packet into a buffer, so that it can be queued like the others. `None` if the
    /// buffer is full.
    pub(crate) fn keep(&mut self, packet: &[u8]) -> Option<&'p mut [u8]> {
        let copy = self.room.split_off_mut(..packet.len())?;
        copy.copy_from_slice(packet);
        Some(copy)
    }

    /// Writes all pending packets.
    pub(crate) fn flush(&mut self, shared: &PlaneContext) {
        let mut all = mem::take(&mut self.waiting);
        for waiting in all.drain(..) {
            self.write(shared, waiting);
        }
        self.waiting = all;
    }

    /// Flushes all pending packets and returns the allocations.
    pub(crate) fn finish(mut self, shared: &PlaneContext) -> TunWriterBuffers {
        self.flush(shared);
        TunWriterBuffers {
            waiting: recycle(self.waiting),
            spare: self.spare.into_iter().map(recycle).collect(),
        }
    }
}

impl<'p> PendingFlow<'p> {
    /// Appends a packet, or returns it if it cannot be coalesced.
    fn append(&mut self, packet: &'p mut [u8], inner: &InnerPacket) -> Result<(), &'p mut [u8]> {
        let Some(payload) = self.coalescer.append(self.first, packet, inner) else {
            return Err(packet);
        };
        if self.behind.is_empty() {
            self.behind.reserve_exact(PARTS);
        }
        self.bytes += packet.len();
        self.behind.push(IoSlice::new(&packet[payload]));
        Ok(())
    }

    /// Writes the packet and returns the segment list for reuse.
    fn write(self, shared: &PlaneContext) -> Vec<IoSlice<'p>> {
        if self.behind.is_empty() {
            deliver(shared, &self.child, self.first);
            return self.behind;
        }
        self.coalescer.finish(self.first);
        let header = virtio::gso_header(&self.coalescer, self.selectors.source.is_ipv4());
        let mut parts = [IoSlice::new(&[]); PARTS + 1];
        parts[0] = IoSlice::new(&header);
        parts[1] = IoSlice::new(self.first);
        let end = self.behind.len() + 2;
        parts[2..end].copy_from_slice(&self.behind);
        let written = shared.deliver(&self.child, |tun| tun.write_parts(&parts[..end]));
        count(
            shared,
            &self.child,
            self.coalescer.count(),
            self.bytes,
            written,
        );
        self.behind
    }
}

/// Delivers a packet by itself.
pub(crate) fn deliver(shared: &PlaneContext, child: &UserspaceChild, packet: &[u8]) {
    let written = shared.deliver(child, |tun| tun.write(packet));
    count(shared, child, 1, packet.len(), written);
}

/// Counts packets as delivered or dropped, depending on the result of the write.
fn count(
    shared: &PlaneContext,
    child: &UserspaceChild,
    packets: usize,
    bytes: usize,
    written: io::Result<()>,
) {
    match written {
        Ok(()) => {
            child.traffic.received(packets, bytes);
            shared.traffic.received(packets, bytes);
        }
        Err(error) => {
            tracing::debug!(%error, "cannot write a packet to the TUN device");
            child.dropped_many(DropReason::TunFailed, packets, &shared.traffic);
        }
    }
}
