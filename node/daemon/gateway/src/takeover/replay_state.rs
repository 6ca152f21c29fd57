//! The state of replay protection that a gateway's tasks share.

use evergate_dataplane::InboundActivity;
use std::{sync::Arc, time::Duration};
use tokio::{sync::Mutex, time::sleep};

/// Shared by the reports of replay edges and the synchronisation after a takeover.
pub(crate) struct ReplayState {
    /// The Child SAs that have received packets since their replay edges were last reported.
    pub(crate) activity: Arc<InboundActivity>,
    /// Paces the checks of replay windows that were closed after a takeover.
    pub(super) window_checks: Pacer,
}

impl ReplayState {
    pub(crate) fn new(activity: Arc<InboundActivity>) -> Self {
        Self {
            activity,
            window_checks: Pacer::default(),
        }
    }
}

/// Lets tasks pass one at a time, in the order in which they came.
#[derive(Default)]
pub(super) struct Pacer(Mutex<()>);

impl Pacer {
    pub(super) async fn wait(&self, gap: Duration) {
        let _turn = self.0.lock().await;
        sleep(gap).await;
    }
}
