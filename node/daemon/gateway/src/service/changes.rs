//! Lets a gateway's tasks sleep until the replicated state or the time gives them work.

use super::GatewayService;
use evergate_model::UnixMillis;
use evergate_state::{State, Topic};
use std::{future::pending, time::Duration};
use tokio::time::{sleep, timeout};

/// Least time between two evaluations of a condition. Entries from a busy log are coalesced
/// meanwhile.
const COALESCE: Duration = Duration::from_millis(20);

impl GatewayService {
    /// Waits until the state meets a condition, or the cluster's clock reaches the deadline.
    ///
    /// The condition is evaluated at once and after entries were applied, so no change is lost if
    /// the future is dropped and recreated. The condition must be cheap: nothing is applied while
    /// it runs.
    pub(crate) async fn wait_for(
        &self,
        deadline: Option<UnixMillis>,
        mut is_met: impl FnMut(&State) -> bool,
    ) {
        let mut applied = self.follow(Topic::Entries);
        loop {
            applied.mark_unchanged();
            // An entry can also set the clock forward.
            let left = deadline.map(|at| at.since(self.parts.local.clock.now()));
            if left == Some(Duration::ZERO) || self.parts.log.read(&mut is_met) {
                return;
            }
            let changed = async {
                sleep(COALESCE).await;
                if applied.changed().await.is_err() {
                    // The log has stopped, so only the deadline can end the wait.
                    pending::<()>().await;
                }
            };
            match left {
                Some(left) => drop(timeout(left, changed).await),
                None => changed.await,
            }
        }
    }
}

impl super::ServiceParts {
    /// Waits until the policy in force meets a condition. `changes` follows that policy.
    pub async fn until_policy(
        &self,
        mut changes: tokio::sync::watch::Receiver<()>,
        is_met: impl Fn(&evergate_ike::policy::Policy) -> bool,
    ) {
        while !is_met(&self.policy.load()) {
            if changes.changed().await.is_err() {
                // The policy is final, as the member stops.
                pending::<()>().await;
            }
        }
    }
}
