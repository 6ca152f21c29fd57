//! Warm standby: keeps the Child SAs of other members' gateways in the data plane, ready to send.
//!
//! Installing Child SAs is most of the work of a takeover, and only their sequence numbers depend
//! on the takeover. [`WarmStandby`] follows the replicated state and does the rest ahead of time.
//! The standby is a cache: whatever it lacks, or has in an outdated form, is installed in the
//! takeover.

mod preinstalled;
mod sa;

pub use preinstalled::Preinstalled;

use crate::service::ServiceParts;
use evergate_dataplane::StandbyPlane;
use evergate_ike::policy::Policy;
use evergate_model::{GatewayId, SaId};
use evergate_state::State;
use sa::StandbySa;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Maximum number of steps in one call, each with a record or a Child SA: a takeover that begins
/// just then waits for a millisecond or two.
const AT_ONCE: usize = 256;

/// The preinstalled Child SAs of a process.
pub struct WarmStandby {
    parts: Arc<ServiceParts>,
    /// Maximum number of preinstalled Child SAs.
    limit: usize,
    gateways: BTreeMap<GatewayId, Preinstalled>,
    /// The gateway of each IKE SA in `gateways`, which cannot be looked up once the record is
    /// deleted.
    owners: BTreeMap<SaId, GatewayId>,
    /// IKE SAs whose preinstalled Child SAs may be outdated.
    suspect: BTreeSet<SaId>,
    /// IKE SAs that may have Child SAs to preinstall.
    waiting: BTreeSet<SaId>,
    /// The count of [changes](State::changes) that the standby is up to date with.
    seen: u64,
    /// The policy in force and the committed one, as far as the standby is up to date with them.
    policies: [Arc<Policy>; 2],
}

impl WarmStandby {
    /// Creates a standby for at most `limit` Child SAs. The standby does nothing if the data plane
    /// does not support preinstallation.
    pub fn new(parts: &Arc<ServiceParts>, limit: usize) -> Self {
        Self {
            limit,
            gateways: BTreeMap::new(),
            owners: BTreeMap::new(),
            suspect: BTreeSet::new(),
            waiting: BTreeSet::new(),
            seen: parts.log.read(State::changes),
            policies: parts.log.read(|state| policies(parts, state)),
            parts: Arc::clone(parts),
        }
    }

    /// Acts as standby for exactly these gateways. Each call discards some outdated Child SAs or
    /// preinstalls some missing ones, so the method must be called repeatedly.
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
            self.gateways.insert(gateway, Preinstalled::none());
            self.parts
                .log
                .read(|state| self.waiting.extend(ids(state, gateway)));
        }
        self.catch_up();
        let mut count = self.count();
        for _ in 0..AT_ONCE {
            // Check suspect SAs first: a Child SA may have moved to the record of a rekeyed IKE SA.
            if let Some(id) = self.suspect.pop_first() {
                self.check(plane, id);
                count = self.count();
            } else if let Some(&id) = self.waiting.first().filter(|_| count < self.limit) {
                count += usize::from(self.preinstall_one(plane, id));
            } else {
                break;
            }
        }
    }

    /// Whether [`Self::follow`] has more to do even if the state does not change.
    pub fn has_work(&self) -> bool {
        !self.suspect.is_empty() || (!self.waiting.is_empty() && self.count() < self.limit)
    }

    /// Gives up a gateway's preinstalled Child SAs, for the service that takes it over.
    pub fn take(&mut self, gateway: GatewayId) -> Preinstalled {
        let plane = Arc::clone(&self.parts.plane);
        if let Some(plane) = plane.standby().filter(|_| !self.owners.is_empty()) {
            self.catch_up();
            let is_its = |id: &SaId| self.owners.get(id) == Some(&gateway);
            for id in self.suspect.extract_if(.., is_its).collect::<Vec<_>>() {
                self.check(plane, id);
            }
        }
        let mut taken = self.remove(gateway);
        taken.seen = self.seen;
        taken
    }

    fn count(&self) -> usize {
        self.gateways.values().map(Preinstalled::count).sum()
    }

    fn remove(&mut self, gateway: GatewayId) -> Preinstalled {
        self.owners.retain(|_, owner| *owner != gateway);
        let removed = self.gateways.remove(&gateway);
        removed.unwrap_or_else(Preinstalled::none)
    }

    /// Notes what has changed since the last call.
    fn catch_up(&mut self) {
        self.parts.log.read(|state| {
            let former = std::mem::replace(&mut self.policies, policies(&self.parts, state));
            let pairs = former.iter().zip(&self.policies);
            for (before, after) in pairs.filter(|(before, after)| !Arc::ptr_eq(before, after)) {
                match state.sas_reconfigured(before, after) {
                    Some(ids) => self.suspect.extend(ids),
                    None => self.suspect.extend(self.owners.keys()),
                }
            }
            let seen = std::mem::replace(&mut self.seen, state.changes());
            let Some(changed) = state.changed_since(seen) else {
                self.suspect = self.owners.keys().copied().collect();
                self.waiting = self.gateways.keys().flat_map(|g| ids(state, *g)).collect();
                return;
            };
            for id in changed {
                if self.owners.contains_key(&id) {
                    self.suspect.insert(id);
                }
                match state.sa(id).filter(|sa| !sa.children().is_empty()) {
                    Some(sa) if self.gateways.contains_key(&sa.gateway) => self.waiting.insert(id),
                    _ => self.waiting.remove(&id),
                };
            }
        });
    }

    /// Discards those Child SAs of an IKE SA that are outdated.
    fn check(&mut self, plane: &dyn StandbyPlane, id: SaId) {
        let Some((owner, mut before)) = self.untrack(id) else {
            return;
        };
        if let Some((gateway, mut now)) = self.read(id) {
            if gateway == owner {
                now.keep_of(&mut before);
            }
            if now.count() > 0 {
                self.track(id, gateway, now);
            }
            self.waiting.insert(id);
        }
        before.discard(plane);
    }

    /// Tries the next Child SA of a waiting IKE SA, and returns whether it is preinstalled now.
    fn preinstall_one(&mut self, plane: &dyn StandbyPlane, id: SaId) -> bool {
        let Some((gateway, mut sa)) = self.untrack(id).or_else(|| self.read(id)) else {
            self.waiting.remove(&id);
            return false;
        };
        let of = self.gateways.get(&gateway);
        let done = of.and_then(|gateway| gateway.preinstall_one((&self.parts, plane), &mut sa));
        if done.is_none() {
            self.waiting.remove(&id);
        }
        if done.is_some() || sa.count() > 0 {
            self.track(id, gateway, sa);
        }
        done == Some(true)
    }

    /// Reads an IKE SA from the state, if it belongs to one of the gateways.
    fn read(&self, id: SaId) -> Option<(GatewayId, StandbySa)> {
        self.parts.log.read(|state| {
            let record = state
                .sa(id)
                .filter(|r| self.gateways.contains_key(&r.gateway))?;
            let [in_force, committed] = &self.policies;
            let sa = StandbySa::new(record, (in_force, committed));
            Some((record.gateway, sa))
        })
    }

    fn track(&mut self, id: SaId, gateway: GatewayId, sa: StandbySa) {
        if let Some(preinstalled) = self.gateways.get_mut(&gateway) {
            self.owners.insert(id, gateway);
            preinstalled.insert(id, sa);
        }
    }

    fn untrack(&mut self, id: SaId) -> Option<(GatewayId, StandbySa)> {
        let gateway = self.owners.remove(&id)?;
        Some((gateway, self.gateways.get_mut(&gateway)?.remove(id)?))
    }
}

fn ids(state: &State, gateway: GatewayId) -> impl Iterator<Item = SaId> {
    state.sas_of(gateway).map(|record| record.id)
}

fn policies(parts: &ServiceParts, state: &State) -> [Arc<Policy>; 2] {
    [parts.policy.load_full(), Arc::clone(state.policy())]
}
