//! Whether a member may serve anything at all.

use std::fmt::Display;
use tokio_util::sync::CancellationToken;
use tracing::error;

/// The process-wide failure flag. Once its log or data plane has failed, the process stops serving
/// permanently.
#[derive(Clone, Debug, Default)]
pub struct Health(CancellationToken);

impl Health {
    /// Marks the process as failed, which stops all serving.
    pub(crate) fn fail(&self, why: &dyn Display) {
        if !self.has_failed() {
            error!(event = "passive", "no longer serving: {why}");
            self.0.cancel();
        }
    }

    /// Whether the process has failed.
    pub fn has_failed(&self) -> bool {
        self.0.is_cancelled()
    }

    /// Waits until the process fails.
    pub async fn failed(&self) {
        self.0.cancelled().await;
    }

    /// Returns a token that is cancelled on failure.
    pub(crate) fn token(&self) -> &CancellationToken {
        &self.0
    }
}
