//! The state that a cluster passes to its next generation.

use crate::state::{Body, GatewayOwnership, State};
use std::sync::Arc;

impl State {
    /// The initial state of the next generation: the policy with its secrets, the virtual gateways,
    /// and the addresses that identities last had. SAs and their data, members and join tokens are
    /// dropped; members must join again. All cluster-wide secrets are renewed. Epochs keep counting
    /// as a precaution, although no key survives under which they could repeat.
    #[must_use]
    pub fn next_generation(&self) -> Self {
        let gateway = |(id, gateway): (&_, &GatewayOwnership)| {
            let inherited = GatewayOwnership {
                epoch: gateway.epoch,
                owner: None,
                taken_over: None,
            };
            (*id, inherited)
        };
        let mut leases = self.body.leases.clone();
        leases.vacate();
        Self {
            body: Body {
                clock: self.body.clock,
                gateways: self.body.gateways.iter().map(gateway).collect(),
                leases,
                policy: Arc::clone(&self.body.policy),
                policy_version: self.body.policy_version,
                secrets: self.body.secrets.inherited(),
                format_version: self.body.format_version,
                ..Body::default()
            },
            ..Self::default()
        }
    }
}
