//! The end of SAs at their [deadlines](Deadline) (invariant 11; RFC 7296 §1.4.1, §2.8).
//!
//! Every decision to end an SA becomes a deadline in its record, which rekeys pass on and a
//! successor finds. The agenda sends the Delete when it can. The deadline is enforced before any
//! input is processed, so no message and no pending request delays it. A Delete that is unanswered
//! then, or unsent, is still delivered: by the IKE SA for a Child SA, and by the tombstone for an
//! IKE SA.

use super::{
    Effect, Failure, IkeEvent, SaCommand,
    child::MAX_CHILDREN,
    context::{EstablishedContext, StepContext},
    per_cpu,
    runtime::RetransmitState,
};
use crate::{
    certificate::CertificateError,
    record::{
        ChildRecord, CloseReason, Deadline, PendingRequest, REPLACED_LINGER, RequestKind,
        RequestScope,
    },
    wire::{Delete, ExchangeType, Payload},
};
use evergate_model::UnixMillis;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Grace period for an IKE SA whose peer appears to be reauthenticating; long enough to set up all
/// Child SAs of the new one.
const DISPLACED_GRACE: Duration = Duration::from_secs(10);

evergate_catalog::limits! {
    /// How long a deleted Child SA still receives. This covers packets in flight; no later decision
    /// shortens it, so it is below the two seconds in which a withdrawal takes effect.
    const INBOUND_GRACE: Duration = Duration::from_millis(1500);
}

/// The way to close an IKE SA that a new authentication has replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Displaced {
    /// Close silently: the peer has reported that it no longer has this SA.
    Forgotten,
    /// Send a Delete immediately.
    DeleteNow,
    /// Send a Delete after a delay: the peer appears to be reauthenticating from the same address,
    /// and will delete this SA itself after switching.
    DeleteLater,
    /// Send a Delete immediately: the user has too many devices.
    Evicted,
}

impl Displaced {
    /// The deadline of an SA that is displaced `now`.
    pub fn deadline(self, now: UnixMillis) -> Deadline {
        let reason = CloseReason::Displaced;
        match self {
            Self::Forgotten => Deadline {
                at: now,
                reason,
                is_silent: true,
            },
            Self::DeleteNow => Deadline::after_delete(now, reason),
            Self::Evicted => Deadline::after_delete(now, CloseReason::Evicted),
            Self::DeleteLater => Deadline::after_delete(now + DISPLACED_GRACE, reason),
        }
    }
}

/// The time for which a Child SA that is removed `now` still accepts inbound packets, if its
/// traffic must stop at `last_packet`.
pub(super) fn inbound_grace(last_packet: Option<UnixMillis>, now: UnixMillis) -> Duration {
    last_packet.map_or(INBOUND_GRACE, |at| at.since(now).min(INBOUND_GRACE))
}

impl EstablishedContext<'_, '_> {
    /// Gives the IKE SA a deadline, unless it has an earlier one.
    pub(super) fn end_ike(&mut self, deadline: Deadline) {
        let e = &mut self.record.phase;
        if e.deadline == Some(deadline.or_earlier(e.deadline)) {
            return;
        }
        e.deadline = Some(deadline);
        // An IKE SA that we set up ourselves must outlive the displacement of the one it replaces.
        let is_displaced = deadline.reason == CloseReason::Displaced;
        for sa in [e.replaced_by, e.successor.filter(|_| !is_displaced)] {
            let command = SaCommand::End(deadline);
            self.effects
                .extend(sa.map(|sa| Effect::SendCommand { sa, command }));
        }
        if is_displaced {
            self.report(IkeEvent::Displaced);
        }
        self.end_resumption();
        self.commit();
        self.enforce_deadlines();
    }

    /// Gives a Child SA a deadline, together with its per-CPU SAs and, if the deadline is
    /// inherited, their replacements.
    pub(super) fn end_child(&mut self, spi_in: u32, deadline: Deadline) {
        let named = per_cpu::with_dependants(&self.record.phase, spi_in);
        let is_heir = |c: &ChildRecord| c.replaces.is_some_and(|old| named.contains(&old));
        let mut is_changed = false;
        for child in &mut self.record.phase.children {
            if named.contains(&child.spi_in) || (deadline.is_inherited() && is_heir(child)) {
                let earlier = Some(deadline.or_earlier(child.deadline));
                is_changed |= std::mem::replace(&mut child.deadline, earlier) != earlier;
            }
        }
        if is_changed {
            self.commit();
            self.enforce_deadlines();
        }
    }

    /// The deadline of a Child SA that replaces this one.
    pub(super) fn inherited_deadline(&self, replaces: Option<u32>) -> Option<Deadline> {
        let mut children = self.record.phase.children.iter();
        let old = children.find(|c| Some(c.spi_in) == replaces)?;
        old.deadline.filter(|deadline| deadline.is_inherited())
    }

    /// The deadline of an SA that another has just replaced.
    pub(super) fn lingering(&self, reason: CloseReason) -> Deadline {
        Deadline::after_delete(self.env.now + REPLACED_LINGER, reason)
    }

    /// Applies a `reauth_time` that was configured after the SA had got its lifetime. The peer has
    /// at least `over_time` from now.
    pub(super) fn limit_authentication(&mut self) {
        let connection = self.env.policy.connection(&self.record.connection);
        let Some(c) = connection.filter(|c| !c.reauth_time.is_zero()) else {
            return;
        };
        let e = &mut self.record.phase;
        let limit = (e.authenticated + c.reauth_time).max(self.env.now) + c.over_time;
        if !e.initiated && e.expires_at.is_none_or(|at| at > limit) {
            e.expires_at = Some(limit);
            self.commit();
        }
    }

    /// Ends the SAs that have reached their deadline.
    pub(super) fn enforce_deadlines(&mut self) {
        let now = self.env.now;
        let is_over = |end: &Deadline| end.at <= now;
        if self.is_closed() {
            return;
        }
        self.notice_expiry();
        if let Some(end) = self.record.phase.end().filter(is_over) {
            return self.close_at(end);
        }
        let children = self.record.phase.children.iter();
        let overdue: Vec<u32> = children
            .filter(|c| c.end().as_ref().is_some_and(is_over))
            .map(|c| c.spi_in)
            .collect();
        for spi_in in overdue {
            self.child_deleted(spi_in);
            let owed = &mut self.record.phase.owed_deletes;
            if owed.len() < MAX_CHILDREN {
                owed.push(spi_in);
            }
            self.commit();
        }
    }

    /// Reports that the peer's certificates have expired, and makes that the deadline. An IKE SA
    /// that is to replace this one has certificates of its own, and does not inherit it.
    fn notice_expiry(&mut self) {
        let e = &mut self.record.phase;
        let end = e.decided_end();
        let is_due = end.and_then(Deadline::delete_at) <= Some(self.env.now);
        if end == e.deadline || !is_due {
            return;
        }
        e.deadline = end;
        if e.replaced_by.is_none() {
            let id = e.remote_id.clone();
            let error = Box::new(CertificateError::Expired);
            self.fail(Failure::Certificate {
                id,
                error,
                presented: None,
            });
        }
        self.end_resumption();
        self.commit();
    }

    /// Closes the IKE SA at its deadline, and leaves its Delete to the tombstone.
    fn close_at(&mut self, end: Deadline) {
        let reason = self.delete_reason();
        let farewell = (!end.is_silent).then(|| self.farewell());
        let repeats = std::mem::take(&mut self.runtime.requests.retransmits);
        self.close(reason);
        self.record.outbound.pending = farewell.unwrap_or_default();
        let oldest = self.record.outbound.pending.first();
        self.send_farewell(oldest.and_then(|p| repeats.get(&p.id).copied()));
    }

    /// The requests that the peer must answer to learn of the end: the requests in flight, which
    /// occupy the window (RFC 7296 §2.3), and then the Delete. Their responses no longer create any
    /// SA.
    fn farewell(&mut self) -> Vec<PendingRequest> {
        // A predecessor may have used the next Message ID for an empty request.
        if self.runtime.message_ids.uncertain && self.record.outbound.admits(&RequestScope::Empty) {
            self.check_liveness();
        }
        let outbound = &self.record.outbound;
        let id = outbound.next;
        let task = RequestKind::DeleteIke;
        let delete = [Payload::Delete(Delete::Ike)];
        if !outbound.tasks().any(|pending| *pending == task)
            && let Some(datagrams) = self.seal(ExchangeType::INFORMATIONAL, false, id, &delete)
        {
            self.record.outbound.push(PendingRequest {
                id,
                datagrams,
                task,
                deleted: Vec::new(),
            });
        }
        let mut requests = std::mem::take(&mut self.record.outbound.pending);
        for request in &mut requests {
            request.task = RequestKind::DeleteIke;
        }
        requests
    }
}

impl<P> StepContext<'_, '_, P> {
    /// Schedules the oldest request of a tombstone: as before, or else at once.
    fn send_farewell(&mut self, before: Option<RetransmitState>) {
        let at = self.env.now;
        if let Some(oldest) = self.record.outbound.pending.first() {
            let repeat = before.unwrap_or(RetransmitState { sent: 0, at });
            self.runtime.requests.retransmits.insert(oldest.id, repeat);
        }
    }
}

impl StepContext<'_, '_> {
    /// Advances to a tombstone's next request after a response.
    pub(super) fn farewell_answered(&mut self, id: u32) {
        self.complete(id);
        self.commit();
        self.send_farewell(None);
    }

    /// Retransmits a tombstone's oldest request, until the schedule is over.
    pub(super) fn retransmit_farewell(&mut self) {
        for (id, repeat) in self.due_retransmits() {
            self.runtime.requests.retransmits.remove(&id);
            let oldest = self.record.outbound.pending.first().filter(|p| p.id == id);
            let sent = repeat.sent + 1;
            let times = self.env.policy.retransmit;
            if let Some((request, wait)) = oldest.cloned().zip(times.wait(sent)) {
                let at = self.env.now + wait;
                let next = RetransmitState { sent, at };
                self.runtime.requests.retransmits.insert(id, next);
                self.send(&request.datagrams);
            }
        }
    }
}
