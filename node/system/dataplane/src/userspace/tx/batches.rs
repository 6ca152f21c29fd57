//! Fills a worker's batch, and has it sealed and sent in the order of its sequence numbers.

use super::{TxWorker, egress::TxDestination, transmit, tx_batch::TxBatch};
use crate::{
    DropReason,
    userspace::{
        child::UserspaceChild,
        context::PlaneContext,
        direction::ThreadRole,
        iptfs::Carried,
        pipeline::{Batch, Pipeline},
    },
};
use evergate_esp::SequenceNumber;
use evergate_tasks::contain;
use std::{io, sync::Arc};

impl TxWorker {
    /// Makes this worker the only one to take numbers of the Child SA until the batch is complete.
    pub(super) fn claim(&mut self, child: &Arc<UserspaceChild>) {
        if self.tx_batch.is_nearly_full() {
            self.transmit();
        }
        if self.shared.workers > 1 && !self.sender_locks.claim(child) {
            self.transmit();
            self.sender_locks.wait(child, &self.shared.waiters);
        }
    }

    /// Appends `len` bytes to the batch, which seals them. The bytes contain the inner packets that
    /// are `carried`.
    pub(super) fn seal(
        &mut self,
        child: &Arc<UserspaceChild>,
        to: TxDestination,
        number: SequenceNumber,
        lens: (usize, Carried),
        next_header: Option<u8>,
        put: impl FnOnce(&mut [u8]),
    ) {
        let Some(next_header) = next_header else {
            return child.dropped(DropReason::MalformedInner, &self.shared.traffic);
        };
        if self.tx_batch.is_full() {
            // The claims are kept, or another worker could overtake the numbers already taken.
            self.complete_batch();
            self.send_batch();
        }
        self.tx_batch
            .push(child, to, (number, next_header), lens, put);
        // Otherwise a helper seals the packet, or another worker may be waiting for the claims.
        if self.spreader.pipeline().is_none() && self.sender_locks.earlier().is_empty() {
            self.tx_batch.seal_last();
        }
    }

    /// Releases the claims, and has the batch sealed and sent.
    pub(super) fn transmit(&mut self) {
        self.seal_payloads();
        let number = (!self.tx_batch.is_empty()).then(|| self.complete_batch());
        self.sender_locks.release(number, &self.shared.waiters);
        if number.is_some() {
            self.send_batch();
        }
    }

    /// Gives the batch its place among those of all workers, and returns its number.
    fn complete_batch(&mut self) -> u64 {
        self.tx_batch.earlier.extend(self.sender_locks.earlier());
        self.shared.progress(self.role, self.worker).begin()
    }

    /// Seals and sends a complete batch, or hands it to the helpers.
    fn send_batch(&mut self) {
        if let Some(pipeline) = self.spreader.pipeline() {
            return pipeline.submit(&mut self.tx_batch);
        }
        self.tx_batch.apply_cipher();
        transmit::transmit(&self.shared, self.worker, &self.tx_batch);
        self.tx_batch.clear();
        self.shared.progress(self.role, self.worker).end();
    }
}

/// Starts the pipeline of a worker's outbound thread.
pub(super) fn start_pipeline(
    shared: &Arc<PlaneContext>,
    worker: usize,
    helpers: usize,
) -> io::Result<Pipeline<TxBatch>> {
    let shared = Arc::clone(shared);
    Pipeline::start(helpers, move |batch: &mut TxBatch| {
        contain("outbound-packets", || {
            transmit::transmit(&shared, worker, batch);
        });
        batch.clear();
        shared.progress(ThreadRole::Out, worker).end();
    })
}
