//! Counts failures by reason, and logs each cause once, however often a peer tries again.

use crate::rate::{PerSecondLimit, TruncatedText, truncated_detail};
use evergate_ike::{
    policy::Connection,
    record::Record,
    sa::{Diagnosis, Failure, FailureReason},
};
use evergate_model::Endpoints;
use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    net::IpAddr,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tracing::warn;

/// Time after which a cause that persists is logged again.
const REPEAT_AFTER: Duration = Duration::from_secs(300);

/// Maximum number of causes remembered. Further ones are logged every time.
const MAX_CAUSES: usize = 4096;

/// A peer's address, and a digest of what is wrong with it.
type Cause = (IpAddr, u64);

/// The last line about a cause.
#[derive(Debug)]
struct Logged {
    at: Instant,
    /// Occurrences since then.
    repeats: u64,
}

/// The counts of a line: earlier occurrences of its cause, and lines lost to the rate limit, that
/// were not logged.
#[derive(Debug, PartialEq, Eq)]
struct Omitted {
    repeats: Option<u64>,
    suppressed: Option<u64>,
}

/// The failures of this process.
#[derive(Debug, Default)]
pub struct FailureLog {
    counts: [AtomicU64; FailureReason::ALL.len()],
    causes: Mutex<BTreeMap<Cause, Logged>>,
}

impl FailureLog {
    /// The number of failures of each reason, logged or not.
    pub fn counts(&self) -> impl Iterator<Item = (FailureReason, u64)> {
        let counts = self.counts.iter().map(|n| n.load(Ordering::Relaxed));
        FailureReason::ALL.iter().copied().zip(counts)
    }

    /// Reports the refusal of an IKE_SA_INIT request.
    pub(crate) fn init_refused(&self, failure: &Failure, ends: Endpoints, limit: &PerSecondLimit) {
        let diagnosis = failure.diagnose(None);
        let Endpoints { local, remote, .. } = ends;
        let cause = self.count(failure, (remote.ip(), ""), &diagnosis);
        let Some(omitted) = self.admit(cause, Some(limit), Instant::now()) else {
            return;
        };
        warn!(
            event = "init-refused",
            %local,
            peer = %remote,
            reason = failure.reason().label(),
            refused_by = failure.refused_by(),
            theirs = diagnosis.theirs.map(truncated_detail),
            ours = diagnosis.ours.map(truncated_detail),
            advice = diagnosis.advice,
            repeats = omitted.repeats,
            suppressed = omitted.suppressed,
            "refused a new IKE SA: {}",
            TruncatedText(failure)
        );
    }

    /// Reports a failure of an IKE SA. `limit` applies to peers that have not authenticated.
    pub(crate) fn failed(
        &self,
        failure: &Failure,
        (record, connection): (&Record, Option<&Connection>),
        limit: Option<&PerSecondLimit>,
    ) {
        let diagnosis = failure.diagnose(connection.map(|c| (record, c)));
        let peer = record.path.remote;
        let cause = self.count(failure, (peer.ip(), &record.connection), &diagnosis);
        let Some(omitted) = self.admit(cause, limit, Instant::now()) else {
            return;
        };
        let message = match limit {
            Some(_) => TruncatedText(failure).to_string(),
            None => failure.to_string(),
        };
        warn!(
            event = "failed",
            sa = %record.id,
            connection = record.connection,
            %peer,
            reason = failure.reason().label(),
            refused_by = failure.refused_by(),
            theirs = diagnosis.theirs.map(truncated_detail),
            ours = diagnosis.ours.map(truncated_detail),
            advice = diagnosis.advice,
            repeats = omitted.repeats,
            suppressed = omitted.suppressed,
            "{message}"
        );
    }

    /// Forgets the causes of a peer that has succeeded, so that its next failure is logged.
    pub(crate) fn succeeded(&self, peer: IpAddr) {
        let mut causes = self.causes();
        let own = causes.extract_if((peer, 0)..=(peer, u64::MAX), |_, _| true);
        own.for_each(drop);
    }

    /// Counts a failure and returns its cause.
    fn count(
        &self,
        failure: &Failure,
        (peer, connection): (IpAddr, &str),
        diagnosis: &Diagnosis,
    ) -> Cause {
        self.counts[failure.reason() as usize].fetch_add(1, Ordering::Relaxed);
        let mut digest = DefaultHasher::new();
        (connection, TruncatedText(failure).to_string(), diagnosis).hash(&mut digest);
        (peer, digest.finish())
    }

    /// Decides whether a cause is logged now. One that the limit holds back is not remembered, so
    /// the peer's next try can be logged.
    fn admit(&self, cause: Cause, limit: Option<&PerSecondLimit>, now: Instant) -> Option<Omitted> {
        let is_recent = |logged: &Logged| now.duration_since(logged.at) < REPEAT_AFTER;
        let mut causes = self.causes();
        if let Some(logged) = causes.get_mut(&cause).filter(|logged| is_recent(logged)) {
            logged.repeats += 1;
            return None;
        }
        let suppressed = match limit {
            Some(limit) => Some(limit.pass(now)?),
            None => None,
        };
        let repeats = causes.remove(&cause).map(|logged| logged.repeats);
        if causes.len() >= MAX_CAUSES {
            causes.retain(|_, logged| is_recent(logged));
        }
        if causes.len() < MAX_CAUSES {
            causes.insert(
                cause,
                Logged {
                    at: now,
                    repeats: 0,
                },
            );
        }
        Some(Omitted {
            repeats,
            suppressed,
        })
    }

    fn causes(&self) -> MutexGuard<'_, BTreeMap<Cause, Logged>> {
        self.causes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(n: u8) -> IpAddr {
        [192, 0, 2, n].into()
    }

    #[test]
    fn a_cause_is_logged_once_and_later_with_the_number_of_its_repetitions() {
        let (log, now) = (FailureLog::default(), Instant::now());
        let repeats = |cause, at| log.admit(cause, None, at).map(|omitted| omitted.repeats);
        assert_eq!(repeats((peer(1), 7), now), Some(None));
        assert_eq!(repeats((peer(1), 7), now), None);
        assert_eq!(repeats((peer(1), 7), now), None);
        assert_eq!(repeats((peer(1), 8), now), Some(None), "another cause");
        assert_eq!(repeats((peer(2), 7), now), Some(None), "another peer");
        assert_eq!(repeats((peer(1), 7), now + REPEAT_AFTER), Some(Some(2)));
        log.succeeded(peer(1));
        assert_eq!(repeats((peer(1), 8), now), Some(None), "after a success");
        assert_eq!(repeats((peer(2), 7), now), None);
    }

    #[test]
    fn a_cause_that_the_limit_held_back_is_logged_at_the_next_try() {
        let (log, limit) = (FailureLog::default(), PerSecondLimit::new(1));
        let now = Instant::now();
        assert!(log.admit((peer(1), 1), Some(&limit), now).is_some());
        assert!(log.admit((peer(2), 1), Some(&limit), now).is_none());
        let next = log.admit((peer(2), 1), Some(&limit), now + Duration::from_secs(2));
        assert_eq!(next.unwrap().suppressed, Some(1));
    }

    #[test]
    fn causes_are_bounded() {
        let (log, now) = (FailureLog::default(), Instant::now());
        for digest in 0..MAX_CAUSES as u64 + 10 {
            assert!(log.admit((peer(1), digest), None, now).is_some());
        }
        assert_eq!(log.causes().len(), MAX_CAUSES);
        log.admit((peer(2), 0), None, now + REPEAT_AFTER);
        assert_eq!(log.causes().len(), 1);
    }
}
