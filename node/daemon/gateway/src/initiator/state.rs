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
    /// The IKE SAs whose peers have answered nothing since a takeover, and that are kept because a
    /// former owner may be serving them. The peer may also have lost them, so they count as down.
    pub(super) doubtful: Mutex<BTreeSet<SaId>>,
    /// Child SAs that should be up but are down.
    pub down: DownChildren,
    /// Children that should be up, and have Child SAs for only some of their networks.
    pub incomplete: IncompleteChildren,
}

impl InitiatorState {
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
