//! Updates the paths of a worker's SAs when this host's addresses or routes change (RFC 4555 §3.5).

use super::{Worker, slot::QueuedInput};
use crate::service::{GatewayService, outer};
use evergate_ike::{
    policy::Policy,
    record::{Phase, Record},
    sa::{PathCandidates, knows_our_addresses},
};
use evergate_model::SaId;

impl Worker {
    /// Re-evaluates the paths of all SAs that can move.
    pub(super) fn roam_all(&mut self) {
        self.roam_some(self.slots.keys().copied().collect());
    }

    /// Re-evaluates the paths of those of these SAs that can move.
    pub(super) fn roam_some(&mut self, mut sas: Vec<SaId>) {
        if sas.is_empty() {
            return;
        }
        let policy = self.service.parts.policy.load_full();
        let own = self.service.outer_addresses(&policy);
        sas.retain(|id| {
            let slot = self.slots.get(id);
            slot.is_some_and(|slot| !knows_our_addresses(slot.sa.record(), &own, &policy))
        });
        for id in sas {
            self.roam(id);
        }
    }

    /// Records in a new SA which of several sources the routes prefer, so that the SA notices a
    /// change.
    pub(super) fn learn_paths(&mut self, id: SaId) {
        let policy = self.service.parts.policy.load_full();
        let chooses = |record: &Record| {
            let is_initiator = matches!(&record.phase, Phase::Established(e) if e.mobike.as_ref().is_some_and(|m| m.initiator));
            is_initiator && outer::has_several(policy.connection(&record.connection))
        };
        if self
            .slots
            .get(&id)
            .is_some_and(|slot| chooses(slot.sa.record()))
        {
            self.roam(id);
        }
    }

    /// Passes an SA its candidate paths.
    pub(super) fn roam(&mut self, id: SaId) {
        let policy = self.service.parts.policy.load_full();
        let Some(slot) = self.slots.get(&id) else {
            return;
        };
        let ways = ways(&self.service, &policy, slot.sa.record());
        self.feed(id, QueuedInput::Roam(ways));
    }
}

/// Returns an SA's candidate paths: to the peer's current address first, then to its others.
fn ways(service: &GatewayService, policy: &Policy, record: &Record) -> PathCandidates {
    let own = service.outer_addresses(policy);
    let mobike = match &record.phase {
        Phase::Established(e) => e.mobike.as_ref(),
        _ => None,
    };
    let Some(mobike) = mobike else {
        return PathCandidates {
            own,
            pairs: Vec::new(),
        };
    };
    let current = record.path.remote.ip();
    // Look up routes only if the result matters.
    let stays = !mobike.initiator && own.contains(&record.path.local.ip());
    let connection = policy.connection(&record.connection);
    let mut pairs = Vec::new();
    if !stays {
        let others = mobike.peer_addresses.iter().filter(|a| **a != current);
        for remote in [&current].into_iter().chain(others) {
            let used = Some(record.path.local.ip());
            let locals = outer::sources(service, policy, connection, used, *remote);
            pairs.extend(locals.into_iter().map(|local| (local, *remote)));
        }
    }
    PathCandidates { own, pairs }
}
