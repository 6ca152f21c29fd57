//! The signal that a replica has failed.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};
use tokio::sync::watch;

/// The fatal error that prevents further commits. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct FailureSignal {
    reason: watch::Sender<Option<Arc<str>>>,
    /// Whether the member is no longer part of its cluster.
    excluded: Arc<AtomicBool>,
}

impl FailureSignal {
    /// Keeps the first reason, since later ones are consequences.
    pub(crate) fn set(&self, why: &str) {
        self.reason.send_if_modified(|reason| {
            let first = reason.is_none();
            reason.get_or_insert_with(|| why.into());
            first
        });
    }

    /// Sets the failure of a member that is no longer part of its cluster. A restart does not fix
    /// this failure.
    pub(crate) fn exclude(&self, why: &str) {
        self.excluded.store(true, Ordering::Release);
        self.set(why);
    }

    /// Whether the failure came from [`Self::exclude`].
    pub(crate) fn is_excluded(&self) -> bool {
        self.excluded.load(Ordering::Acquire)
    }

    pub(crate) fn get(&self) -> Option<Arc<str>> {
        self.reason.borrow().clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.reason.subscribe()
    }
}
