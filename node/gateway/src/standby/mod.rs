//! Warm standby: keeps the Child SAs of other members' gateways in the data plane, ready to send.
//!
//! Installing Child SAs is most of the work of a takeover, and only their sequence numbers depend
//! on it. [`Standby`] follows the replicated state and does the rest ahead of time. It is a cache:
//! whatever it lacks, or has in an outdated form, is installed in the takeover.

mod preinstalled;
mod sa;

pub use preinstalled::Preinstalled;

use crate::service::ServiceParts;
use evergate_dataplane::{Gate, StandbyPlane};
use evergate_ike::policy::Policy;
use evergate_model::{GatewayId, SaId};
use evergate_state::State;
use sa::StandbySa;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Maximum number of steps in one call, each with a record or a Child SA: a takeover that begins
/// just then waits for about a millisecond.
const AT_ONCE: usize = 256;

/// The preinstalled Child SAs of a process.
pub struct Standby {
    parts: ServiceParts,
    /// Maximum number of preinstalled Child SAs.
    limit: usize,
    gateways: BTreeMap<GatewayId, Preinstalled>,
    /// The gateway of each IKE SA in `gateways`, which a deleted record no longer tells.
    owners: BTreeMap<SaId, GatewayId>,
    /// IKE SAs that may have Child SAs to preinstall.
    waiting: BTreeSet<SaId>,
    /// The count of [changes](State::changes) that all of this corresponds to.
    seen: u64,
    /// Likewise, the policy in force.
    policy: Arc<Policy>,
}

impl Standby {
    /// Creates a standby for at most `limit` Child SAs. It does nothing if the plane has none.
    pub fn new(parts: &ServiceParts, limit: usize) -> Self {
        Self {
            limit,
            gateways: BTreeMap::new(),
            owners: BTreeMap::new(),
            waiting: BTreeSet::new(),
            seen: parts.log.read(State::changes),
            policy: parts.policy.load_full(),
            parts: parts.clone(),
        }
    }

    /// Stands by for exactly these gateways. Discards all that is outdated, and preinstalls some of
    /// what is missing, so it must be called again and again.
    pub fn follow(&mut self, gateways: &BTreeSet<GatewayId>) {
        let plane = Arc::clone(&self.parts.plane);
        let Some(plane) = plane.standby().filter(|_| self.limit > 0) else {
            return;
        };
        let known: BTreeSet<GatewayId> = self.gateways.keys().copied().collect();
        for &gateway in known.difference(gateways) {
            self.remove(gateway).discard(plane);
        }
        for &gateway in gateways.difference(&known) {
            (self.gateways).insert(gateway, Preinstalled::none(Gate::closed()));
            (self.parts.log).read(|state| self.waiting.extend(ids(state, gateway)));
        }
        self.catch_up(plane);
        self.fill(plane);
    }

    /// Gives up a gateway's preinstalled Child SAs, for the service that takes it over.
    pub fn take(&mut self, gateway: GatewayId) -> Preinstalled {
        let plane = Arc::clone(&self.parts.plane);
        if let Some(plane) = plane.standby().filter(|_| !self.owners.is_empty()) {
            self.catch_up(plane);
        }
        self.remove(gateway)
    }

    fn remove(&mut self, gateway: GatewayId) -> Preinstalled {
        self.owners.retain(|_, owner| *owner != gateway);
        let removed = self.gateways.remove(&gateway);
        removed.unwrap_or_else(|| Preinstalled::none(Gate::closed()))
    }

    /// Goes through what has changed since the last call.
    fn catch_up(&mut self, plane: &dyn StandbyPlane) {
        let before = std::mem::replace(&mut self.policy, self.parts.policy.load_full());
        let is_same_policy = Arc::ptr_eq(&before, &self.policy);
        let suspect: BTreeSet<SaId> = self.parts.log.read(|state| {
            let seen = std::mem::replace(&mut self.seen, state.changes());
            let Some(changed) = state.changed_since(seen).filter(|_| is_same_policy) else {
                self.waiting = self.gateways.keys().flat_map(|g| ids(state, *g)).collect();
                return self.owners.keys().copied().collect();
            };
            let changed = changed.inspect(|id| {
                match state.sa(*id) {
                    Some(sa) if self.gateways.contains_key(&sa.gateway) => self.waiting.insert(*id),
                    _ => self.waiting.remove(id),
                };
            });
            changed.filter(|id| self.owners.contains_key(id)).collect()
        });
        for id in suspect {
            self.refresh(plane, id);
        }
    }

    /// Reads an IKE SA's record, and discards those of its Child SAs that are outdated.
    fn refresh(&mut self, plane: &dyn StandbyPlane, id: SaId) {
        let mut now = self.parts.log.read(|state| {
            let record = state.sa(id).filter(|r| !r.children().is_empty())?;
            let is_wanted = self.gateways.contains_key(&record.gateway);
            is_wanted.then(|| StandbySa::new(Arc::clone(record), (&self.policy, state.policy())))
        });
        let owner = self.owners.remove(&id);
        if let Some(mut before) = owner.and_then(|g| self.gateways.get_mut(&g)?.remove(id)) {
            now.iter_mut().for_each(|now| now.keep_of(&mut before));
            before.discard(plane);
        }
        if let Some(sa) = now
            && let Some(gateway) = self.gateways.get_mut(&sa.record.gateway)
        {
            self.owners.insert(id, sa.record.gateway);
            gateway.insert(sa);
        }
    }

    /// Preinstalls some of the waiting Child SAs.
    fn fill(&mut self, plane: &dyn StandbyPlane) {
        let mut count: usize = self.gateways.values().map(Preinstalled::count).sum();
        for _ in 0..AT_ONCE {
            let Some(&id) = self.waiting.first().filter(|_| count < self.limit) else {
                return;
            };
            if !self.owners.contains_key(&id) {
                self.refresh(plane, id);
            }
            let gateway = self.owners.get(&id).and_then(|g| self.gateways.get_mut(g));
            match gateway.and_then(|gateway| gateway.preinstall_one(plane, id)) {
                Some(is_done) => count += usize::from(is_done),
                None => _ = self.waiting.remove(&id),
            }
        }
    }
}

fn ids(state: &State, gateway: GatewayId) -> impl Iterator<Item = SaId> {
    state.sas_of(gateway).map(|record| record.id)
}
