//! The initiator's state that other tasks and operators use.

use super::{acquire::AcquireQueue, down::DownChildren, incomplete::IncompleteChildren};
use evergate_model::SaId;
use evergate_sync::Mutex;
use std::collections::BTreeSet;
use tokio::sync::Notify;

/// The Child SAs of a gateway that are wanted and not up.
#[derive(Default)]
pub struct InitiatorState {
    /// Pending acquires: packets that need a Child SA.
    pub(crate) acquires: AcquireQueue,
    /// Wakes the initiator task, which sleeps while it has no child to keep up.
    pub(crate) changed: Notify,
    /// The IKE SAs that are kept although their peers do not answer, and that count as down. A
    /// former owner may be serving the peer, or the peer has another address.
    pub(super) doubtful: Mutex<BTreeSet<SaId>>,
    /// Child SAs that should be up but are down.
    pub down: DownChildren,
    /// Children that should be up, and have Child SAs for only some of their networks.
    pub incomplete: IncompleteChildren,
}

impl InitiatorState {
    /// Whether an IKE SA is one of the doubtful ones.
    pub(crate) fn doubts(&self, sa: SaId) -> bool {
        self.doubtful.lock().contains(&sa)
    }

    /// Says whether an IKE SA is one of the doubtful ones.
    pub(crate) fn set_doubtful(&self, sa: SaId, is_doubtful: bool) {
        let is_news = match is_doubtful {
            true => self.doubtful.lock().insert(sa),
            false => self.doubtful.lock().remove(&sa),
        };
        if is_news {
            self.changed.notify_one();
        }
    }
}
