//! The initiator's state that other tasks and operators use.

use super::{acquire::AcquireQueue, down::DownChildren, incomplete::IncompleteChildren};
use tokio::sync::Notify;

/// The Child SAs of a gateway that are wanted and not up.
#[derive(Default)]
pub struct InitiatorState {
    /// Pending acquires: packets that need a Child SA.
    pub(crate) acquires: AcquireQueue,
    /// Wakes the initiator task, which sleeps while it has no child to keep up.
    pub(crate) policy_changed: Notify,
    /// Child SAs that should be up but are down.
    pub down: DownChildren,
    /// Children that should be up, and have Child SAs for only some of their networks.
    pub incomplete: IncompleteChildren,
}
