//! The member's side of the portal. The portal's process has no credential and decides nothing:
//! every password, code and token is checked here, and used up by a commit.

mod devices;
mod limits;
mod local;
mod passwords;
pub(crate) mod provider;
mod service;
mod sessions;

use crate::accounts;
use evergate_api::AdminError;
use evergate_gateway::clock::ClusterClock;
use evergate_handle::MemberHandle;
use evergate_limiter::RateLimit;
use evergate_model::{UnixMillis, portal::Portal};
use evergate_oidc::Providers;
use evergate_state::{Command, Outcome, PeopleCommand, Refusal, SignInRefusal, State, Topic};
use limits::{RateLimits, Slots};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

evergate_catalog::limits! {
    /// Time that a call of the portal waits for the majority. That outlasts an election, and a
    /// person is waiting.
    const PORTAL_COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

    /// Time that a member waits for a token of the portal that it does not know. Another member may
    /// just have issued the token.
    const UNKNOWN_TOKEN_WAIT: Duration = Duration::from_secs(1);
}

/// Refusals per second that are logged.
const REFUSALS_PER_SECOND: u32 = 5;

/// State shared by all calls of the portal.
pub struct PortalApi {
    node: Arc<MemberHandle>,
    providers: Arc<Providers>,
    with_session: Slots,
    with_link: Slots,
    with_password: Slots,
    catching_up: Slots,
    at_provider: Slots,
    logging_out: Slots,
    watches: Slots,
    sign_ins: RateLimits,
    new_devices: RateLimits,
    callbacks: RateLimits,
    logouts: RateLimits,
    refusals: RateLimit,
    warnings: RateLimit,
}

impl PortalApi {
    fn new(node: Arc<MemberHandle>, providers: Arc<Providers>) -> Self {
        Self {
            node,
            providers,
            with_session: Slots::for_calls(),
            with_link: Slots::for_calls(),
            with_password: Slots::for_passwords(),
            catching_up: Slots::for_calls(),
            at_provider: Slots::for_calls(),
            logging_out: Slots::for_calls(),
            watches: Slots::for_calls(),
            sign_ins: RateLimits::default(),
            new_devices: RateLimits::default(),
            callbacks: RateLimits::default(),
            logouts: RateLimits::default(),
            refusals: RateLimit::per_second(REFUSALS_PER_SECOND),
            warnings: RateLimit::per_second(1),
        }
    }

    fn clock(&self) -> &ClusterClock {
        &self.node.clock
    }

    /// The portal's settings, if this member may decide on people. A member that is cut off would
    /// not hear of an ended session or a removed device.
    fn settings(&self) -> Result<Portal, AdminError> {
        let node = &*self.node;
        let settings = accounts::portal_settings(node)?;
        match !(node.is_healthy)() || node.replica.is_excluded() {
            true => Err(unavailable()),
            false => Ok(settings),
        }
    }

    /// Looks for what a token stands for, and lets the member catch up before it gives up. Waiting
    /// costs no commit, which anybody could cause.
    async fn find<T: Send>(
        &self,
        look: impl Fn(&State, UnixMillis) -> Option<T> + Send + Sync,
    ) -> Option<T> {
        let replica = &self.node.replica;
        let mut applied = replica.follow(Topic::People);
        let look = || replica.read(|state| look(state, self.clock().now()));
        if let Some(found) = look() {
            return Some(found);
        }
        let _slot = self.catching_up.take().ok()?;
        let later = async {
            loop {
                applied.changed().await.ok()?;
                if let Some(found) = look() {
                    return Some(found);
                }
            }
        };
        timeout(UNKNOWN_TOKEN_WAIT, later).await.ok().flatten()
    }

    async fn commit(&self, command: Command) -> Result<(), AdminError> {
        let proposed = self.node.log.propose(command);
        match timeout(PORTAL_COMMIT_TIMEOUT, proposed).await {
            Ok(Ok(Outcome::Refused(why))) => Err(refused(&why)),
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(unavailable()),
        }
    }

    async fn change_account(&self, user: &str, change: PeopleCommand) -> Result<(), AdminError> {
        self.commit(accounts::command(user, change)).await
    }
}

fn unavailable() -> AdminError {
    AdminError::Unavailable("the server cannot reach its cluster: try again shortly".into())
}

/// A refusal as the person reads it.
fn refused(why: &Refusal) -> AdminError {
    let text = why.to_string();
    match why {
        Refusal::Throttled => AdminError::Exhausted(
            "there were too many failed attempts: try again in a minute".into(),
        ),
        Refusal::SignIn(SignInRefusal::TooManyDevices) | Refusal::Limit(_) => {
            AdminError::Exhausted(text)
        }
        Refusal::SignIn(SignInRefusal::UnknownDevice) => AdminError::NotFound(text),
        _ => AdminError::Denied(text),
    }
}
