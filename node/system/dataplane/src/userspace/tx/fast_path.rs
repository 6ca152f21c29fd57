//! Receives packets for the tunnels from the inner side of the fast path.

use super::TxWorker;
use crate::{
    DropReason,
    hold::Holds,
    sys::RING_BATCH,
    userspace::{
        context::PlaneContext,
        fast_path::{Side, forwarded},
    },
};
use evergate_esp::{
    AHEAD,
    packet::{self, PacketSelectors},
};
use evergate_model::Lane;
use smallvec::SmallVec;

impl TxWorker {
    /// Processes a batch from each of this worker's queues, and returns the number of packets.
    pub(super) fn read_fast_path(&mut self, shared: &PlaneContext, holds: &Holds) -> usize {
        let Some(fast_path) = &shared.fast_path else {
            return 0;
        };
        self.lane = Lane::default();
        let mut read = 0;
        for port in fast_path.ports().iter() {
            for mut frames in port.receive(self.worker, Side::Inner) {
                let count = frames.count();
                let lost = frames.newly_lost();
                let mut packets: SmallVec<&mut [u8], RING_BATCH> =
                    frames.each().filter_map(forwarded).collect();
                let traffic = &shared.traffic;
                traffic.dropped_many(DropReason::Overrun, lost);
                traffic.dropped_many(DropReason::MalformedInner, count - packets.len());
                for some in packets.chunks_mut(AHEAD) {
                    look_ahead(shared, some);
                    for packet in some {
                        self.packet(packet, holds);
                    }
                }
                read += count;
            }
        }
        read
    }
}

/// Prefetches the state needed to send these packets.
fn look_ahead(shared: &PlaneContext, packets: &[&mut [u8]]) {
    let parsed = packets.iter().filter_map(|bytes| packet::parse(bytes).ok());
    let mut flows: SmallVec<PacketSelectors, AHEAD> = parsed.map(|p| p.selectors).collect();
    flows.dedup();
    if flows.len() > 1 {
        shared.tables.look_ahead_out(&flows);
    }
}
