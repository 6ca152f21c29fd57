//! Writes decrypted packets to the kernel, coalescing those of one flow.

use crate::{
    DropReason,
    userspace::{child::Child, context::Shared, virtio},
};
use evergate_esp::{
    packet::{Inner, PacketSelectors},
    segment::{Kind, Large},
};
use std::{
    io::{self, IoSlice},
    mem,
    sync::Arc,
};

/// Maximum number of flows coalesced at a time. A further flow flushes the oldest.
const FLOWS: usize = 8;
/// Maximum number of segments that [`Large`] coalesces into one packet.
const PARTS: usize = 64;

/// Packets on their way to the TUN device. They stay in the buffers that they were opened in.
///
/// A packet that can be coalesced waits for more of its flow, at most until [`Self::finish`]. Order
/// within a flow is preserved.
#[derive(Default)]
pub(crate) struct Delivery<'p> {
    waiting: Vec<Waiting<'p>>,
    /// Empty segment lists, kept for reuse.
    spare: Vec<Vec<IoSlice<'p>>>,
}

/// A writer's allocations, kept for the next batch.
#[derive(Default)]
pub(crate) struct Stock {
    waiting: Vec<Waiting<'static>>,
    spare: Vec<Vec<IoSlice<'static>>>,
}

impl Stock {
    /// Creates a writer that reuses these allocations.
    pub(crate) fn take<'p>(&mut self) -> Delivery<'p> {
        let spare = mem::take(&mut self.spare);
        Delivery {
            waiting: recycle(mem::take(&mut self.waiting)),
            spare: spare.into_iter().map(recycle).collect(),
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

struct Waiting<'p> {
    child: Arc<Child>,
    selectors: PacketSelectors,
    large: Large,
    first: &'p mut [u8],
    behind: Vec<IoSlice<'p>>,
    bytes: usize,
}

impl<'p> Delivery<'p> {
    /// Delivers a packet, now or with others.
    pub(crate) fn put(
        &mut self,
        shared: &Shared,
        child: &Arc<Child>,
        packet: &'p mut [u8],
        inner: &Inner,
    ) {
        let flow = self
            .waiting
            .iter()
            .position(|w| w.selectors == inner.selectors && Arc::ptr_eq(&w.child, child));
        let packet = match flow {
            Some(at) => match self.waiting[at].follow(packet, inner) {
                Ok(()) => {
                    if self.waiting[at].large.is_complete() {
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
        self.let_go(shared, inner);
        let large = Large::begin(packet, inner).filter(|l| {
            !l.is_complete() && (l.kind() == Kind::Tcp || shared.tun.takes_large_udp())
        });
        let Some(large) = large else {
            let len = packet.len();
            return count(shared, child, 1, len, shared.tun.write(packet));
        };
        if self.waiting.len() == FLOWS {
            let oldest = self.waiting.remove(0);
            self.write(shared, oldest);
        }
        self.waiting.push(Waiting {
            child: Arc::clone(child),
            selectors: inner.selectors,
            large,
            bytes: packet.len(),
            first: packet,
            behind: self.spare.pop().unwrap_or_default(),
        });
    }

    fn let_go(&mut self, shared: &Shared, inner: &Inner) {
        let PacketSelectors {
            source,
            destination,
            ports,
            ..
        } = inner.selectors;
        let same = |w: &Waiting<'_>| {
            let s = &w.selectors;
            let hosts = (s.source, s.destination) == (source, destination);
            hosts && (ports.is_none() || s.ports == ports)
        };
        while let Some(at) = self.waiting.iter().position(same) {
            let waiting = self.waiting.remove(at);
            self.write(shared, waiting);
        }
    }

    fn write(&mut self, shared: &Shared, waiting: Waiting<'p>) {
        let mut behind = waiting.write(shared);
        behind.clear();
        self.spare.push(behind);
    }

    /// Flushes all pending packets and returns the allocations.
    pub(crate) fn finish(mut self, shared: &Shared) -> Stock {
        let mut all = mem::take(&mut self.waiting);
        for waiting in all.drain(..) {
            self.write(shared, waiting);
        }
        Stock {
            waiting: recycle(all),
            spare: self.spare.into_iter().map(recycle).collect(),
        }
    }
}

impl<'p> Waiting<'p> {
    /// Appends a packet, or returns it if it cannot be coalesced.
    fn follow(&mut self, packet: &'p mut [u8], inner: &Inner) -> Result<(), &'p mut [u8]> {
        let Some(payload) = self.large.follow(self.first, packet, inner) else {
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
    fn write(self, shared: &Shared) -> Vec<IoSlice<'p>> {
        if self.behind.is_empty() {
            let written = shared.tun.write(self.first);
            count(shared, &self.child, 1, self.bytes, written);
            return self.behind;
        }
        self.large.finish(self.first);
        let header = virtio::of_large(&self.large, self.selectors.source.is_ipv4());
        let mut parts = [IoSlice::new(&[]); PARTS + 1];
        parts[0] = IoSlice::new(&header);
        parts[1] = IoSlice::new(self.first);
        let end = self.behind.len() + 2;
        parts[2..end].copy_from_slice(&self.behind);
        let written = shared.tun.write_parts(&parts[..end]);
        count(shared, &self.child, self.large.count(), self.bytes, written);
        self.behind
    }
}

/// Delivers a packet by itself.
pub(crate) fn deliver(shared: &Shared, child: &Child, packet: &[u8]) {
    count(shared, child, 1, packet.len(), shared.tun.write(packet));
}

/// Counts packets as delivered or dropped, depending on the result of the write.
fn count(shared: &Shared, child: &Child, packets: usize, bytes: usize, written: io::Result<()>) {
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
