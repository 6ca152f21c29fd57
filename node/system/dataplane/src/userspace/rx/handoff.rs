//! Passes the packets of per-CPU Child SAs (RFC 9611) to the workers that open them.
//!
//! All packets of a peer reach one worker. The kernel cannot be configured to spread them by SPI:
//! it coalesces a peer's datagrams whatever their SPIs are (`UDP_GRO`), and steers the coalesced
//! datagrams by the first one, which would reorder the others. So that worker copies each packet
//! into the mailbox of its SA's worker, which decrypts and delivers it. An SA has one mailbox, and
//! its packets stay in order.

use super::{RecvMeta, RxContext, RxWorker};
use crate::{
    DatagramKind, DropReason,
    userspace::{direction::ThreadRole, mailbox::Arrival, wesp::Wrapper},
};
use evergate_esp::spi_of;
use std::sync::Arc;

/// The worker that reads a batch from its sockets.
#[derive(Clone, Copy)]
pub(super) struct Reader {
    worker: usize,
    /// The workers that were given packets, as bits.
    to_wake: u64,
}

impl RxContext<'_> {
    /// Makes this worker hand off the packets that other workers must decrypt, until
    /// [`Self::wake_others`].
    pub(super) fn read_by(mut self, worker: usize) -> Self {
        let spreads = self.shared.tables.spreads_inbound();
        self.reader = spreads.then_some(Reader { worker, to_wake: 0 });
        self
    }

    /// Passes a datagram to another worker if it belongs to that worker, and returns whether it
    /// did.
    pub(super) fn hands_off(&mut self, kind: DatagramKind, meta: &RecvMeta, bytes: &[u8]) -> bool {
        let wrapper = Wrapper::of(kind, meta.remote.ip(), bytes);
        let spi = spi_of(&bytes[wrapper.map_or(0, |w| w.len)..]);
        let Some(spi) = spi.filter(|_| kind != DatagramKind::Ike) else {
            return false;
        };
        if self.last.as_ref().is_none_or(|l| l.child.spi_in != spi) {
            self.last = self.find(spi);
        }
        let (Some(reader), Some(last)) = (&mut self.reader, &self.last) else {
            return false;
        };
        let receiver = last.child.per_cpu.as_ref().map(|group| group.receiver());
        let Some(receiver) = receiver.filter(|receiver| *receiver != reader.worker) else {
            return false;
        };
        let arrival = Arrival {
            kind,
            local: meta.local,
            remote: meta.remote,
            traffic_class: meta.traffic_class,
        };
        match self.shared.mailboxes[receiver].put(arrival, bytes) {
            true => reader.to_wake |= 1 << receiver,
            false => last
                .child
                .dropped(DropReason::Overrun, &self.shared.traffic),
        }
        true
    }

    /// Wakes the workers that were given packets, once for the whole batch.
    pub(super) fn wake_others(&self) {
        let Some(reader) = self.reader else { return };
        for (worker, mailbox) in self.shared.mailboxes.iter().enumerate() {
            if reader.to_wake & (1 << worker) != 0 {
                mailbox.wake();
            }
        }
    }
}

impl RxWorker {
    /// Processes the packets that other workers have handed to this one.
    pub(super) fn read_mailbox(&mut self) {
        let shared = Arc::clone(&self.shared);
        let holds = shared.enter(ThreadRole::In, self.worker);
        shared.mailboxes[self.worker].take(&mut self.handed);
        self.drain_inbox(&holds);
        let mut rx = RxContext::new(&shared, &mut self.limit, &self.clock, &holds);
        rx.submitter = self.spreading.submitter(&shared, false);
        let mut tun_writer = self.writer_buffers.take(&mut self.joined);
        for (arrival, packet) in self.handed.iter_mut() {
            let meta = RecvMeta {
                local: arrival.local,
                remote: arrival.remote,
                traffic_class: arrival.traffic_class,
                via: None,
            };
            rx.process(arrival.kind, &meta, packet, &mut tun_writer);
        }
        rx.finish();
        self.writer_buffers = tun_writer.finish(&shared);
    }
}
