//! Undoing a rekey of the IKE SA whose result the peer does not have (invariant 10).
//!
//! A rekey that was [refused without a commit](super::postponed) can still be carried out: its own
//! commit succeeds late, or an attacker replays the request to a successor. The peer continues with
//! the old SA, and asks again (RFC 7296 §2.25). The old SA then takes its Child SAs back, in one
//! change of both records.

use super::{IkeEvent, context::EstablishedContext, ike_rekey::REPLACED_TIMEOUT};
use crate::record::{
    AnyPhase, CloseReason, Deadline, Established, OutboundWindow, Record, RequestKind, Role,
};

/// Whether the peer's rekey has created this IKE SA, and the peer has sent nothing on it.
pub(super) fn is_unused(record: &Record) -> bool {
    let outbound = &record.outbound;
    record.role == Role::Responder
        && record.inbound.next == 0
        && (0..outbound.next).all(|id| outbound.get(id).is_some())
        && record
            .phase
            .established()
            .is_some_and(|e| e.replaced_by.or(e.successor).is_none())
}

impl EstablishedContext<'_, '_> {
    /// Takes the place of the [unused](is_unused) IKE SA that has replaced this one.
    pub(super) fn undo_ike_rekey(&mut self, unused: &Record) {
        let Some(theirs) = unused.phase.established() else {
            return;
        };
        let is_deleting = self
            .record
            .outbound
            .tasks()
            .any(|t| *t == RequestKind::DeleteIke);
        if self.record.phase.replaced_by != Some(unused.id) || is_deleting {
            return;
        }
        let own = &self.record.phase;
        let soon = self.env.now + REPLACED_TIMEOUT;
        let deadlines = theirs.deadline.into_iter().chain(own.deadline);
        *self.record.phase = Established {
            suite: own.suite,
            keys: own.keys.clone(),
            sync_request: own.sync_request.clone(),
            sync_answer: own.sync_answer.clone(),
            qcd: own.qcd.clone(),
            deadline: deadlines.min_by_key(|deadline| deadline.at),
            // These keys were due for a rekey.
            rekey_at: theirs.rekey_at.map(|at| at.min(soon)),
            ..theirs.clone()
        };
        self.record.path = unused.path;
        self.record.succeeds.clone_from(&unused.succeeds);
        self.record.redirect = unused.redirect.clone();
        for task in unused.outbound.tasks() {
            self.want_again(task.clone());
        }
        self.discard(unused.clone());
        let why = "the peer does not have the IKE SA from its last rekey";
        self.report(IkeEvent::Postponed { why });
        self.commit();
    }

    /// Lets this SA replace the unused one, as a rekey would, so that the replicated state passes
    /// usage and accounting on. The unused SA then closes without a message.
    fn discard(&mut self, mut unused: Record) {
        unused.revision += 1;
        unused.outbound = OutboundWindow::default();
        unused.succeeds = None;
        unused.redirect.stage = None;
        if let Some(e) = unused.phase.established_mut() {
            (e.children, e.our_vips, e.owed_deletes) = (Vec::new(), Vec::new(), Vec::new());
            e.replaced_by = Some(self.record.id);
            e.deadline = Some(Deadline {
                at: self.env.now,
                reason: CloseReason::Rekeyed,
                is_silent: true,
            });
        }
        self.created.push(unused);
    }
}
