//! Finds the connections at which logins keep failing for another reason than the users'
//! credentials (invariant 16). A stranger's failure does not count.

use evergate_ike::{
    eap::LoginFailure,
    record::{Phase, Record, Role},
    sa::Failure,
    wire::{ExchangeType, Header},
};
use evergate_sync::Mutex;
use std::{
    collections::{BTreeMap, HashSet},
    net::IpAddr,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Logins that must fail in a row at a connection for an outage. One may be an accident.
    const FAILED_LOGINS: u32 = 3;
    /// Time for which those logins must fail. A client repeats its requests within seconds.
    const FAILING_FOR: Duration = Duration::from_secs(10);
    /// Addresses from which a member remembers a login. Beyond that, it forgets them all.
    const KNOWN_ADDRESSES: usize = 65_536;
}

/// The time after which a failure is unrelated to the next one.
const UNRELATED_AFTER: Duration = Duration::from_secs(600);

/// The failures of a connection since its last login.
#[derive(Debug)]
struct Streak {
    first: Instant,
    last: Instant,
    count: u32,
    /// The description of the outage, once it is one.
    outage: Option<String>,
}

#[derive(Debug, Default)]
struct Logins {
    streaks: BTreeMap<String, Streak>,
    /// The addresses from which peers have logged in.
    known: HashSet<IpAddr>,
}

/// The outcomes of logins in this process.
#[derive(Debug, Default)]
pub struct LoginOutcomes(Mutex<Logins>);

/// Whether a failure shows a fault of the service. `is_known` tells whether somebody has logged in
/// from the peer's address.
fn is_fault(failure: &Failure, is_known: bool) -> bool {
    match failure {
        // The peer has proven who it is.
        Failure::NoAddress(_) | Failure::NoChildProposal(_) | Failure::NoSelectors(_) => true,
        Failure::Certificate { error, .. } => error.is_status_unknown(),
        // No peer can cause these.
        Failure::Signing | Failure::NotIssued(_) => true,
        Failure::Login { why, .. } => match &**why {
            LoginFailure::BadAccept(_) => true,
            LoginFailure::Certificate(error) => error.is_status_unknown(),
            LoginFailure::NotBegun | LoginFailure::Unfinished => is_known,
            _ => false,
        },
        _ => false,
    }
}

impl Logins {
    fn failed(&mut self, connection: &str, why: impl FnOnce() -> String, now: Instant) {
        let streak = self.streaks.entry(connection.to_owned());
        let streak = streak.or_insert_with(|| Streak::new(now));
        if streak.outage.is_none() && now - streak.last > UNRELATED_AFTER {
            *streak = Streak::new(now);
        }
        (streak.last, streak.count) = (now, streak.count.saturating_add(1));
        if streak.count >= FAILED_LOGINS && now - streak.first >= FAILING_FOR {
            let text = format!(
                "logins at connection {connection:?} keep failing: {}",
                why()
            );
            streak.outage = Some(text);
        }
    }
}

impl Streak {
    fn new(now: Instant) -> Self {
        Self {
            first: now,
            last: now,
            count: 0,
            outage: None,
        }
    }
}

impl LoginOutcomes {
    /// Notes a failure of an IKE SA. `why` describes it.
    pub(super) fn failed(&self, record: &Record, failure: &Failure, why: impl FnOnce() -> String) {
        if record.role == Role::Responder && record.children().is_empty() {
            let mut logins = self.0.lock();
            if is_fault(failure, logins.known.contains(&record.path.remote.ip())) {
                logins.failed(&record.connection, why, Instant::now());
            }
        }
    }

    /// Notes a datagram for an IKE SA. A client that repeats a request of its login lacks our
    /// answer. That shows long before the login expires.
    pub(crate) fn received(&self, record: &Record, datagram: &[u8]) {
        let is_repeated = |header: Header| {
            header.exchange == ExchangeType::IKE_AUTH
                && !header.is_response
                && record.inbound.is_retransmission(header.message_id)
        };
        if !matches!(record.phase, Phase::HalfOpen(_))
            || !Header::parse(datagram).is_ok_and(is_repeated)
        {
            return;
        }
        let (mut logins, peer) = (self.0.lock(), record.path.remote.ip());
        if logins.known.contains(&peer) {
            let why = || {
                format!(
                    "our answers do not reach the client at {peer}: the path may drop large packets"
                )
            };
            logins.failed(&record.connection, why, Instant::now());
        }
    }

    /// Notes that a peer has got a new Child SA.
    pub(crate) fn succeeded(&self, record: &Record) {
        let mut logins = self.0.lock();
        logins.streaks.remove(&record.connection);
        if logins.known.len() == KNOWN_ADDRESSES {
            logins.known.clear();
        }
        logins.known.insert(record.path.remote.ip());
    }

    /// Takes over an outage that another process has found. The next login ends it.
    pub fn inherit(&self, connection: &str, text: String) {
        let streak = Streak {
            outage: Some(text),
            ..Streak::new(Instant::now())
        };
        self.0.lock().streaks.insert(connection.to_owned(), streak);
    }

    /// Forgets the connections that are not `watched`, and describes the outages of the others.
    pub fn outages(&self, is_watched: impl Fn(&str) -> bool) -> BTreeMap<String, String> {
        let streaks = &mut self.0.lock().streaks;
        streaks.retain(|connection, _| is_watched(connection));
        let all = streaks.iter();
        all.filter_map(|(name, streak)| Some((name.clone(), streak.outage.clone()?)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_credentials_nor_strangers_are_a_fault() {
        for (why, expected) in [
            (LoginFailure::WrongPassword, [false, false]),
            (LoginFailure::Throttled, [false, false]),
            (LoginFailure::NotBegun, [false, true]),
            (LoginFailure::BadAccept(String::new()), [true, true]),
        ] {
            let (user, why) = (None, Box::new(why));
            let failure = Failure::Login { user, why };
            assert_eq!([false, true].map(|so| is_fault(&failure, so)), expected);
        }
    }

    #[test]
    fn failures_must_repeat_and_last_and_then_outlast_any_pause() {
        let start = Instant::now();
        for (seconds, is_outage) in [
            (&[0, 60][..], false),
            (&[0, 1, 2, 9], false),
            (&[0, 700, 1400], false),
            (&[0, 5, 10], true),
            (&[0, 5, 10, 9000], true),
        ] {
            let outcomes = LoginOutcomes::default();
            for at in seconds.iter().map(|s| start + Duration::from_secs(*s)) {
                outcomes.0.lock().failed("c", String::new, at);
            }
            assert_eq!(outcomes.outages(|_| true).len() == 1, is_outage);
            assert!(outcomes.outages(|_| false).is_empty());
        }
    }
}
