//! The preinstalled Child SAs of one gateway, and their activation.

use super::sa::StandbySa;
use crate::{
    accounting,
    children::activation,
    service::{GatewayService, ServiceParts},
};
use evergate_dataplane::{ChildSa, Gate, InboundActivity, StandbyPlane};
use evergate_model::{GatewayId, SaId};
use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

/// The preinstalled Child SAs of a gateway, and what they will share with its next service.
pub struct Preinstalled {
    pub(crate) gate: Arc<Gate>,
    pub(crate) activity: Arc<InboundActivity>,
    sas: BTreeMap<SaId, StandbySa>,
    /// The number of preinstalled Child SAs.
    count: usize,
    /// The state's change count at the time when the standby handed these Child SAs over.
    pub(super) seen: u64,
}

impl Preinstalled {
    /// No Child SAs, behind a closed gate.
    pub(super) fn none() -> Self {
        Self {
            gate: Arc::new(Gate::closed()),
            activity: Arc::default(),
            sas: BTreeMap::new(),
            count: 0,
            seen: 0,
        }
    }

    /// Creates the service that will serve these Child SAs in an epoch, without starting it.
    pub fn new_service(
        &self,
        parts: &Arc<ServiceParts>,
        gateway: GatewayId,
        epoch: u32,
    ) -> Arc<GatewayService> {
        let gate = Arc::clone(&self.gate);
        let activity = Arc::clone(&self.activity);
        GatewayService::new(parts, gateway, epoch, gate, activity)
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn insert(&mut self, id: SaId, sa: StandbySa) {
        self.count += sa.count();
        self.sas.insert(id, sa);
    }

    pub(super) fn remove(&mut self, id: SaId) -> Option<StandbySa> {
        self.sas.remove(&id).inspect(|sa| self.count -= sa.count())
    }

    /// Tries to preinstall the next waiting Child SA of an IKE SA, and returns whether the data
    /// plane accepted it. `None` if no Child SA waits. A refusal is not reported here: the takeover
    /// tries again, and reports it then.
    pub(super) fn preinstall_one(
        &self,
        (parts, plane): (&ServiceParts, &dyn StandbyPlane),
        sa: &mut StandbySa,
    ) -> Option<bool> {
        sa.advance(|child, settings| {
            let sa = settings.child_sa(child, &self.gate, &self.activity);
            let preinstall = |rights| plane.preinstall(ChildSa { rights, ..sa });
            parts.rights.with(parts, child.spi_in, preinstall).is_ok()
        })
    }

    pub(super) fn discard(self, plane: &dyn StandbyPlane) {
        self.sas.into_values().for_each(|sa| sa.discard(plane));
    }

    /// Activates the Child SAs whose records have not changed since, and discards all others.
    /// Returns the inbound SPIs of the activated SAs.
    pub(crate) fn activate(&mut self, service: &GatewayService) -> HashSet<u32> {
        let Some(plane) = service.parts.plane.standby() else {
            return HashSet::new();
        };
        let now = service.parts.local.clock.now();
        let (outdated, all) = service.parts.log.read(|state| {
            // Nothing has changed, unless yet another process has the gateway by now.
            let changed: Vec<SaId> = match state.changed_since(self.seen) {
                Some(changed) => changed.collect(),
                None => self.sas.keys().copied().collect(),
            };
            let outdated: Vec<_> = changed.iter().filter_map(|id| self.remove(*id)).collect();
            let children = self.sas.values().flat_map(StandbySa::preinstalled);
            let of = |child| activation(state, service, child, now);
            let all = children.map(|child| (child.spi_in, of(child)));
            (outdated, all.collect::<Vec<_>>())
        });
        outdated.into_iter().for_each(|sa| sa.discard(plane));
        let mut activated = HashSet::with_capacity(all.len());
        for (spi_in, activation) in all {
            if plane.activate(spi_in, activation).is_ok() {
                accounting::watch(service, spi_in, None);
                activated.insert(spi_in);
            } else {
                plane.discard(spi_in);
            }
        }
        activated
    }
}
