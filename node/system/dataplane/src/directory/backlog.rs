//! Back pressure on relayed packets. A plane processes fed packets ahead of its own, so other
//! members must not feed it without a pause.

use super::Directory;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::Notify;

evergate_catalog::limits! {
    /// Relayed bytes that wait for the data plane of the owner. Further packets wait at the members
    /// that relay them.
    const MAX_BACKLOG: usize = 1 << 20;
}

#[derive(Default)]
pub(super) struct Backlog {
    /// The bytes that were fed since the plane last had none waiting.
    bytes: AtomicUsize,
    drained: Notify,
}

impl Directory {
    /// Waits until the plane can take these bytes, which must then be fed.
    pub async fn admit(&self, bytes: usize) {
        let drained = self.backlog.drained.notified();
        if self.backlog.bytes.load(Ordering::Acquire) > MAX_BACKLOG {
            drained.await;
        }
        self.backlog.bytes.fetch_add(bytes, Ordering::AcqRel);
    }

    /// Notes that the plane has processed the packets that were fed.
    pub fn note_drained(&self) {
        if self.backlog.bytes.swap(0, Ordering::AcqRel) > MAX_BACKLOG {
            self.backlog.drained.notify_waiters();
        }
    }
}
