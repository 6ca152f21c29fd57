//! Peers with an address outside every pool, from their user's entry or from RADIUS. The rules for
//! pools match by address, so these addresses must be added to the rules.

use crate::machine::Outsiders;
use evergate_gateway::log::ReplicatedLog;
use evergate_ike::{
    policy::{Policy, PoolClient},
    record::Record,
};
use evergate_model::SaId;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Follows the SAs of the whole cluster, so that the rules are in place before a takeover.
#[derive(Default)]
pub(crate) struct OutsiderTracker {
    policy: Option<Arc<Policy>>,
    /// The number of changes of IKE SAs that were processed.
    seen: u64,
    by_sa: BTreeMap<SaId, Outsiders>,
    all: Outsiders,
}

impl OutsiderTracker {
    /// Catches up with the state. There are no outsiders unless a pool has a rule for them.
    pub(crate) fn follow(&mut self, policy: &Arc<Policy>, log: &ReplicatedLog) -> &Outsiders {
        if !self.policy.as_ref().is_some_and(|p| Arc::ptr_eq(p, policy)) {
            *self = Self::default();
        }
        let is_new = self.policy.replace(Arc::clone(policy)).is_none();
        if !policy.has_pool_rules() {
            return &self.all;
        }
        let (seen, records) = log.read(|state| {
            let ids: BTreeSet<SaId> = match state.changed_since(self.seen).filter(|_| !is_new) {
                Some(changed) => changed.collect(),
                None => (state.sas().map(|record| record.id))
                    .chain(self.by_sa.keys().copied())
                    .collect(),
            };
            let records = ids.into_iter().map(|id| (id, state.sa(id).cloned()));
            (state.changes(), records.collect::<Vec<_>>())
        });
        self.seen = seen;
        let mut has_changed = false;
        for (id, record) in records {
            let now = record.map(|r| outside(policy, &r)).unwrap_or_default();
            has_changed |= self.by_sa.remove(&id).unwrap_or_default() != now;
            if !now.is_empty() {
                self.by_sa.insert(id, now);
            }
        }
        if has_changed {
            self.all = self.by_sa.values().flatten().cloned().collect();
        }
        &self.all
    }
}

fn outside(policy: &Policy, record: &Record) -> Outsiders {
    let client = PoolClient::of(policy, record);
    let all = record.peer_vips().iter().copied();
    all.filter(|address| policy.pool_of(*address).is_none())
        .map(|address| {
            let home = client.and_then(|client| client.home_of(address));
            (address, home.map(|pool| pool.name.clone()))
        })
        .collect()
}
