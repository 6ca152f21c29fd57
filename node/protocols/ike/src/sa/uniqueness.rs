//! Conflicts between two IKE SAs of a peer: over the single SA allowed by
//! [`Unique::Keep`](crate::policy::Unique), or over a virtual address.
//!
//! The existing SA is kept only if its peer passes a liveness check. Meanwhile the new request goes
//! unanswered: a rejected peer may give up permanently, as strongSwan does, while an unanswered one
//! retransmits. A peer that crashed and returns from another address is thus admitted as soon as
//! the old SA proves dead.

use super::{
    Displaced, Effect, Failure, SaCommand,
    context::{EstablishedContext, Refused, StepContext},
};
use crate::{
    record::{Deadline, Phase},
    wire::{ExchangeType, NotifyType},
};
use evergate_model::{SaId, UnixMillis};
use std::time::Duration;

evergate_catalog::limits! {
    /// Liveness timeout for an existing IKE SA while its peer authenticates on a new one. This
    /// allows three checks; some waiting initiators (Android) give up after 15 s, and retransmit
    /// for the last time after half that.
    const LIVENESS_TIMEOUT: Duration = Duration::from_secs(7);
}

/// The time in which a peer must answer to keep a virtual address that its user waits for.
pub const PROOF_OF_LIFE: Duration = Duration::from_secs(2);

/// The polling interval of a liveness check that has no request in flight.
const UNTIL_ASKED: Duration = Duration::from_millis(30);

/// The number of transmissions within either timeout.
const TRANSMISSIONS: u32 = 4;

/// A liveness check that decides whether a new IKE SA replaces this one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Contest {
    /// The new IKE SA, if it is to be rejected when this one is alive.
    by: Option<SaId>,
    /// Start of the check. Any later message from the peer proves liveness.
    since: UnixMillis,
    /// The time within which the peer must answer.
    limit: Duration,
    /// The number of transmissions so far.
    sent: u32,
    /// The time of the next transmission, or of the end.
    pub(super) next_at: UnixMillis,
}

impl StepContext<'_, '_> {
    // ---- the new IKE SA ----

    /// Defers an authenticated request and starts a liveness check on the peer's existing IKE SA.
    pub(super) fn not_unique(&mut self, kept: SaId) {
        if matches!(self.record.phase, Phase::HalfOpen(_)) {
            self.keep_waiting();
            let command = SaCommand::CheckUniqueness(self.record.id);
            self.effects.push(Effect::SendCommand { sa: kept, command });
        }
    }

    /// Rejects this SA because the existing one is alive, or another one has used its ticket.
    pub(super) fn reject_duplicate(&mut self, why: Failure) {
        if matches!(self.record.phase, Phase::HalfOpen(_)) {
            // The record predates the request, which may have arrived on other addresses.
            self.arrived = self.runtime.setup.answering.take().map(|ends| *ends);
            let refused = Refused::new(NotifyType::AUTHENTICATION_FAILED, why);
            self.refuse(ExchangeType::IKE_AUTH, self.record.inbound.next, refused);
        }
    }
}

impl EstablishedContext<'_, '_> {
    // ---- the existing IKE SA ----

    /// Starts the liveness check, unless one is under way.
    pub(super) fn start_contest(&mut self, by: Option<SaId>) {
        let now = self.env.now;
        if let Some(contest) = &mut self.runtime.retirement.contest {
            contest.by = by.or(contest.by);
            return;
        }
        self.runtime.heard = self.runtime.heard.min(UnixMillis(now.0.saturating_sub(1)));
        self.runtime.probe_due = true;
        self.runtime.retirement.contest = Some(Contest {
            by,
            since: now,
            limit: by.map_or(PROOF_OF_LIFE, |_| LIVENESS_TIMEOUT),
            sent: 0,
            next_at: now,
        });
    }

    /// Asks the peer again, or acts on the outcome of the check. Pending requests are retransmitted
    /// out of turn, since their next timeout may be far off.
    pub(super) fn continue_contest(&mut self) {
        let contest = self.runtime.retirement.contest.take();
        let Some(mut contest) = contest.filter(|_| !self.is_closed()) else {
            return;
        };
        if self.runtime.heard >= contest.since {
            let command = SaCommand::NotUnique;
            let reject = contest.by.map(|sa| Effect::SendCommand { sa, command });
            return self.effects.extend(reject);
        }
        // A rekeyed SA sends no liveness checks: its successor answers for the peer.
        if let Some(successor) = self.record.phase.replaced_by {
            let command = contest
                .by
                .map_or(SaCommand::ProveAlive, SaCommand::CheckUniqueness);
            return self.forward_command(successor, command);
        }
        if contest.next_at <= self.env.now {
            if contest.sent == TRANSMISSIONS {
                // A device that is only asleep learns from the Delete that the SA has ended.
                return self.end_ike(Deadline {
                    is_silent: contest.by.is_some(),
                    ..Displaced::Forgotten.deadline(self.env.now)
                });
            }
            // Time in which nothing could be sent, as while a commit is late, does not count.
            let is_asked = !self.record.outbound.pending.is_empty();
            contest.sent += u32::from(is_asked);
            contest.next_at = self.env.now
                + if is_asked {
                    contest.limit / TRANSMISSIONS
                } else {
                    UNTIL_ASKED
                };
            for request in self.record.outbound.pending.clone() {
                self.send(&request.datagrams);
            }
        }
        self.runtime.retirement.contest = Some(contest);
    }
}
