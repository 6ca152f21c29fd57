//! Remembers why each connection last failed, so that operators can query the reason and the log
//! need not report every retry.

use super::failures::REPEAT_AFTER;
use crate::admission::truncation::{TruncatedText, truncated_detail};
use evergate_ike::{
    record::Role,
    sa::{Diagnosis, Failure, FailureReason},
    wire::NotifyType,
};
use evergate_sync::Mutex;
use std::{collections::BTreeMap, fmt::Display, net::SocketAddr, time::Instant};

evergate_catalog::limits! {
    /// Connections whose last failure a member remembers. Only configured connections are recorded,
    /// but the configuration changes over time. For further connections no reason is shown, and
    /// every retry is logged.
    const MAX_CONNECTIONS: usize = 16_384;
}

/// A connection's last failure.
#[derive(Clone, Debug)]
pub struct LastFailure {
    /// The time of the failure.
    pub at: Instant,
    /// The peer's address.
    pub peer: SocketAddr,
    /// The class of the failure.
    pub reason: FailureReason,
    /// Whether the peer has left that address for one that the connection does not allow.
    pub is_refused_move: bool,
    /// A description of the failure, the values of both ends, and the advice.
    pub text: String,
}

impl LastFailure {
    /// Whether we have found fault with the proof of a peer that has named itself.
    pub fn is_about_credentials(&self) -> bool {
        matches!(
            self.reason,
            FailureReason::Authentication | FailureReason::Certificate
        )
    }

    /// Whether this is the likely cause of a later failure, which says less. A peer with another
    /// key refuses our calls too, and may not call again.
    fn explains(&self, later: &Failure) -> bool {
        let is_vague = match later {
            Failure::PeerRefused(notify) => *notify == NotifyType::AUTHENTICATION_FAILED,
            Failure::Silent => is_recent(self.at),
            _ => false,
        };
        is_vague && self.is_about_credentials()
    }
}

#[derive(Debug)]
struct Trouble {
    updated: Instant,
    last: Option<LastFailure>,
    /// Time of the last failed attempt of our own.
    own_failed: Option<Instant>,
    /// Whether our latest attempt followed such a failure.
    is_retried: bool,
    /// The last line of each log event about attempts that could not begin, and its time.
    logged: BTreeMap<&'static str, (String, Instant)>,
}

/// The connections that have failed in this process since they last had a Child SA come up.
#[derive(Debug, Default)]
pub struct ConnectionFailures(Mutex<BTreeMap<String, Trouble>>);

fn is_recent(at: Instant) -> bool {
    at.elapsed() < REPEAT_AFTER
}

impl ConnectionFailures {
    /// The latest failure of each connection, by its name.
    pub fn all(&self) -> Vec<(String, LastFailure)> {
        let all = self.0.lock();
        let failed = |(name, t): (&String, &Trouble)| Some((name.clone(), t.last.clone()?));
        all.iter().filter_map(failed).collect()
    }

    /// Records a failure and our role in the exchange.
    pub(super) fn failed(
        &self,
        connection: &str,
        role: Role,
        peer: SocketAddr,
        failure: &Failure,
        diagnosis: &Diagnosis,
    ) {
        let diagnosis = Diagnosis {
            theirs: diagnosis.theirs.clone().map(truncated_detail),
            ours: diagnosis.ours.clone().map(truncated_detail),
            ..*diagnosis
        };
        let last = LastFailure {
            at: Instant::now(),
            peer,
            reason: failure.reason(),
            is_refused_move: matches!(failure, Failure::UnacceptableAddresses { .. }),
            text: format!("{}{diagnosis}", TruncatedText(failure)),
        };
        self.update(connection, |trouble| {
            if role == Role::Initiator {
                trouble.own_failed = Some(last.at);
            }
            let known = trouble.last.as_ref();
            if !known.is_some_and(|known| known.explains(failure)) {
                trouble.last = Some(last);
            }
        });
    }

    /// Forgets the failures of a connection that has succeeded. A recent refusal of a move stays,
    /// because the peer can rekey from its new address while our packets go to the old one.
    pub(crate) fn succeeded(&self, connection: &str) {
        let mut all = self.0.lock();
        let last = all
            .get(connection)
            .and_then(|trouble| trouble.last.as_ref());
        if !last.is_some_and(|last| last.is_refused_move && is_recent(last.at)) {
            all.remove(connection);
        }
    }

    /// Records that we begin an attempt, and returns whether it only repeats one that has just
    /// failed. An attempt that an operator `asked` for never counts as a repeat.
    pub(crate) fn attempt(&self, connection: &str, asked: bool) -> bool {
        self.0.lock().get_mut(connection).is_some_and(|trouble| {
            trouble.is_retried = !asked && trouble.own_failed.is_some_and(is_recent);
            trouble.is_retried
        })
    }

    /// Returns the last result of [`Self::attempt`].
    pub(super) fn is_retried(&self, connection: &str) -> bool {
        self.0.lock().get(connection).is_some_and(|t| t.is_retried)
    }

    /// Whether a log line about a connection differs from the previous line of the same event, or
    /// the previous line is old. If so, the line is recorded as logged.
    pub(crate) fn is_news(
        &self,
        connection: &str,
        event: &'static str,
        text: &dyn Display,
    ) -> bool {
        let text = text.to_string();
        let is_known = self.update(connection, |trouble| {
            let known = trouble.logged.get(event);
            let is_known = known.is_some_and(|(known, at)| *known == text && is_recent(*at));
            if !is_known {
                trouble.logged.insert(event, (text, Instant::now()));
            }
            is_known
        });
        is_known != Some(true)
    }

    /// Updates the entry of a connection, if the table has room for it.
    fn update<R>(&self, connection: &str, change: impl FnOnce(&mut Trouble) -> R) -> Option<R> {
        let mut all = self.0.lock();
        let updated = Instant::now();
        if all.len() >= MAX_CONNECTIONS && !all.contains_key(connection) {
            all.retain(|_, trouble| is_recent(trouble.updated));
            if all.len() >= MAX_CONNECTIONS {
                return None;
            }
        }
        let trouble = all.entry(connection.to_owned()).or_insert(Trouble {
            updated,
            last: None,
            own_failed: None,
            is_retried: false,
            logged: BTreeMap::new(),
        });
        trouble.updated = updated;
        Some(change(trouble))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fail(failures: &ConnectionFailures, role: Role) {
        fail_with(failures, role, &Failure::Silent);
    }

    fn fail_with(failures: &ConnectionFailures, role: Role, failure: &Failure) {
        let diagnosis = Diagnosis {
            theirs: None,
            ours: Some("x".into()),
            differs: None,
            advice: None,
        };
        let peer = SocketAddr::from(([192, 0, 2, 1], 500));
        failures.failed("a", role, peer, failure, &diagnosis);
    }

    #[test]
    fn only_our_own_failure_makes_the_next_attempt_a_retry() {
        let failures = ConnectionFailures::default();
        fail(&failures, Role::Responder);
        assert!(!failures.attempt("a", false));
        fail(&failures, Role::Initiator);
        assert!(!failures.is_retried("a"));
        assert!(!failures.attempt("a", true) && !failures.attempt("b", false));
        assert!(failures.attempt("a", false) && failures.is_retried("a"));
        assert_eq!(
            failures.all()[0].1.text,
            "the peer does not answer; ours: x"
        );
        failures.succeeded("a");
        assert!(!failures.attempt("a", false) && failures.all().is_empty());
    }

    #[test]
    fn a_wrong_key_stays_the_cause_until_the_peer_objects_to_something_else() {
        let failures = ConnectionFailures::default();
        let after = |failure| {
            fail_with(&failures, Role::Initiator, &failure);
            failures.all()[0].1.reason
        };
        let refused = Failure::PeerRefused;
        for failure in [
            Failure::UnknownPpk,
            refused(NotifyType::AUTHENTICATION_FAILED),
            Failure::Silent,
        ] {
            assert_eq!(after(failure), FailureReason::Authentication);
        }
        let other = refused(NotifyType::NO_PROPOSAL_CHOSEN);
        assert_eq!(after(other), FailureReason::PeerRefused);
    }

    #[test]
    fn a_line_is_news_until_it_is_repeated() {
        let failures = ConnectionFailures::default();
        let news = ["x", "x", "y", "y"].map(|text| failures.is_news("a", "e", &text));
        assert_eq!(news, [true, false, true, false]);
    }
}
