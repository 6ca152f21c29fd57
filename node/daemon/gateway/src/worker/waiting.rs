//! Established IKE SAs that wait for the log: for their own commit or move, or because nothing can
//! be committed at all. Their inputs are queued, but their deadlines are enforced (invariant 11).
//! In the second case, and whenever a request has waited too long, their peers get the responses
//! that keep the SAs alive (invariant 12).

use super::{
    Worker,
    panics::contained_step,
    slot::{QueuedInput, SaSlot, WaitingRequest},
};
use crate::admission::counters::IkeDrop;
use evergate_ike::{
    record::AnyPhase,
    sa::{Input, RecordChange},
};
use evergate_model::{SaId, UnixMillis};

impl Worker {
    /// Whether an SA can take no ordinary step now.
    pub(super) fn waits(&self, id: SaId) -> bool {
        self.slots.get(&id).is_some_and(|slot| {
            let is_established = slot.sa.record().phase.established().is_some();
            slot.committing.is_some() || slot.is_released || (!self.can_commit && is_established)
        })
    }

    /// Notes whether commits are possible, and lets the SAs catch up once they are.
    pub(super) fn set_can_commit(&mut self, can_commit: bool) {
        self.can_commit = can_commit;
        let mut all: Vec<SaId> = self.slots.keys().copied().collect();
        all.sort_unstable();
        for id in all {
            self.stop_overdue(id);
            self.resume_inputs(id);
        }
    }

    /// Remembers a request whose step has made its SA wait, so that its retransmissions are overdue
    /// when the request is. Forgets the request once the SA has caught up.
    pub(super) fn note_request(&mut self, id: SaId, request: Option<WaitingRequest>) {
        let waits = self.waits(id);
        if let Some(slot) = self.slots.get_mut(&id) {
            let last = slot.last_request.take();
            if waits {
                slot.last_request = request.map(Box::new).or(last);
            }
        }
    }

    /// Answers or queues the input of an SA that waits.
    pub(super) fn defer(&mut self, id: SaId, input: QueuedInput) {
        let now = self.service.parts.local.clock.now();
        if !self.answer_without_commit(id, &input, now)
            && let Some(slot) = self.slots.get_mut(&id)
            && !slot.enqueue(input, now)
        {
            self.service.parts.admission.drops.count(IkeDrop::SaBusy);
        }
        self.stop_overdue(id);
        self.reschedule(id);
    }

    /// Handles the timer of an SA that waits.
    pub(super) fn fire_waiting(&mut self, id: SaId) {
        self.stop_overdue(id);
        self.step_without_commit(id, &Input::Timeout, false);
        let now = self.service.parts.local.clock.now();
        while let Some(request) = self.slots.get_mut(&id).and_then(|s| s.next_overdue(now)) {
            self.answer_without_commit(id, &request, now);
        }
        self.reschedule(id);
    }

    /// The next timer of an SA that waits.
    pub(super) fn waiting_timeout(&self, slot: &SaSlot) -> Option<UnixMillis> {
        let keepalive = slot.sa.keepalive_at();
        let ends = slot.child_deadlines().map(|(_, at)| at);
        ends.filter(|at| *at > slot.enforced_until)
            .chain(keepalive.filter(|_| self.may_answer(slot, false)))
            .chain(slot.overdue_at())
            .min()
    }

    fn may_answer(&self, slot: &SaSlot, is_overdue: bool) -> bool {
        (is_overdue || !self.can_commit)
            && slot.sa.record().phase.established().is_some()
            && slot.committing.as_ref().is_none_or(|c| c.before.is_some())
    }

    /// Returns whether the input is a request, and was answered.
    fn answer_without_commit(&mut self, id: SaId, input: &QueuedInput, now: UnixMillis) -> bool {
        let Some(request) = self.slots.get(&id).and_then(|s| s.wait_of(input, now)) else {
            return false;
        };
        let is_overdue = request.overdue_at <= now;
        let is_answered = self.step_without_commit(id, &input.as_input(), is_overdue);
        if is_answered && let Some(slot) = self.slots.get_mut(&id) {
            slot.discard_copies_of(request);
        }
        is_answered
    }

    /// Returns whether the input was handled.
    fn step_without_commit(&mut self, id: SaId, input: &Input<'_>, is_overdue: bool) -> bool {
        let slot = self.slots.get(&id);
        if !slot.is_some_and(|slot| self.may_answer(slot, is_overdue)) {
            return false;
        }
        let step = self.with_env(id, |slot, env| {
            let is_datagram = matches!(input, Input::Datagram { .. });
            contained_step(is_datagram, || {
                slot.sa.step_without_commit(input, is_overdue, env)
            })?
        });
        let Some(step) = step.flatten() else {
            return false;
        };
        if let RecordChange::Lazy(record) = step.change {
            self.adopt_lazily(id, *record);
        }
        self.perform(id, step.effects);
        true
    }
}
