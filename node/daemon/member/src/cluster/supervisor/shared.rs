//! Decides which shared addresses this member holds.

use super::GatewaySupervisor;
use evergate_ike::policy::GatewayConfig;
use std::{collections::BTreeSet, time::Duration};
use tokio::time::sleep;

evergate_catalog::limits! {
    /// Time for which a stopping member relays after it has given up its shared addresses. Routers
    /// and load balancers follow meanwhile.
    const WITHDRAWAL: Duration = Duration::from_secs(1);
}

impl GatewaySupervisor {
    /// Holds the addresses of the shared gateways that this process owns, or can relay for.
    pub(super) fn share(&mut self) {
        let policy = self.gateways.parts.policy.load_full();
        let is_held = |gateway: &&GatewayConfig| {
            let assignment = self.assigned.get(&gateway.id);
            let is_owner = assignment.is_some_and(|a| !a.service.passive.is_cancelled());
            let volunteers =
                || !self.leaving && self.coordinator.volunteers(&self.replica, gateway);
            // A forwarded address attracts nothing, and is the source of relayed replies.
            let is_forwarded = gateway.forwarded.is_some();
            is_owner || (!self.health.has_failed() && (is_forwarded || volunteers()))
        };
        let held = policy.gateways.iter().filter(|g| g.shared).filter(is_held);
        let held = held.flat_map(|g| g.outer.iter().copied()).collect();
        self.address_manager.share(&policy, held);
    }

    /// Gives up the shared addresses of a stopping member that serves no gateway any more.
    pub(super) async fn withdraw(&mut self) {
        self.share();
        let policy = self.gateways.parts.policy.load_full();
        if policy.gateways.iter().any(|g| g.shared) && !self.coordinator.is_alone() {
            sleep(WITHDRAWAL).await;
        }
        self.address_manager.share(&policy, BTreeSet::new());
    }
}
