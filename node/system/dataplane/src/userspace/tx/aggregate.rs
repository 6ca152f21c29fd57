//! Outbound aggregation (RFC 9347 §2.2).
//!
//! A worker fills payloads with the packets of one batch, and sends the last payload of each Child
//! SA even if it is not full. Nothing waits for a timer, and the fragments of a packet get
//! consecutive numbers because the worker holds the sender lock. Payloads fill up under load
//! because a busy worker [pauses](Aggregator::pause) between batches.

use super::{Attempt, TxRoute, TxWorker, egress};
use crate::{
    DropReason,
    tap::MaybeTapped,
    userspace::{
        child::UserspaceChild,
        iptfs::{Carried, Iptfs},
        tx::egress::TxDestination,
    },
};
use evergate_esp::{
    SequenceNumber, aggfrag::Encoder, packet::InnerPacket, protocol, segment::Segments,
};
use std::{
    mem,
    sync::Arc,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Child SAs for which a worker aggregates at a time. Each packet is compared with all of them.
    const MAX_OPEN: usize = 32;
}
/// Time for which a busy worker lets small packets gather in the device. Waking up for each packet
/// costs more than all other processing of the packet. The kernel may add 50 µs.
const PAUSE: Duration = Duration::from_micros(100);
/// Packets that are longer than this on average gain too little from a pause.
const SMALL: usize = 512;

/// A payload that is being filled.
struct OpenPayload {
    child: Arc<UserspaceChild>,
    to: TxDestination,
    /// Taken first, so that packets are not lost if the Child SA is replaced meanwhile.
    number: SequenceNumber,
    encoder: Encoder,
    carried: Carried,
}

/// A worker's payloads and buffers.
#[derive(Default)]
pub(super) struct Aggregator {
    /// At most one for each Child SA.
    open: Vec<OpenPayload>,
    spare: Vec<Encoder>,
    /// Holds one segment of a GSO packet.
    segment: Vec<u8>,
    /// The packets aggregated in this batch.
    batch: Carried,
    /// End time of the last batch with such packets.
    last_batch: Option<Instant>,
}

impl Aggregator {
    /// Ends a batch that began at `began` and emptied the device with `reads` packets. Returns how
    /// long to wait for more, if all were small, were aggregated, and come in quick succession.
    pub(super) fn pause(&mut self, began: Instant, reads: Option<usize>) -> Option<Duration> {
        let Carried { packets, bytes } = mem::take(&mut self.batch);
        if packets == 0 {
            return None;
        }
        let before = self.last_batch.replace(Instant::now());
        let follows = before.is_some_and(|at| began.saturating_duration_since(at) < PAUSE / 4);
        let is_busy = packets > 1 || follows;
        (is_busy && reads == Some(packets) && bytes <= packets * SMALL).then_some(PAUSE)
    }
}

impl TxWorker {
    /// Sends a packet on a Child SA in IP-TFS mode.
    pub(super) fn aggregate(
        &mut self,
        (child, iptfs): (&Arc<UserspaceChild>, &Iptfs),
        to: TxDestination,
        packet: &[u8],
        inner: &InnerPacket,
    ) -> Attempt {
        if iptfs.settings.is_paced() {
            self.enqueue(child, iptfs, packet);
            return Attempt::Done;
        }
        let for_peer = child.for_peer(packet);
        let mut sent = 0;
        loop {
            let Some(at) = self.open_payload(child, iptfs, to) else {
                return self.no_number(child, &inner.selectors, 1, packet);
            };
            let Aggregator { open, batch, .. } = &mut self.aggregator;
            let payload = &mut open[at];
            sent += payload.encoder.push(&for_peer, sent);
            if sent == packet.len() {
                payload.carried = payload.carried.and(Carried::one(sent));
                *batch = batch.and(Carried::one(sent));
                self.tapped.clear(child.spi_in, true, packet, None);
                return Attempt::Done;
            }
            self.seal_payload(at);
        }
    }

    /// Sends the segments of a GSO packet. Returns the index of the first that is left, because the
    /// Child SA was replaced.
    pub(super) fn aggregate_segments(
        &mut self,
        (route, iptfs): (&TxRoute, &Iptfs),
        segments: &Segments<'_>,
        inner: &InnerPacket,
    ) -> usize {
        let mut segment = mem::take(&mut self.aggregator.segment);
        let left = (0..segments.count()).find(|&i| {
            segment.resize(segments.len(i), 0);
            segments.write(i, &mut segment);
            self.aggregate((&route.child, iptfs), route.to, &segment, inner) == Attempt::Superseded
        });
        self.aggregator.segment = segment;
        left.unwrap_or(segments.count())
    }

    /// Seals all payloads, however full they are.
    pub(super) fn seal_payloads(&mut self) {
        while !self.aggregator.open.is_empty() {
            self.seal_payload(0);
        }
    }

    /// Queues a packet for the pacer.
    fn enqueue(&self, child: &UserspaceChild, iptfs: &Iptfs, packet: &[u8]) {
        let most = iptfs.settings.max_queue_size as usize;
        let path = child.path.load();
        if packet.len() > child.max_inner(&path.outer, self.path_mtu(child)) {
            // An outer packet of another size would be visible to an observer.
            self.refused(child, DropReason::TooBig, 1, packet);
        } else if iptfs
            .backlog
            .lock()
            .push(self.lane, &child.for_peer(packet), most)
        {
            self.tapped.clear(child.spi_in, true, packet, None);
        } else {
            self.refused(child, DropReason::IptfsQueueFull, 1, packet);
        }
    }

    /// Finds or begins the payload of a Child SA. `None` if no sequence number is left.
    fn open_payload(
        &mut self,
        child: &Arc<UserspaceChild>,
        iptfs: &Iptfs,
        to: TxDestination,
    ) -> Option<usize> {
        let open = &self.aggregator.open;
        match open.iter().position(|p| Arc::ptr_eq(&p.child, child)) {
            Some(at) if open[at].to == to => return Some(at),
            Some(at) => self.seal_payload(at),
            None if open.len() == MAX_OPEN => self.seal_payload(0),
            None => {}
        }
        let number = self.numbers(child, 1)?.next()?;
        let capacity = child.max_aggregate(&child.path.load().outer, self.path_mtu(child));
        let mut encoder = self.aggregator.spare.pop().unwrap_or_default();
        encoder.begin(capacity, iptfs.settings.fragmentation);
        self.aggregator.open.push(OpenPayload {
            child: Arc::clone(child),
            to,
            number,
            encoder,
            carried: Carried::default(),
        });
        Some(self.aggregator.open.len() - 1)
    }

    fn seal_payload(&mut self, at: usize) {
        let open = self.aggregator.open.remove(at);
        let content = (&open.encoder, open.carried);
        self.seal_aggregate(&open.child, open.to, open.number, content);
        self.aggregator.spare.push(open.encoder);
    }

    /// Adds an AGGFRAG payload to the batch.
    pub(super) fn seal_aggregate(
        &mut self,
        child: &Arc<UserspaceChild>,
        to: TxDestination,
        number: SequenceNumber,
        (encoder, carried): (&Encoder, Carried),
    ) {
        let payload = encoder.payload();
        let put = |room: &mut [u8]| room.copy_from_slice(payload);
        let lens = (payload.len(), carried);
        self.seal(child, to, number, lens, Some(protocol::AGGFRAG), put);
    }

    /// The MTU of a Child SA's path.
    pub(super) fn path_mtu(&self, child: &UserspaceChild) -> u32 {
        let path = child.path.load();
        let ask = || egress::query_path_mtu(&self.shared, &path);
        self.shared.paths.mtu(&path, self.clock.ms, ask)
    }
}
