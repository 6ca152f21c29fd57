//! Slows down the guessing of passwords, for the whole cluster.
//!
//! Failures are counted for the name, for the source, and for both together. Each count allows a
//! burst, then one attempt per interval (a leaky bucket), so nothing stays locked. One source is
//! slowed long before it could use up a name's attempts, and however many sources do that, the user
//! can still log in from the source of the last login. Names count whether or not they exist.
//!
//! A guess that a RADIUS server checks counts as a failure before it is sent, and is refunded if it
//! was right.

use crate::{
    command::{Outcome, Refusal},
    limits::{MAX_LOGIN_COUNTS, MAX_USERS},
    state::State,
};
use evergate_ike::{
    policy::{ChunkedMap, local_user},
    record::{AnyPhase, Phase, Record},
};
use evergate_model::UnixMillis;
use evergate_model::source;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::IpAddr, time::Duration};

/// Interval at which counts that have drained to zero are removed.
const SWEEP_INTERVAL_MS: u64 = 60_000;

/// Attempts of a name that are left to the sources which have not failed with it lately, so that a
/// few guessing addresses cannot stop the user from logging in from a new address.
const RESERVED_ATTEMPTS: u32 = 5;

/// Time for which a count is remembered after it has drained to zero.
const LATELY: Duration = Duration::from_secs(3600);

/// The origin of a login attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginAttempt {
    /// The claimed name, as [`local_user`] gives it.
    pub user: String,
    /// The peer's address, unless that stands for many peers.
    pub address: Option<IpAddr>,
    /// Whether the password may be that of another name, as in PEAP. Everybody may claim
    /// `anonymous` there, so the name alone is not counted if there is an address.
    pub hides_name: bool,
}

/// The scope for which failures are counted: a name, a source, or a name from a source.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LoginScope {
    /// The name.
    pub user: Option<String>,
    /// The source.
    pub source: Option<IpNet>,
}

/// The recent failures.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LoginLimits {
    /// The time when each count will have drained to zero.
    counts: BTreeMap<LoginScope, UnixMillis>,
    /// The source of each user's last login.
    familiar: ChunkedMap<String, IpNet>,
}

impl LoginScope {
    /// The number of failures that are allowed without delay, and the time between further
    /// attempts.
    fn allowance(&self) -> (u32, Duration) {
        match (&self.user, self.source) {
            (Some(_), Some(_)) => (5, Duration::from_secs(30)),
            (Some(_), None) => (20, Duration::from_secs(6)),
            (None, _) => (30, Duration::from_secs(3)),
        }
    }

    /// The time until the next attempt, if the count drains to zero at `until`.
    fn wait(&self, until: UnixMillis, now: UnixMillis) -> Duration {
        let (burst, interval) = self.allowance();
        until.since(now).saturating_sub(interval * (burst - 1))
    }
}

impl LoginLimits {
    pub(crate) fn expire(&mut self, before: UnixMillis, now: UnixMillis) {
        if now.0 / SWEEP_INTERVAL_MS > before.0 / SWEEP_INTERVAL_MS {
            self.counts.retain(|_, until| *until + LATELY > now);
        }
    }

    /// The counts that apply to an attempt.
    fn scopes(&self, attempt: &LoginAttempt) -> Vec<LoginScope> {
        let user = Some(&attempt.user);
        let source = attempt.address.map(source::site);
        let scope = |user: Option<&String>, source| LoginScope {
            user: user.cloned(),
            source,
        };
        match source {
            None => vec![scope(user, None)],
            // An office shares one outer name, while a guesser can change it at will.
            _ if attempt.hides_name => vec![scope(None, source)],
            _ if self.familiar.get(&attempt.user) == source.as_ref() => vec![scope(user, source)],
            _ => vec![scope(user, source), scope(user, None), scope(None, source)],
        }
    }

    /// Drops the quarter of the counts that drain first, so that a flood of names displaces its own
    /// counts and not the counts that are throttling an attacker.
    fn make_room(&mut self) {
        let mut all: Vec<_> = self
            .counts
            .iter()
            .map(|(scope, until)| (*until, scope))
            .collect();
        let (_, (until, scope), _) = all.select_nth_unstable(MAX_LOGIN_COUNTS / 4);
        let first_kept = (*until, LoginScope::clone(scope));
        self.counts
            .retain(|scope, until| (*until, scope) >= (first_kept.0, &first_kept.1));
    }
}

impl State {
    /// Whether an attempt at time `now` has to wait.
    pub fn is_throttled(&self, attempt: &LoginAttempt, now: UnixMillis) -> bool {
        let limits = &self.body.logins;
        let scopes = limits.scopes(attempt);
        let has_failed = |scope: &LoginScope| {
            scope.user.is_some() && scope.source.is_some() && limits.counts.contains_key(scope)
        };
        let reserved = match scopes.iter().any(has_failed) {
            true => RESERVED_ATTEMPTS,
            false => 0,
        };
        scopes.iter().any(|scope| {
            let held_back = match scope.source {
                None => scope.allowance().1 * reserved,
                Some(_) => Duration::ZERO,
            };
            let until = limits.counts.get(scope);
            until.is_some_and(|until| !scope.wait(*until + held_back, now).is_zero())
        })
    }

    /// The names and sources that have to wait at time `now`, and for how long.
    pub fn throttled(&self, now: UnixMillis) -> impl Iterator<Item = (&LoginScope, Duration)> {
        let all = self.body.logins.counts.iter();
        let waits = all.map(move |(scope, until)| (scope, scope.wait(*until, now)));
        waits.filter(|(_, wait)| !wait.is_zero())
    }

    /// Decides, in the order of the log, whether a peer may learn the result of its guess.
    pub(crate) fn attempt_login(
        &mut self,
        attempt: &LoginAttempt,
        failed: bool,
    ) -> Result<Outcome, Refusal> {
        let now = self.body.clock;
        if self.is_throttled(attempt, now) {
            return Err(Refusal::Throttled);
        }
        let limits = &mut self.body.logins;
        for scope in limits.scopes(attempt).into_iter().filter(|_| failed) {
            if limits.counts.len() >= MAX_LOGIN_COUNTS {
                limits.make_room();
            }
            let (_, interval) = scope.allowance();
            let until = limits.counts.entry(scope).or_default();
            *until = (*until).max(now) + interval;
        }
        Ok(Outcome::Applied)
    }

    /// Takes back attempts that were charged before their success was known.
    pub(crate) fn refund_login(&mut self, attempt: &LoginAttempt, count: u8) -> Outcome {
        let now = self.body.clock;
        let limits = &mut self.body.logins;
        for scope in limits.scopes(attempt) {
            let Some(until) = limits.counts.remove(&scope) else {
                continue;
            };
            let refund = scope.allowance().1 * u32::from(count);
            let left = until.since(now).saturating_sub(refund);
            if !left.is_zero() {
                limits.counts.insert(scope, now + left);
            }
        }
        Outcome::Applied
    }

    /// Forgets the failures of a name, and those from a network.
    pub(crate) fn forget_login_failures(&mut self, of: &LoginScope) -> Outcome {
        self.body.logins.counts.retain(|scope, _| !of.covers(scope));
        if let Some(user) = &of.user {
            self.body.people.forget_wrong_codes(user);
        }
        Outcome::Applied
    }

    /// Remembers where a user logs in from, just before the record of the login is written.
    pub(crate) fn track_login(&mut self, record: &Record) {
        let Some(login) = record.phase.established().and_then(|e| e.login.as_ref()) else {
            return;
        };
        if matches!(
            self.sa(record.id).map(|r| &r.phase),
            Some(Phase::HalfOpen(_))
        ) {
            let familiar = &mut self.body.logins.familiar;
            // Attempts count under the name that the peer claims.
            let claimed = login.enrolled_device().unwrap_or(&login.user);
            familiar.insert(local_user(claimed), source::site(record.path.remote.ip()));
            if familiar.len() > MAX_USERS {
                let first = familiar.keys().next().cloned();
                familiar.remove(&first.unwrap_or_default());
            }
        }
    }
}

impl LoginScope {
    /// Whether `other` is about this name, or about a source that overlaps this network.
    pub fn covers(&self, other: &Self) -> bool {
        let sources = self.source.zip(other.source);
        (self.user.is_some() && self.user == other.user)
            || sources.is_some_and(|(a, b)| a.contains(&b) || b.contains(&a))
    }
}
