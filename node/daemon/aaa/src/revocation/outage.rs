//! The time for which a server of CRLs or OCSP gives nothing current.

use super::{BACK_OFF, REFRESH};
use evergate_model::UnixMillis;
use std::time::Duration;

evergate_catalog::limits! {
    /// Shortest delay before a failed server of CRLs or OCSP is tried again. The delay grows with
    /// the outage, so that each retransmission of a waiting peer gets a new attempt.
    const FIRST_BACK_OFF: Duration = Duration::from_secs(2);
}

/// A series of failures of one server.
pub(super) struct Outage {
    /// The cause of the last one.
    pub(super) why: String,
    since: UnixMillis,
    /// The last time at which a check or an SA has needed the server.
    pub(super) needed_at: UnixMillis,
}

impl Outage {
    /// The outage after a further failure.
    pub(super) fn after(earlier: Option<Self>, why: String, now: UnixMillis) -> Self {
        let (since, needed_at) = earlier.map_or((now, now), |it| (it.since, it.needed_at));
        Self {
            why,
            since,
            needed_at,
        }
    }

    /// The delay before the next attempt, after a failure at `now`.
    pub(super) fn back_off(&self, now: UnixMillis) -> Duration {
        now.since(self.since).clamp(FIRST_BACK_OFF, BACK_OFF)
    }

    /// Whether the server was needed lately. Otherwise its CA may be gone.
    pub(super) fn matters(&self, now: UnixMillis) -> bool {
        now <= self.needed_at + REFRESH
    }
}
