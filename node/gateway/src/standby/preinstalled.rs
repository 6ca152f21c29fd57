//! The preinstalled Child SAs of one gateway, and their activation.

use super::sa::StandbySa;
use crate::{children::activation, service::GatewayService, sessions};
use evergate_dataplane::{Gate, InboundActivity, StandbyPlane};
use evergate_ike::record::Record;
use evergate_model::SaId;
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
}

impl Preinstalled {
    /// No Child SAs, for a service with this gate.
    pub fn none(gate: Gate) -> Self {
        Self {
            gate: Arc::new(gate),
            activity: Arc::default(),
            sas: BTreeMap::new(),
            count: 0,
        }
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn insert(&mut self, sa: StandbySa) {
        self.count += sa.count();
        self.sas.insert(sa.record.id, sa);
    }

    pub(super) fn remove(&mut self, id: SaId) -> Option<StandbySa> {
        self.sas.remove(&id).inspect(|sa| self.count -= sa.count())
    }

    /// Tries the next waiting Child SA of an IKE SA, and returns whether the plane took it. `None`
    /// if none waits. A refusal is not reported: the takeover tries again, and does.
    pub(super) fn preinstall_one(&mut self, plane: &dyn StandbyPlane, id: SaId) -> Option<bool> {
        let is_done = self.sas.get_mut(&id)?.advance(|child, settings| {
            let sa = settings.child_sa(child, &self.gate, &self.activity);
            plane.preinstall(sa).is_ok()
        })?;
        self.count += usize::from(is_done);
        Some(is_done)
    }

    pub(super) fn discard(self, plane: &dyn StandbyPlane) {
        self.sas.into_values().for_each(|sa| sa.discard(plane));
    }

    /// Activates the Child SAs that were made from these very records, and discards all others.
    /// Returns the inbound SPIs of the former.
    pub(crate) fn activate(
        mut self,
        service: &GatewayService,
        sas: &[Arc<Record>],
    ) -> HashSet<u32> {
        let Some(plane) = service.plane.standby() else {
            return HashSet::new();
        };
        let mut current = Vec::with_capacity(self.sas.len());
        for record in sas {
            match self.sas.remove(&record.id) {
                Some(sa) if Arc::ptr_eq(&sa.record, record) => current.push(sa),
                Some(outdated) => outdated.discard(plane),
                None => {}
            }
        }
        self.discard(plane);
        let now = service.local.clock.now();
        let all: Vec<_> = service.log.read(|state| {
            let children = current.iter().flat_map(StandbySa::preinstalled);
            let of = |child| activation(state, service.epoch, child, now);
            children.map(|child| (child.spi_in, of(child))).collect()
        });
        let mut activated = HashSet::with_capacity(all.len());
        for (spi_in, activation) in all {
            if plane.activate(spi_in, activation).is_ok() {
                sessions::watch(service, spi_in, None);
                activated.insert(spi_in);
            } else {
                plane.discard(spi_in);
            }
        }
        activated
    }
}
