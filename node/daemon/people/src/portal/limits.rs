//! Limits on what the portal's callers may cost. Each kind of call has slots of its own, so that
//! outsiders cannot take those of the people who are signed in.

use evergate_api::AdminError;
use evergate_limiter::{Rate, TokenBucket, make_room};
use evergate_model::{UnixMillis, source};
use evergate_sync::Mutex;
use std::{collections::HashMap, net::IpAddr, sync::Arc, time::Duration};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

evergate_catalog::limits! {
    /// Size of a request on the portal socket, in bytes. The longest has a provider's token.
    pub(super) const MAX_PORTAL_REQUEST: usize = 32 << 10;

    /// Calls in progress on the portal socket for each of these kinds: with a valid session, with a
    /// valid link or device password, with an unknown one, waiting for a provider, with a logout
    /// token, and watching the certificate. No kind can take the slots of another.
    const MAX_PORTAL_CALLS: usize = 64;

    /// Passwords of the portal that wait to be hashed. A member hashes one at a time.
    const MAX_WAITING_PASSWORDS: usize = 16;

    /// Sign-ins of one person at one member without a delay, and likewise new devices and links.
    /// The same holds for the unproven codes, and the logout tokens, from one source.
    const MAX_CHANGES_AT_ONCE: u32 = 30;

    /// Time between a person's further sign-ins, devices or links. Only a program is faster for
    /// long.
    const CHANGE_INTERVAL: Duration = Duration::from_secs(10);

    /// People whose changes at the portal are counted. With more of them, the least active are
    /// forgotten.
    const MAX_PACED_PEOPLE: usize = 4096;
}

/// The slots for one kind of call.
pub(super) struct Slots(Arc<Semaphore>);

impl Slots {
    pub(super) fn for_calls() -> Self {
        Self(Arc::new(Semaphore::new(MAX_PORTAL_CALLS)))
    }

    pub(super) fn for_passwords() -> Self {
        Self(Arc::new(Semaphore::new(MAX_WAITING_PASSWORDS)))
    }

    pub(super) fn take(&self) -> Result<OwnedSemaphorePermit, AdminError> {
        let taken = Arc::clone(&self.0).try_acquire_owned();
        taken.map_err(|_| AdminError::Exhausted("the server is busy: try again shortly".into()))
    }
}

/// A rate limit for each person or source.
#[derive(Default)]
pub(super) struct RateLimits(Mutex<HashMap<String, TokenBucket<UnixMillis>>>);

impl RateLimits {
    /// Counts a change, unless the person has to wait.
    pub(super) fn pass(&self, user: &str, now: UnixMillis) -> Result<(), AdminError> {
        let mut all = self.0.lock();
        make_room(&mut all, MAX_PACED_PEOPLE, |bucket| Some(bucket.used(now)));
        let full = TokenBucket::new(Rate::with_burst(MAX_CHANGES_AT_ONCE, CHANGE_INTERVAL));
        let bucket = all.entry(user.to_owned()).or_insert(full);
        let wait = "there were too many attempts or changes: try again in a minute";
        bucket
            .take(now)
            .map_err(|_| AdminError::Exhausted(wait.into()))
    }

    /// Counts an attempt against its source, an IPv4 address or a /56, unless it succeeds. One
    /// source can therefore neither fill the slots nor keep a provider busy. Without a source,
    /// nothing is counted.
    pub(super) async fn attempt<T>(
        &self,
        from: Option<IpAddr>,
        now: UnixMillis,
        attempt: impl Future<Output = Result<T, AdminError>>,
    ) -> Result<T, AdminError> {
        let Some(source) = from.map(|from| source::site(from).to_string()) else {
            return attempt.await;
        };
        self.pass(&source, now)?;
        let done = attempt.await?;
        if let Some(bucket) = self.0.lock().get_mut(&source) {
            bucket.refund();
        }
        Ok(done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_person_in_a_loop_is_slowed_and_nobody_else() {
        let limits = RateLimits::default();
        let now = UnixMillis(1_000_000);
        let passed = |user, at| (0..100).filter(|_| limits.pass(user, at).is_ok()).count();
        assert_eq!(passed("alice", now), MAX_CHANGES_AT_ONCE as usize);
        assert_eq!(passed("alice", now + CHANGE_INTERVAL), 1);
        assert_eq!(passed("bob", now), MAX_CHANGES_AT_ONCE as usize);
    }

    #[tokio::test]
    async fn only_the_failures_of_a_source_count() {
        let limits = RateLimits::default();
        let now = UnixMillis(1_000_000);
        let made = async |from: &str, succeeds: bool| {
            let mut made = 0;
            for _ in 0..100 {
                let attempt = async {
                    made += 1;
                    succeeds.ok_or(AdminError::Denied(String::new()))
                };
                let _ = limits
                    .attempt(
                        from.parse().ok().map(|at: std::net::SocketAddr| at.ip()),
                        now,
                        attempt,
                    )
                    .await;
            }
            made
        };
        assert_eq!(made("[2001:db8::1]:1", true).await, 100);
        assert_eq!(made("[2001:db8::1]:1", false).await, MAX_CHANGES_AT_ONCE);
        assert_eq!(made("[2001:db8:0:1::2]:2", true).await, 0);
        assert_eq!(made("192.0.2.1:1", true).await, 100);
    }
}
