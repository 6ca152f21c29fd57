//! IKE SAs that are left without a Child SA. Such an SA answers liveness checks, so its peer would
//! never set the tunnel up again. RFC 7296 §1.2 lets the peer ask for another Child SA in it, and
//! therefore it gets some time before it is deleted.

use super::context::EstablishedContext;
use crate::record::{CloseReason, Deadline, Established, RequestKind};
use evergate_model::UnixMillis;
use std::time::Duration;

/// The time in which an IKE SA must get a Child SA after its only one was refused or withdrawn.
const TIME_FOR_CHILD: Duration = Duration::from_secs(10);

/// The time at which an IKE SA is deleted for lack of a Child SA, unless a Child SA is being
/// created.
pub(super) fn deletion_time<'a>(
    e: &Established,
    mut pending: impl Iterator<Item = &'a RequestKind>,
) -> Option<UnixMillis> {
    let is_settled = e.deadline.is_none() && e.replaced_by.is_none() && e.successor.is_none();
    e.child_due
        .filter(|_| is_settled && !pending.any(RequestKind::makes_child))
}

impl EstablishedContext<'_, '_> {
    /// Starts the timer for getting a Child SA, if the IKE SA has none. Further refusals do not
    /// extend the timer.
    pub(super) fn expect_child(&mut self) {
        let e = &mut self.record.phase;
        if e.children.is_empty() && e.child_due.is_none() {
            e.child_due = Some(self.env.now + TIME_FOR_CHILD);
            self.commit();
        }
    }

    /// Deletes the IKE SA if that timer has expired.
    pub(super) fn end_if_childless(&mut self) {
        let now = self.env.now;
        let due = deletion_time(&self.record.phase, self.record.outbound.tasks());
        if !self.is_closed() && due.is_some_and(|at| at <= now) {
            self.end_ike(Deadline::after_delete(now, CloseReason::Childless));
        }
    }
}
