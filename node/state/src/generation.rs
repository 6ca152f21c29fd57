//! The state that a cluster passes to its next generation.

use crate::state::{Body, GatewayOwnership, State};
use std::sync::Arc;

impl State {
    /// The initial state of the next generation: the policy with its secrets and ACME certificates,
    /// the virtual gateways, users and their bars, the addresses that identities last had, and the
    /// audit log. SAs and their data, events, members and tokens are dropped; members must join
    /// again. All cluster-wide secrets are renewed. Epochs keep counting as a precaution, although
    /// no key survives under which they could repeat.
    #[must_use]
    pub fn next_generation(&self) -> Self {
        let gateway = |(id, gateway): (&_, &GatewayOwnership)| {
            let inherited = GatewayOwnership {
                epoch: gateway.epoch,
                owner: None,
                taken_over: None,
                by_takeover: false,
                terms: gateway.terms,
            };
            (*id, inherited)
        };
        let mut leases = self.body.leases.clone();
        leases.vacate();
        let mut people = self.body.people.inherited();
        (people.records.history).close_all(self.calendar_time(self.clock()));
        Self {
            body: Body {
                clock: self.body.clock,
                gateways: self.body.gateways.iter().map(gateway).collect(),
                leases,
                revisions: self.body.revisions.inherited(),
                acme: Arc::new(self.body.acme.inherited(self.policy())),
                users: self.body.users.clone(),
                api_revocations: self.body.api_revocations.clone(),
                bars: self.body.bars.clone(),
                people,
                host_keys: self.body.host_keys.inherited(),
                audit: self.body.audit.clone(),
                secrets: self.body.secrets.inherited(),
                format_version: self.body.format_version,
                ..Body::default()
            },
            ..Self::default()
        }
    }
}
