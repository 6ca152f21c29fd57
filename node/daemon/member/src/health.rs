//! Whether a member may still serve any gateway.

use evergate_catalog::log;
use std::fmt::Display;
use tokio_util::sync::CancellationToken;

/// The process-wide failure flags. A failure is permanent: only a restart clears it.
#[derive(Clone, Debug)]
pub struct Health {
    /// The process takes no gateway and changes nothing any more.
    failed: CancellationToken,
    /// The process does not forward packets any more either.
    halted: CancellationToken,
}

impl Default for Health {
    fn default() -> Self {
        let halted = CancellationToken::new();
        let failed = halted.child_token();
        Self { failed, halted }
    }
}

impl Health {
    /// Marks the process as failed, and stops all serving.
    pub(crate) fn fail(&self, why: &dyn Display) {
        if !self.halted.is_cancelled() {
            log!(MemberFailed, "no longer serving: {why}");
            self.halted.cancel();
        }
    }

    /// Marks the process as failed, but leaves its established tunnels to holdover.
    pub(crate) fn fail_log(&self, why: &dyn Display) {
        log!(
            LogFailed,
            "this member cannot commit any more; established tunnels go on until another process takes them over: {why}"
        );
        self.failed.cancel();
    }

    /// Whether the process has failed.
    pub fn has_failed(&self) -> bool {
        self.failed.is_cancelled()
    }

    /// Waits until the process fails.
    pub async fn failed(&self) {
        self.failed.cancelled().await;
    }

    /// Returns a token that is cancelled when all serving must stop.
    pub(crate) fn halted(&self) -> &CancellationToken {
        &self.halted
    }
}
