//! The inbound stages of a saturated worker's [`Pipeline`].
//!
//! The worker still decides about each datagram, so holds, relaying and IKE do not change. It
//! copies the ESP packets of installed Child SAs into batches. The writer updates the replay
//! windows, and checks and delivers the content, in the order of arrival.

use super::{
    JOINED_ROOM, RecvMeta,
    inner::{CachedChild, Receiver, decrypt},
    tun_writer::TunWriterBuffers,
};
use crate::{
    DatagramKind, DropReason,
    tap::PendingFrame,
    userspace::{
        batch_gate::Progress,
        child::UserspaceChild,
        context::PlaneContext,
        direction::ThreadRole,
        fast_path::Forwarder,
        load::Spreader,
        pipeline::{Batch, Pipeline},
    },
};
use evergate_esp::VerifiedPacket;
use evergate_tasks::contain;
use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

/// A batch with this many bytes is handed on.
const ENOUGH: usize = 192 << 10;

/// ESP packets on their way from a worker to its writer.
#[derive(Default)]
struct RxBatch {
    /// The packets, one behind the other.
    bytes: Vec<u8>,
    packets: Vec<RxPacket>,
    /// The Child SAs of consecutive packets, and the number of those packets.
    children: Vec<(Arc<UserspaceChild>, usize)>,
    /// Whether the packets came by the fast path, so that their content may leave by it.
    by_fast_path: bool,
}

struct RxPacket {
    len: usize,
    kind: DatagramKind,
    meta: RecvMeta,
    /// The copy for a capture.
    captured: Option<Box<PendingFrame>>,
    /// An error until the cipher is applied.
    verified: Result<VerifiedPacket, DropReason>,
}

impl Batch for RxBatch {
    fn apply_cipher(&mut self) {
        let mut bytes = &mut self.bytes[..];
        let mut packets = self.packets.iter_mut();
        for (child, count) in &self.children {
            for packet in packets.by_ref().take(*count) {
                let esp = bytes.split_off_mut(..packet.len).unwrap_or_default();
                // A panic must not lose the packets of other peers.
                if let Some(verified) = contain("inbound-packet", || decrypt(child, esp)) {
                    packet.verified = verified;
                }
            }
        }
    }
}

/// The helpers of a worker's inbound thread, and the batch that the thread fills for them.
pub(super) struct Spreading {
    spreader: Spreader<RxBatch>,
    batch: RxBatch,
    worker: usize,
}

impl Spreading {
    pub(super) fn new(shared: &PlaneContext, worker: usize) -> Self {
        Self {
            spreader: Spreader::new(&shared.loads, ThreadRole::In, worker),
            batch: RxBatch::default(),
            worker,
        }
    }

    /// See [`Spreader::timeout`].
    pub(super) fn timeout(&self) -> Option<Duration> {
        self.spreader.timeout()
    }

    /// See [`Spreader::worked`].
    pub(super) fn worked(&mut self, shared: &Arc<PlaneContext>, began: Instant) {
        let worker = self.worker;
        self.spreader
            .worked(began, |helpers| start(shared, worker, helpers));
    }

    /// Takes the ESP packets of a batch of datagrams, if there are helpers.
    pub(super) fn submitter<'a>(
        &'a mut self,
        shared: &'a PlaneContext,
        by_fast_path: bool,
    ) -> Option<Submitter<'a>> {
        Some(Submitter {
            pipeline: self.spreader.pipeline()?,
            batch: &mut self.batch,
            progress: shared.progress(ThreadRole::In, self.worker),
            by_fast_path,
        })
    }
}

/// The worker's end of the pipeline, for one batch of datagrams.
pub(super) struct Submitter<'a> {
    batch: &'a mut RxBatch,
    pipeline: &'a Pipeline<RxBatch>,
    progress: &'a Progress,
    /// See [`RxBatch::by_fast_path`].
    by_fast_path: bool,
}

impl Submitter<'_> {
    /// Adds a copy of an ESP packet.
    pub(super) fn put(
        &mut self,
        child: &Arc<UserspaceChild>,
        (kind, meta): (DatagramKind, &RecvMeta),
        esp: &[u8],
        captured: Option<PendingFrame>,
    ) {
        let batch = &mut *self.batch;
        match batch.children.last_mut() {
            Some((last, count)) if Arc::ptr_eq(last, child) => *count += 1,
            _ => batch.children.push((Arc::clone(child), 1)),
        }
        batch.bytes.extend_from_slice(esp);
        batch.packets.push(RxPacket {
            len: esp.len(),
            kind,
            meta: *meta,
            captured: captured.map(Box::new),
            verified: Err(DropReason::NotAuthentic),
        });
        if batch.bytes.len() >= ENOUGH {
            self.submit();
        }
    }

    /// Hands on the packets that were added.
    pub(super) fn submit(&mut self) {
        if !self.batch.packets.is_empty() {
            self.batch.by_fast_path = self.by_fast_path;
            self.progress.begin();
            self.pipeline.submit(self.batch);
        }
    }
}

/// Starts the pipeline of a worker's inbound thread.
fn start(
    shared: &Arc<PlaneContext>,
    worker: usize,
    helpers: usize,
) -> io::Result<Pipeline<RxBatch>> {
    let mut writer = Writer {
        shared: Arc::clone(shared),
        worker,
        buffers: TunWriterBuffers::default(),
        forwarder: Forwarder::default(),
        joined: vec![0; JOINED_ROOM],
    };
    Pipeline::start(helpers, move |batch: &mut RxBatch| {
        writer.write(batch);
        batch.bytes.clear();
        writer.shared.progress(ThreadRole::In, worker).end();
    })
}

/// The last stage.
struct Writer {
    shared: Arc<PlaneContext>,
    worker: usize,
    buffers: TunWriterBuffers,
    forwarder: Forwarder,
    /// Holds the packets of a batch that were put together from IP-TFS fragments.
    joined: Vec<u8>,
}

impl Writer {
    fn write(&mut self, batch: &mut RxBatch) {
        let shared = &*self.shared;
        let mut receiver = Receiver {
            shared,
            clock: &shared.clock(),
            tapped: &shared.taps.now(),
            forwarder: batch.by_fast_path.then_some(&mut self.forwarder),
        };
        let mut tun_writer = self.buffers.take(&mut self.joined);
        let mut bytes = &mut batch.bytes[..];
        let mut packets = batch.packets.drain(..);
        for (child, count) in batch.children.drain(..) {
            let mut child = CachedChild::new(child);
            for packet in packets.by_ref().take(count) {
                let esp = bytes.split_off_mut(..packet.len).unwrap_or_default();
                let decrypted = packet.verified.map(|verified| (verified, esp));
                let arrival = (packet.kind, &packet.meta);
                let captured = packet.captured.map(|frame| *frame);
                contain("inbound-packet", || {
                    receiver.receive(&mut child, arrival, decrypted, captured, &mut tun_writer)
                });
            }
        }
        self.buffers = tun_writer.finish(shared);
        super::fast_path::flush(shared, self.worker, &mut self.forwarder);
    }
}
