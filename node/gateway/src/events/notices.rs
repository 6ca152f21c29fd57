//! What operators want to hear of, but no subscriber acts on.
//!
//! Notices have a stream of their own, so that unauthenticated peers cannot crowd out events.

use super::{EventBus, SaEvent};
use crate::rate::PerSecondLimit;
use evergate_ike::sa::IkeEvent;
use evergate_model::GatewayId;
use std::time::{Duration, Instant};
use tokio::sync::broadcast;

/// Refusals per second that become notices; the others are counted.
const REFUSALS_PER_SECOND: u32 = 5;

/// Maximum lag of a listener, in notices.
const MAX_LAG: usize = 256;

/// A notice.
#[derive(Clone, Debug)]
pub enum Notice {
    /// An IKE SA failed before its peer had authenticated.
    Refused {
        /// The failure.
        event: SaEvent,
        /// Refusals since the previous notice that got none.
        suppressed: u64,
    },
    /// The SAs of a gateway are installed, and it waits for its lease.
    Prepared {
        /// The gateway.
        gateway: GatewayId,
        /// Its new epoch.
        epoch: u32,
        /// How long the installation took.
        took: Duration,
    },
}

#[derive(Debug)]
pub(super) struct Notices {
    stream: broadcast::Sender<Notice>,
    refusals: PerSecondLimit,
}

impl Notices {
    pub(super) fn new() -> Self {
        Self {
            stream: broadcast::Sender::new(MAX_LAG),
            refusals: PerSecondLimit::new(REFUSALS_PER_SECOND),
        }
    }

    /// Passes on an event of an unauthenticated peer, if it is a failure.
    pub(super) fn of_stranger(&self, event: &SaEvent) {
        if matches!(event.what, IkeEvent::Failed { .. })
            && let Some(suppressed) = self.refusals.pass(Instant::now())
        {
            let event = event.clone();
            let _ = self.stream.send(Notice::Refused { event, suppressed });
        }
    }
}

impl EventBus {
    /// Publishes that the SAs of a gateway are installed.
    pub fn prepared(&self, gateway: GatewayId, epoch: u32, took: Duration) {
        let _ = self.notices.stream.send(Notice::Prepared {
            gateway,
            epoch,
            took,
        });
    }

    /// Listens to all future notices.
    pub fn notices(&self) -> broadcast::Receiver<Notice> {
        self.notices.stream.subscribe()
    }
}
