//! Deadlines: the committed times at which SAs end, regardless of peer behaviour (invariant 11).

use super::{ChildRecord, CloseReason, Established};
use evergate_model::UnixMillis;
use serde::{Deserialize, Serialize};
use std::time::Duration;

evergate_catalog::limits! {
    /// Time from our Delete to the last packet of the SA. This limit applies regardless of peer
    /// behaviour, and the Delete is still retransmitted afterwards. If the peer answers, the SA is
    /// removed sooner.
    pub const DELETE_TIMEOUT: Duration = Duration::from_secs(1);

    /// How long a replaced SA is kept if the peer does not acknowledge its Delete. The peer may use
    /// the old SA until the Delete arrives, so this outlasts the retransmissions of the Delete
    /// (invariant 10).
    pub(crate) const REPLACED_LINGER: Duration = Duration::from_secs(180);
}

/// The end of an IKE SA or a Child SA. A later decision can only bring it forward.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deadline {
    /// The time at which the SA's packets stop, on the cluster's clock.
    pub at: UnixMillis,
    /// The reason that is reported.
    pub reason: CloseReason,
    /// Whether no Delete is sent, because the peer no longer has the SA.
    pub is_silent: bool,
}

impl Deadline {
    /// The deadline of an SA whose Delete is due at `delete_at`.
    pub fn after_delete(delete_at: UnixMillis, reason: CloseReason) -> Self {
        Self {
            at: delete_at + DELETE_TIMEOUT,
            reason,
            is_silent: false,
        }
    }

    /// The time at which the Delete is due, if one is sent.
    pub fn delete_at(self) -> Option<UnixMillis> {
        let lead = (UnixMillis(0) + DELETE_TIMEOUT).0;
        (!self.is_silent).then_some(UnixMillis(self.at.0.saturating_sub(lead)))
    }

    /// The earlier of two deadlines; `other` if they are at the same time.
    #[must_use]
    pub fn or_earlier(self, other: Option<Self>) -> Self {
        other.filter(|other| other.at <= self.at).unwrap_or(self)
    }

    /// Whether a Child SA created by a rekey inherits this deadline. A deadline that only limits
    /// the keys is not inherited.
    pub fn is_inherited(self) -> bool {
        !matches!(self.reason, CloseReason::Expired | CloseReason::Rekeyed)
    }
}

fn earlier(one: Option<Deadline>, other: Option<Deadline>) -> Option<Deadline> {
    other.map(|other| other.or_earlier(one)).or(one)
}

impl ChildRecord {
    /// The Child SA's own end: its deadline, or else the end of its lifetime (RFC 7296 §2.8).
    pub fn end(&self) -> Option<Deadline> {
        let expiry = |at| Deadline::after_delete(at, CloseReason::Expired);
        earlier(self.deadline, self.expires_at.map(expiry))
    }
}

impl Established {
    /// The IKE SA's deadline, or the end of the peer's certificates if that comes first.
    pub(crate) fn decided_end(&self) -> Option<Deadline> {
        earlier(
            self.deadline,
            self.basis.as_ref().and_then(|basis| basis.end()),
        )
    }

    /// The end of the IKE SA: the one that is decided, or else the end of its lifetime.
    pub fn end(&self) -> Option<Deadline> {
        let expiry = |at| match self.replaced_by {
            Some(_) => Deadline::after_delete(at + REPLACED_LINGER, CloseReason::Rekeyed),
            None => Deadline::after_delete(at, CloseReason::Expired),
        };
        earlier(self.decided_end(), self.expires_at.map(expiry))
    }

    /// The time at which the packets of one of its Child SAs stop, if there is one.
    pub fn last_packet_of(&self, child: &ChildRecord) -> Option<UnixMillis> {
        earlier(self.end(), child.end()).map(|end| end.at)
    }

    /// The deadlines of the IKE SA and of its Child SAs, in no order.
    pub fn deadlines(&self) -> impl Iterator<Item = UnixMillis> {
        let children = self.children.iter().filter_map(ChildRecord::end);
        self.end().into_iter().chain(children).map(|end| end.at)
    }

    /// Whether the Delete of the IKE SA is due, so that the peer may create nothing more.
    pub fn is_ending(&self, now: UnixMillis) -> bool {
        let due = self.end().and_then(Deadline::delete_at);
        due.is_some_and(|at| at <= now)
    }
}
