//! A worker's part in [moves](crate::moves) of SAs between siblings.

use super::{
    Worker,
    commit::WorkerCompletion,
    slot::{QueuedInput, SaSlot},
};
use crate::{events::GatewayEvent, moves};
use evergate_dataplane::{HeldPacket, OuterDatagram};
use evergate_ike::{record::Record, sa::IkeSa};
use evergate_model::{Endpoints, SaId};
use futures::FutureExt;
use std::{collections::HashSet, sync::Arc};
use tokio::sync::oneshot;

impl Worker {
    /// Makes those of these SAs that can move wait for the verdict, and returns their records.
    pub(super) fn release(
        &mut self,
        sas: &[SaId],
        verdict: oneshot::Receiver<bool>,
    ) -> Vec<Arc<Record>> {
        if sas.is_empty() {
            return Vec::new();
        }
        // A replaced IKE SA can still take its Child SAs back, in one change with its replacement.
        let records = self.slots.values().map(|slot| slot.sa.record());
        let replacements: HashSet<SaId> = records.filter_map(Record::replaced_by).collect();
        let sas = sas.iter().filter(|id| !replacements.contains(*id));
        let records: Vec<Arc<Record>> = sas.filter_map(|id| self.movable(*id)).collect();
        let sas: Vec<SaId> = records.iter().map(|record| record.id).collect();
        for &id in &sas {
            if let Some(slot) = self.slots.get_mut(&id) {
                slot.is_released = true;
            }
            self.reschedule(id);
        }
        if !sas.is_empty() {
            let decided = verdict.map(|verdict| WorkerCompletion::Moved {
                sas,
                have_moved: verdict.ok(),
            });
            self.pending.push(decided.boxed());
        }
        records
    }

    /// The replicated record of an SA, if it has all that another gateway needs.
    fn movable(&self, id: SaId) -> Option<Arc<Record>> {
        let sa = &self.slots.get(&id)?.sa;
        if self.waits(id) || self.dirty.contains(&id) || !sa.is_quiet() {
            return None;
        }
        self.service.parts.log.read(|state| {
            let record = state.sa(id)?;
            let is_same = record.revision == sa.record().revision;
            (is_same && state.can_move(record)).then(|| Arc::clone(record))
        })
    }

    /// Forgets released SAs or serves them again. `None` stands for an unknown outcome.
    pub(super) fn move_decided(&mut self, sas: &[SaId], have_moved: Option<bool>) {
        match have_moved {
            Some(true) => self.depart(sas),
            Some(false) if self.service.passive.is_cancelled() => {}
            Some(false) => {
                for &id in sas {
                    if let Some(slot) = self.slots.get_mut(&id) {
                        slot.is_released = false;
                    }
                    self.resume_inputs(id);
                }
            }
            None => self.service.go_passive(&"a move of SAs was interrupted"),
        }
    }

    /// Forgets SAs that have moved, and passes their queued messages on. The new owner learns of
    /// deadlines from the replicated state, and callers that wait for a command get an error.
    fn depart(&mut self, sas: &[SaId]) {
        let mut records = Vec::new();
        let mut messages = Vec::new();
        for &id in sas {
            if let Some(slot) = self.slots.get_mut(&id) {
                records.push(slot.sa.shared_record());
                while let Some(queued) = slot.dequeue() {
                    if let QueuedInput::Datagram { bytes, ends } = queued.input {
                        messages.push(as_received(bytes, ends));
                    }
                }
            }
            self.remove(id);
        }
        self.service.parts.plane.feed(messages);
        self.service.parts.events.send(GatewayEvent::MovedOut {
            gateway: self.service.gateway,
            epoch: self.service.epoch,
            sas: records,
        });
    }

    /// Takes the SAs that have moved to this worker. Their Child SAs are installed.
    pub(super) fn take_arrivals(&mut self) {
        let workers = self.service.workers.count();
        let sas = self.service.arrivals.take(self.index, workers);
        if sas.is_empty() {
            return;
        }
        let now = self.service.parts.local.clock.now();
        for record in &sas {
            // The former owner may itself have been uncertain of the Message IDs.
            let sa = IkeSa::resume(Arc::clone(record), now);
            self.insert(record.id, SaSlot::new(sa));
        }
        self.service.parts.events.send(GatewayEvent::MovedIn {
            gateway: self.service.gateway,
            epoch: self.service.epoch,
            sas,
        });
    }

    /// Takes the last SAs that move to this worker.
    pub(super) fn end_arrivals(&mut self) {
        self.service.arrivals.close();
        self.take_arrivals();
    }

    /// Adopts an SA that has only just moved here: its first input can overtake the adoption.
    pub(super) fn look_for(&mut self, sa: SaId) {
        if !self.slots.contains_key(&sa) {
            moves::adopt(&self.service);
            self.take_arrivals();
        }
    }

    /// Whether an SA has moved to a sibling.
    pub(super) fn has_left(&self, sa: SaId) -> bool {
        let own = self.service.gateway;
        self.service.parts.log.read(|state| {
            let is_sibling = |other| other != own && state.policy().are_siblings(own, other);
            state.last_move(sa).is_some() && state.sa(sa).is_some_and(|r| is_sibling(r.gateway))
        })
    }
}

/// An IKE message as the data plane takes it, to have it dispatched again.
pub(super) fn as_received(bytes: Vec<u8>, ends: Endpoints) -> HeldPacket {
    HeldPacket::Outer(OuterDatagram::ike(ends, bytes))
}
