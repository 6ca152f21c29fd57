//! Inbound AGGFRAG payloads (RFC 9347 §2.5).

use super::{
    inner::{Delivery, tunnelled},
    tun_writer::TunWriter,
};
use crate::DropReason;
use evergate_esp::aggfrag::Block;

impl Delivery<'_> {
    /// Delivers the inner packets that an authentic payload holds or completes.
    pub(super) fn aggregate<'p>(
        &self,
        payload: &'p mut [u8],
        seq: u64,
        tun_writer: &mut TunWriter<'p>,
    ) {
        let Self { shared, child, .. } = *self;
        let Some(iptfs) = &child.iptfs else {
            return;
        };
        let decoded = iptfs
            .decoder
            .lock()
            .decode(seq, payload, |block| match block {
                Block::Whole(packet) => self.inner(packet, seq, tun_writer),
                Block::Joined(packet) => match tun_writer.keep(packet) {
                    Some(copy) => self.inner(copy, seq, tun_writer),
                    None => {
                        // The packet must not overtake queued packets, and cannot be queued itself.
                        tun_writer.flush(shared);
                        let mut alone = TunWriter::default();
                        self.inner(packet, seq, &mut alone);
                        alone.flush(shared);
                    }
                },
                Block::Lost => child.dropped(DropReason::Reassembly, &shared.traffic),
            });
        if decoded.is_err() {
            child.dropped(DropReason::MalformedPayload, &shared.traffic);
        }
    }

    /// Checks one inner packet as if it had come in an ESP packet of its own, and delivers it.
    fn inner<'p>(&self, packet: &'p mut [u8], seq: u64, tun_writer: &mut TunWriter<'p>) {
        // The outer traffic class does not apply to a single inner packet.
        match tunnelled(self.shared, self.child, self.clock, packet, seq, 0) {
            Ok(content) => self.deliver(content, tun_writer),
            Err(reason) => self.child.dropped(reason, &self.shared.traffic),
        }
    }
}
