//! Counts failures by reason, and logs each cause once, however often a peer tries again.

use super::{connections::ConnectionFailures, logins::LoginOutcomes};
use crate::admission::truncation::{TruncatedText, truncated_detail};
use evergate_catalog::log;
use evergate_ike::{
    policy::Policy,
    record::{Record, Role},
    sa::{Diagnosis, Failure, FailureReason},
};
use evergate_limiter::RateLimit;
use evergate_model::Endpoints;
use evergate_sync::{Mutex, MutexGuard};
use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    net::IpAddr,
    ops::RangeInclusive,
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Time until a cause of failure is logged again. Peers retry every few seconds.
    pub(super) const REPEAT_AFTER: Duration = Duration::from_secs(300);

    /// Causes of failure that are remembered. This is more than unauthenticated peers can get
    /// logged within the repeat interval; further causes are logged every time.
    const MAX_CAUSES: usize = 4096;

    /// Causes of failure that are remembered for one address. One peer must not fill the table;
    /// further causes are logged every time.
    const MAX_CAUSES_PER_ADDRESS: usize = 32;

    /// Refused IKE_SA_INIT requests diagnosed per second. Further ones are only counted: they come
    /// from any address at any rate, and one thread answers them all.
    const MAX_DIAGNOSED_INITS: u32 = 100;
}

/// Minimum interval between searches of a full table for old causes.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// A peer's address, and a digest of the failure.
type Cause = (IpAddr, u64);

/// The last log line about a cause.
#[derive(Debug)]
struct Logged {
    at: Instant,
    /// Occurrences since that line.
    repeats: u64,
}

/// The counts that a log line reports: earlier occurrences of its cause that were not logged, and
/// lines suppressed by the rate limit.
#[derive(Debug, PartialEq, Eq)]
struct Omitted {
    repeats: Option<u64>,
    suppressed: Option<u64>,
}

/// The failures of this process.
#[derive(Debug)]
pub struct FailureLog {
    counts: [AtomicU64; FailureReason::ALL.len()],
    causes: Mutex<Causes>,
    diagnosed_inits: RateLimit,
    /// The latest failure of each connection.
    pub connections: ConnectionFailures,
    /// The connections at which logins keep failing.
    pub logins: LoginOutcomes,
}

impl Default for FailureLog {
    fn default() -> Self {
        Self {
            counts: Default::default(),
            causes: Mutex::default(),
            diagnosed_inits: RateLimit::per_second(MAX_DIAGNOSED_INITS),
            connections: ConnectionFailures::default(),
            logins: LoginOutcomes::default(),
        }
    }
}

/// The causes that were logged lately.
#[derive(Debug, Default)]
struct Causes {
    logged: BTreeMap<Cause, Logged>,
    swept: Option<Instant>,
}

impl Logged {
    fn is_recent(&self, now: Instant) -> bool {
        now.duration_since(self.at) < REPEAT_AFTER
    }
}

impl Causes {
    /// Remembers a cause that is logged now, if there is room.
    fn remember(&mut self, cause: Cause, now: Instant) {
        let old = self
            .logged
            .extract_if(of_peer(cause.0), |_, logged| !logged.is_recent(now));
        old.for_each(drop);
        let may_sweep = self
            .swept
            .is_none_or(|at| now.duration_since(at) >= SWEEP_INTERVAL);
        if self.logged.len() >= MAX_CAUSES && may_sweep {
            self.logged.retain(|_, logged| logged.is_recent(now));
            self.swept = Some(now);
        }
        let own = self.logged.range(of_peer(cause.0)).count();
        if self.logged.len() < MAX_CAUSES && own < MAX_CAUSES_PER_ADDRESS {
            self.logged.insert(
                cause,
                Logged {
                    at: now,
                    repeats: 0,
                },
            );
        }
    }
}

/// All causes of an address.
fn of_peer(peer: IpAddr) -> RangeInclusive<Cause> {
    (peer, 0)..=(peer, u64::MAX)
}

/// The cause of a failure. `who` tells apart the peers that share an address.
fn cause_of(peer: IpAddr, who: impl Hash, failure: &Failure, diagnosis: &Diagnosis) -> Cause {
    let mut digest = DefaultHasher::new();
    (who, TruncatedText(failure).to_string(), diagnosis).hash(&mut digest);
    (peer, digest.finish())
}

impl FailureLog {
    /// The number of failures of each reason, logged or not.
    pub fn counts(&self) -> impl Iterator<Item = (FailureReason, u64)> {
        let counts = self.counts.iter().map(|n| n.load(Ordering::Relaxed));
        FailureReason::ALL.iter().copied().zip(counts)
    }

    /// Reports the refusal of an IKE_SA_INIT request. Returns the connection that the request was
    /// for, if the addresses name one and the refusal is logged.
    pub(super) fn init_refused<'p>(
        &self,
        failure: &Failure,
        policy: &'p Policy,
        ends: Endpoints,
        limit: &RateLimit,
    ) -> Option<&'p str> {
        self.count(failure);
        self.diagnosed_inits.pass(Instant::now())?;
        let diagnosis = failure.diagnose(policy, ends, None);
        let Endpoints { local, remote, .. } = ends;
        // At this stage, only the addresses identify the connection.
        let mut candidates = policy.distinct_candidates(local, remote);
        let meant = candidates.find(|c| !c.remote_addrs.is_empty());
        if let Some(meant) = meant {
            let connections = &self.connections;
            connections.failed(&meant.name, Role::Responder, remote, failure, &diagnosis);
        }
        let cause = cause_of(remote.ip(), (), failure, &diagnosis);
        let omitted = self.admit(cause, Some(limit), Instant::now())?;
        log!(
            InitRefused,
            %local,
            peer = %remote,
            reason = failure.reason().label(),
            refused_by = failure.refused_by(),
            theirs = diagnosis.theirs.map(truncated_detail),
            ours = diagnosis.ours.map(truncated_detail),
            differs = diagnosis.differs,
            advice = diagnosis.advice,
            repeats = omitted.repeats,
            suppressed = omitted.suppressed,
            "refused a new IKE SA: {}",
            TruncatedText(failure)
        );
        meant.map(|connection| connection.name.as_str())
    }

    /// Reports a failure of an IKE SA. `limit` applies to peers that have not authenticated.
    pub(crate) fn failed(
        &self,
        failure: &Failure,
        policy: &Policy,
        record: &Record,
        limit: Option<&RateLimit>,
    ) {
        if failure.is_rekey_collision() {
            return log!(RekeyCollided, sa = %record.id, connection = record.connection, "{failure}");
        }
        self.count(failure);
        let diagnosis = failure.diagnose(policy, record.path.ends(), Some(record));
        let peer = record.path.remote;
        let connections = &self.connections;
        connections.failed(&record.connection, record.role, peer, failure, &diagnosis);
        self.logins.failed(record, failure, || {
            let advice = diagnosis.advice.map(|advice| format!("; advice: {advice}"));
            let what = TruncatedText(failure);
            format!("at {}, {what}{}", peer.ip(), advice.unwrap_or_default())
        });
        // A closed record has no identities, so an authenticated initiator is then identified by
        // its SA.
        let identities = record.identities();
        let is_nameless = identities.is_none() && limit.is_none() && record.role == Role::Responder;
        let who = (
            &record.connection,
            identities,
            is_nameless.then_some(record.id),
        );
        let cause = cause_of(peer.ip(), who, failure, &diagnosis);
        let Some(omitted) = self.admit(cause, limit, Instant::now()) else {
            return;
        };
        let message = match limit {
            Some(_) => TruncatedText(failure).to_string(),
            None => failure.to_string(),
        };
        log!(
            NegotiationFailed,
            sa = %record.id,
            connection = record.connection,
            %peer,
            reason = failure.reason().label(),
            refused_by = failure.refused_by(),
            theirs = diagnosis.theirs.map(truncated_detail),
            ours = diagnosis.ours.map(truncated_detail),
            differs = diagnosis.differs,
            advice = diagnosis.advice,
            repeats = omitted.repeats,
            suppressed = omitted.suppressed,
            "{message}"
        );
    }

    /// Forgets the causes of a peer that has succeeded, so that its next failure is logged.
    pub(crate) fn succeeded(&self, peer: IpAddr) {
        let mut causes = self.causes();
        let own = causes.logged.extract_if(of_peer(peer), |_, _| true);
        own.for_each(drop);
    }

    fn count(&self, failure: &Failure) {
        self.counts[failure.reason() as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Decides whether a cause is logged now. A cause that the rate limit suppresses is not
    /// remembered, so the peer's next attempt can be logged.
    fn admit(&self, cause: Cause, limit: Option<&RateLimit>, now: Instant) -> Option<Omitted> {
        let mut causes = self.causes();
        if let Some(logged) = causes.logged.get_mut(&cause).filter(|l| l.is_recent(now)) {
            logged.repeats += 1;
            return None;
        }
        let suppressed = match limit {
            Some(limit) => Some(limit.pass(now)?),
            None => None,
        };
        let repeats = causes.logged.remove(&cause).map(|logged| logged.repeats);
        causes.remember(cause, now);
        Some(Omitted {
            repeats,
            suppressed,
        })
    }

    fn causes(&self) -> MutexGuard<'_, Causes> {
        self.causes.lock()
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
        let log = FailureLog::default();
        let now = Instant::now();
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
        let log = FailureLog::default();
        let limit = RateLimit::per_second(1);
        let now = Instant::now();
        assert!(log.admit((peer(1), 1), Some(&limit), now).is_some());
        assert!(log.admit((peer(2), 1), Some(&limit), now).is_none());
        let next = log.admit((peer(2), 1), Some(&limit), now + Duration::from_secs(2));
        assert_eq!(next.unwrap().suppressed, Some(1));
    }

    #[test]
    fn causes_are_bounded() {
        let log = FailureLog::default();
        let now = Instant::now();
        for digest in 0..100 {
            assert!(log.admit((peer(1), digest), None, now).is_some());
        }
        assert_eq!(log.causes().logged.len(), MAX_CAUSES_PER_ADDRESS);
        for n in 0..MAX_CAUSES as u128 {
            let address = IpAddr::from(n.to_be_bytes());
            assert!(log.admit((address, 0), None, now).is_some());
        }
        assert_eq!(log.causes().logged.len(), MAX_CAUSES);
        log.admit((peer(2), 0), None, now + REPEAT_AFTER);
        assert_eq!(log.causes().logged.len(), 1);
    }
}
