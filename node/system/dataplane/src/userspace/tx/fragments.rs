//! Outbound fragments that cannot be sent one by one.
//!
//! Only the first fragment has ports, and a peer may reject later fragments on an SA whose
//! selectors name ports (RFC 4301 §7). Such SAs carry the whole packet, as do those in transport
//! mode.

use super::TxWorker;
use crate::{DropReason, hold::Holds, userspace::child::UserspaceChild};
use evergate_esp::{
    packet::{self, InnerPacket},
    reassembly::{Fragments, Origin, ReassemblyOutcome},
};

/// Whether a Child SA carries only whole packets.
pub(super) fn carries_whole(child: &UserspaceChild) -> bool {
    child.has_ports || child.transport.is_some()
}

impl TxWorker {
    /// Whether a fragment has to wait for the others of its packet.
    pub(super) fn needs_all_fragments(&self, inner: &InnerPacket) -> bool {
        let tables = &self.shared.tables;
        let packet = &inner.selectors;
        let child = || tables.outbound(self.lane, packet);
        tables.depends_on_ports(self.lane, packet) || child().is_some_and(|c| c.transport.is_some())
    }

    /// Keeps a fragment, and sends the whole packet once all fragments have arrived.
    pub(super) fn collect(&mut self, bytes: &[u8], inner: &InnerPacket, holds: &Holds) {
        let origin = Origin::Lane(self.lane);
        let now = self.clock.ms;
        let (outcome, given_up) = self
            .shared
            .fragments_out
            .lock()
            .add(origin, bytes, inner, now);
        let lost = given_up + usize::from(outcome == ReassemblyOutcome::Lost);
        self.shared
            .traffic
            .dropped_many(DropReason::Reassembly, lost);
        if let ReassemblyOutcome::Whole(fragments) = outcome {
            self.send_all(fragments, holds);
        }
    }

    /// Sends the fragments of a packet on the Child SA that its ports select.
    fn send_all(&mut self, fragments: Fragments, holds: &Holds) {
        let Ok(InnerPacket { selectors, .. }) = packet::parse(fragments.first()) else {
            return self.shared.traffic.dropped(DropReason::MalformedInner);
        };
        let packets = match self.shared.tables.outbound(self.lane, &selectors) {
            Some(child) if !carries_whole(&child) => fragments.into_packets().collect(),
            _ => vec![fragments.join()],
        };
        for mut bytes in packets {
            match packet::parse(&bytes) {
                Ok(inner) => {
                    self.send(&mut bytes, &InnerPacket { selectors, ..inner }, holds, true)
                }
                Err(_) => self.shared.traffic.dropped(DropReason::MalformedInner),
            }
        }
    }
}
