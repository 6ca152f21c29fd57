//! The state that a cluster passes to its next generation.

use crate::Outcome;
use crate::state::{Body, GatewayOwnership, State};
use evergate_model::UnixMillis;
use std::{sync::Arc, time::Duration};

impl State {
    /// The age of the last backup, by the cluster's time or by the calendar, whichever
    /// is more. The first stands still while all members are down, and the second may be wrong.
    pub fn backup_age(&self, now: UnixMillis, calendar: UnixMillis) -> Option<Duration> {
        let (at, date) = self.body.last_backup?;
        Some(now.since(at).max(calendar.since(date)))
    }

    pub(crate) fn note_backup(&mut self, calendar: UnixMillis) -> Outcome {
        self.body.last_backup = Some((self.clock(), calendar));
        Outcome::Applied
    }

    /// The initial state of the next generation: the policy with its secrets and ACME certificates,
    /// the users' CA, the virtual gateways, users and their bars, the addresses that identities
    /// last had, the exposed secrets, revocations, the records of backups, and the audit log. SAs
    /// and their data, events, members and tokens are dropped; members must join again. All
    /// cluster-wide secrets are renewed. Epochs keep counting as a precaution, although no key
    /// survives under which they could repeat.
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
        people
            .records
            .history
            .close_all(self.calendar_time(self.clock()));
        Self {
            body: Body {
                clock: self.body.clock,
                gateways: self.body.gateways.iter().map(gateway).collect(),
                leases,
                revisions: self.body.revisions.inherited(),
                acme: Arc::new(self.body.acme.inherited(self.policy())),
                pki: Arc::clone(&self.body.pki),
                users: self.body.users.clone(),
                exposure: self.body.exposure.clone(),
                api_revocations: self.body.api_revocations.clone(),
                statuses: self.body.statuses.clone(),
                crls: Arc::clone(&self.body.crls),
                sites: self.body.sites.clone(),
                bars: self.body.bars.clone(),
                people,
                host_keys: self.body.host_keys.inherited(),
                key_uses: self.body.key_uses.inherited(),
                audit: self.body.audit.clone(),
                secrets: self.body.secrets.inherited(),
                format_version: self.body.format_version,
                ..Body::default()
            },
            ..Self::default()
        }
    }
}
