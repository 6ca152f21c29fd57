//! The move of IKE SAs that this process has proposed, and the count of those that it has made.

use evergate_dataplane::{Hold, HoldScope};
use evergate_gateway::moves::ReleasedSas;
use evergate_model::GatewayId;
use evergate_sync::Mutex;
use std::sync::{Arc, atomic::AtomicU64};

/// The moves that this process makes.
#[derive(Default)]
pub(crate) struct Moves {
    /// The move that is proposed.
    pub(super) departure: Mutex<Option<Departure>>,
    pub(super) moved: AtomicU64,
}

/// SAs whose move is proposed.
pub(super) struct Departure {
    pub(super) sas: ReleasedSas,
    pub(super) from: GatewayId,
    pub(super) to: GatewayId,
    pub(super) scope: HoldScope,
    /// The queue of their packets, until they have waited too long.
    pub(super) hold: Option<Arc<Hold>>,
}
