//! Receives ESP from the fast path.

use super::{
    RecvMeta, RxContext, RxWorker, inner::Decrypted, moderation::Inflow, tun_writer::deliver,
};
use crate::{
    DatagramKind, DropReason,
    sys::{Frames, RING_BATCH},
    userspace::{
        child::UserspaceChild,
        context::{BatchTime, PlaneContext},
        direction::ThreadRole,
        fast_path::{ETHERNET, Forwarder, OuterHeader, Side},
    },
};
use evergate_esp::{AHEAD, spi_of};
use smallvec::SmallVec;
use std::sync::Arc;

impl RxWorker {
    /// Processes a batch from each of this worker's queues.
    pub(super) fn read_fast_path(&mut self, shared: &PlaneContext) -> Inflow {
        let mut inflow = Inflow::Sparse;
        let Some(fast_path) = &shared.fast_path else {
            return inflow;
        };
        for port in fast_path.ports().iter() {
            for mut frames in port.receive(self.worker, Side::Outer) {
                self.overrun(frames.newly_lost());
                inflow = inflow.max(Inflow::of_ring(frames.count()));
                self.frames(shared, &mut frames);
            }
        }
        inflow
    }

    fn frames(&mut self, shared: &PlaneContext, frames: &mut Frames<'_>) {
        let holds = shared.enter(ThreadRole::In, self.worker);
        self.drain_inbox(&holds);
        let mut packets = SmallVec::<(OuterHeader, &mut [u8]), RING_BATCH>::new();
        for frame in frames.each() {
            let packet = frame.get_mut(ETHERNET..).unwrap_or_default();
            match OuterHeader::parse(packet) {
                Some((header, esp)) => packets.push((header, &mut packet[esp])),
                None => shared.traffic.dropped(DropReason::MalformedOuter),
            }
        }
        for some in packets.chunks(AHEAD) {
            let spis = some.iter().filter_map(|(_, esp)| spi_of(esp));
            let mut spis: SmallVec<u32, AHEAD> = spis.collect();
            spis.dedup();
            if spis.len() > 1 {
                shared.tables.look_ahead_in(&spis);
            }
        }
        let mut rx =
            RxContext::new(shared, &mut self.limit, &self.clock, &holds).read_by(self.worker);
        rx.forwarder = Some(&mut self.forwarder);
        rx.submitter = self.spreading.submitter(shared, true);
        let mut tun_writer = self.writer_buffers.take(&mut self.joined);
        for (header, esp) in packets {
            let meta = RecvMeta {
                local: header.destination,
                remote: header.source,
                traffic_class: header.traffic_class,
                via: None,
            };
            let kind = match header.is_udp() {
                true => DatagramKind::EspInUdp,
                false => DatagramKind::Esp,
            };
            rx.process(kind, &meta, esp, &mut tun_writer);
        }
        rx.finish();
        self.writer_buffers = tun_writer.finish(shared);
        flush(shared, self.worker, &mut self.forwarder);
    }
}

/// Sends the packets that the forwarder has taken.
pub(super) fn flush(shared: &PlaneContext, worker: usize, forwarder: &mut Forwarder) {
    if let Some(fast_path) = &shared.fast_path {
        let by_kernel = |child: &UserspaceChild, packet: &[u8]| deliver(shared, child, packet);
        forwarder.flush((shared, fast_path), worker, by_kernel);
    }
}

/// Gives the content of an ESP packet to the forwarder. Returns the packet if the forwarder takes
/// it.
pub(super) fn forward<'c>(
    forwarder: Option<&mut Forwarder>,
    (shared, clock): (&PlaneContext, &BatchTime),
    child: &Arc<UserspaceChild>,
    content: &'c Decrypted<'_>,
) -> Option<&'c [u8]> {
    let forwarder = forwarder?;
    let fast_path = shared.fast_path.as_ref()?;
    let Decrypted::Inside(packet, inner) = content else {
        return None;
    };
    let packet: &[u8] = packet;
    let is_taken = forwarder.takes(fast_path, child, (packet, inner), clock.ms);
    is_taken.then_some(packet)
}
