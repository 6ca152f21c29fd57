//! The leader's task: checks each sign-in that is in use once in its provider's interval.
//!
//! A provider may replace the refresh token at each use, and revoke the grant if the former one is
//! used again. So only a leader with a majority asks, and a check that has begun is never
//! cancelled.

use crate::{
    OidcError, Providers,
    endpoints::Endpoints,
    failures::Tally,
    refresh::{Question, Verdict},
};
use evergate_catalog::log;
use evergate_handle::MemberHandle;
use evergate_ike::policy::AccessPolicy;
use evergate_model::{
    Secret, UnixMillis,
    portal::{Admission, OidcProvider},
};
use evergate_state::{Account, Command, Outcome, PeopleCommand, State, Topic};
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::Arc,
    time::Duration,
};
use tokio::{
    task::yield_now,
    time::{Instant, sleep, sleep_until},
};
use tokio_util::sync::CancellationToken;

evergate_catalog::limits! {
    /// Sign-ins about which the leader asks one OpenID provider at a time. Each takes a
    /// connection.
    const MAX_CHECKS: usize = 16;

    /// Longest added pause between checks while an OpenID provider is down. It is never longer than
    /// `check_interval`.
    const MAX_CHECK_BACKOFF: Duration = Duration::from_secs(60);

    /// Attempts to commit an OpenID provider's answer, a second apart. Each waits for the majority.
    const MAX_COMMIT_ATTEMPTS: usize = 30;
}

/// The most batches over which the checks of one interval are spread.
const MAX_BATCHES: u32 = 32;

/// Accounts that are read at once. Nothing is applied meanwhile.
const PIECE: usize = 1024;

/// Runs on every member until the member stops, and works while it leads a cluster with a portal.
/// The caller should let it end by itself, so that a new refresh token is not lost.
pub async fn follow(node: Arc<MemberHandle>, providers: Arc<Providers>) {
    let node = &*node;
    let providers = &*providers;
    let mut endpoints = Endpoints::default();
    loop {
        let version = duty(node);
        let stop = node.stopping.child_token();
        let watching = async {
            let changed = node
                .stopping
                .run_until_cancelled(duty_changes(node, version))
                .await;
            stop.cancel();
            changed.flatten().is_some()
        };
        let working = async {
            if version.is_none() {
                endpoints = Endpoints::default();
                providers.failures.clear();
                return;
            }
            let access = node.replica.read(|state| state.policy().access.clone());
            node.replica
                .read(|state| providers.failures.resume(state.alerts()));
            let mut checks = Vec::new();
            for provider in portal_providers(&access) {
                let checker = Checker {
                    node,
                    providers,
                    access: &access,
                    provider,
                    stop: &stop,
                };
                checks.push(checker.run());
            }
            let resolving = stop.run_until_cancelled(endpoints.keep(node, providers, &access));
            let _ = tokio::join!(join_all(checks), resolving);
        };
        let (goes_on, ()) = tokio::join!(watching, working);
        if !goes_on {
            return;
        }
    }
}

/// The version of the policy, if this member has work to do.
fn duty(node: &MemberHandle) -> Option<u64> {
    let version = node.replica.read(|state| {
        let has_work =
            state.policy().access.portal.is_some() || !state.sign_in_endpoints().is_empty();
        has_work.then(|| state.policy_version())
    });
    version.filter(|_| node.replica.cluster().is_leader())
}

/// Waits until [`duty`] gives another value; `None` if the log has ended.
async fn duty_changes(node: &MemberHandle, from: Option<u64>) -> Option<()> {
    let mut applied = node.replica.follow(Topic::Cluster);
    let mut leader = node.replica.cluster().leader();
    while duty(node) == from {
        tokio::select! {
            changed = applied.changed() => changed.ok()?,
            changed = leader.changed() => changed.ok()?,
        }
    }
    Some(())
}

/// The providers whose sign-ins count at the portal. Of several with one issuer it is the first
/// that admits anybody.
pub(crate) fn portal_providers(access: &AccessPolicy) -> Vec<&OidcProvider> {
    let mut all = Vec::from_iter(access.providers.iter().filter(|_| access.portal.is_some()));
    all.sort_by_key(|p| (p.issuer.clone(), p.admission == Admission::default()));
    all.dedup_by(|one, other| one.issuer == other.issuer);
    all
}

/// What `select` gives for all accounts, which are read in pieces.
pub(crate) async fn select_accounts<T>(
    node: &MemberHandle,
    select: impl Fn(&str, &Account) -> Option<T>,
) -> Vec<T> {
    let mut found = Vec::new();
    let mut after = None::<String>;
    loop {
        after = node.replica.read(|state| {
            let mut last = None;
            for (user, account) in state.accounts_after(after.as_deref()).take(PIECE) {
                found.extend(select(user, account));
                last = Some(user);
            }
            last.cloned()
        });
        if after.is_none() {
            return found;
        }
        yield_now().await;
    }
}

/// Commits a command that may be applied twice; `None` if the outcome stays unknown.
pub(crate) async fn commit(node: &MemberHandle, command: Command) -> Option<Outcome> {
    for _ in 0..MAX_COMMIT_ATTEMPTS {
        if let Ok(mut outcomes) = node.replica.propose(vec![command.clone()]).await {
            return outcomes.pop();
        }
        node.stopping
            .run_until_cancelled(sleep(Duration::from_secs(1)))
            .await?;
    }
    None
}

/// Whether the cluster's format has a change. It may not until an upgrade is finalised.
fn can_record(node: &MemberHandle, change: &PeopleCommand) -> bool {
    let command = Command::ChangePeople(String::new(), Box::new(change.clone()));
    let format = node.replica.read(State::format_version);
    format.check(&[command]).is_ok()
}

/// The change by which a provider ends the sign-in of this time.
pub(crate) fn refusal(node: &MemberHandle, at: UnixMillis) -> PeopleCommand {
    let change = PeopleCommand::EndByProvider(at);
    match can_record(node, &change) {
        true => change,
        false => PeopleCommand::EndSignIn(Some(at)),
    }
}

/// A sign-in with a refresh token, which is fresh, or whose person has a tunnel.
#[derive(PartialEq)]
struct Held {
    at: UnixMillis,
    subject: String,
    token: Secret,
    has_groups_from_userinfo: bool,
}

/// Checks the sign-ins at one provider.
struct Checker<'a> {
    node: &'a MemberHandle,
    providers: &'a Providers,
    access: &'a AccessPolicy,
    provider: &'a OidcProvider,
    stop: &'a CancellationToken,
}

impl Checker<'_> {
    async fn run(self) {
        let interval = self.provider.check_interval;
        let seconds = u32::try_from(interval.as_secs()).unwrap_or(u32::MAX);
        let batches = seconds.clamp(1, MAX_BATCHES);
        let step = (interval / batches).max(Duration::from_secs(1));
        // By the cluster's clock, another leader or another policy continues with the next batch.
        let now = self.node.clock.now();
        let millis = u64::try_from(step.as_millis()).unwrap_or(u64::MAX);
        let mut batch = now.0 / millis;
        let mut next = Instant::now() + Duration::from_millis(millis - now.0 % millis);
        let mut backoff = Duration::ZERO;
        while self
            .stop
            .run_until_cancelled(sleep_until(next))
            .await
            .is_some()
        {
            let tally = self.check_batch(batch, batches.into()).await;
            self.providers
                .failures
                .note(self.provider, &tally, Instant::now());
            next = (next + step).max(Instant::now());
            if tally.is_down() {
                backoff = (backoff * 2).max(step).min(interval.min(MAX_CHECK_BACKOFF));
                next += backoff;
            } else if tally.answered > 0 {
                backoff = Duration::ZERO;
            }
            batch += 1;
        }
    }

    async fn check_batch(&self, batch: u64, batches: u64) -> Tally {
        let is_due = |user: &str, account: &Account| {
            account.sign_in.as_ref()?;
            let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(user);
            let is_own = account.subject()?.issuer == self.provider.issuer;
            (is_own && hash % batches == batch % batches).then(|| user.to_owned())
        };
        let mut users = select_accounts(self.node, is_due).await;
        users.retain(|user| self.held(user).is_some());
        let mut tally = Tally::default();
        // A new leader may not have applied the latest refresh tokens yet.
        let barrier = self
            .stop
            .run_until_cancelled(self.node.replica.cluster().barrier());
        if users.is_empty() || !matches!(barrier.await, Some(Ok(()))) {
            return tally;
        }
        let mut running = FuturesUnordered::new();
        loop {
            let goes_on = tally.unavailable < MAX_CHECKS || !tally.is_down();
            while goes_on
                && running.len() < MAX_CHECKS
                && let Some(user) = users.pop()
            {
                running.push(self.check(user));
            }
            match running.next().await {
                None => return tally,
                Some(Ok(was_asked)) => tally.answered += usize::from(was_asked),
                Some(Err(error)) => {
                    tally.unavailable += usize::from(matches!(error, OidcError::Unavailable(_)));
                    tally.failure = Some(error);
                }
            }
        }
    }

    fn held(&self, user: &str) -> Option<Held> {
        let now = self.node.clock.now();
        self.node.replica.read(|state| {
            // A person who is disabled after the lapse must lose the tunnels too.
            if state.fresh_until(user)? <= now && state.tunnels_of_person(user).is_empty() {
                return None;
            }
            let account = state.account(user)?;
            let sign_in = account.sign_in.as_ref()?;
            let subject = account.subject()?;
            let grant = sign_in.grant.as_ref()?;
            let token = grant.refresh_token.as_ref()?;
            (subject.issuer == self.provider.issuer).then(|| Held {
                at: sign_in.at,
                subject: subject.id.clone(),
                token: token.clone(),
                has_groups_from_userinfo: grant.has_groups_from_userinfo,
            })
        })
    }

    fn can_commit(&self) -> bool {
        let node = self.node;
        let leads = node.replica.cluster().is_leader();
        leads && (node.is_healthy)() && !self.stop.is_cancelled()
    }

    /// Checks one sign-in, and returns whether the provider was asked.
    async fn check(&self, user: String) -> Result<bool, OidcError> {
        let known = self.providers.discover(self.provider).await?;
        let Some(held) = self.held(&user).filter(|_| self.can_commit()) else {
            return Ok(false);
        };
        let question = Question {
            access: self.access,
            provider: self.provider,
            subject: &held.subject,
            has_groups_from_userinfo: held.has_groups_from_userinfo,
        };
        let calendar = self.node.clock.calendar();
        let answer = question
            .ask(self.providers, &known, &held.token, calendar)
            .await;
        let is_news = answer.has_groups_from_userinfo && !held.has_groups_from_userinfo;
        match answer.verdict {
            // If the token was replaced meanwhile, a former leader has used it.
            Ok(Verdict::Ended(_)) if self.held(&user).as_ref() != Some(&held) => {}
            Ok(Verdict::Ended(why)) => self.end(&user, refusal(self.node, held.at), &why).await,
            Ok(Verdict::NotAdmitted) => self.shut_out(&user, held.at).await,
            Ok(Verdict::Holds(groups)) => self.confirm(&user, held.at, answer.token, groups).await,
            Err(error) => {
                self.confirm(&user, held.at, answer.token, None).await;
                return Err(error);
            }
        }
        let note = PeopleCommand::NoteGroupsFromUserinfo(held.at);
        if is_news && can_record(self.node, &note) {
            self.change_account(&user, note).await;
        }
        Ok(true)
    }

    async fn change_account(&self, user: &str, change: PeopleCommand) -> Option<Outcome> {
        commit(
            self.node,
            Command::ChangePeople(user.to_owned(), Box::new(change)),
        )
        .await
    }

    async fn end(&self, user: &str, change: PeopleCommand, why: &str) {
        let outcome = self.change_account(user, change).await;
        if matches!(outcome, Some(Outcome::Applied)) {
            log!(
                SignInEndedByProvider,
                user,
                "the sign-in of {user} has ended: {why}"
            );
        }
    }

    async fn shut_out(&self, user: &str, at: UnixMillis) {
        let outcome = self
            .change_account(user, PeopleCommand::ShutOut(Some(at)))
            .await;
        if matches!(outcome, Some(Outcome::Applied)) {
            log!(
                PersonShutOut,
                user,
                "{user} is no longer admitted, and loses all groups and tunnels"
            );
        }
    }

    /// Commits what has changed.
    async fn confirm(
        &self,
        user: &str,
        at: UnixMillis,
        refresh_token: Option<Secret>,
        groups: Option<Vec<String>>,
    ) {
        let groups = groups.filter(|new| self.node.replica.read(|s| changes_groups(s, user, new)));
        if refresh_token.is_none() && groups.is_none() {
            return;
        }
        let change = PeopleCommand::Confirm {
            at,
            refresh_token,
            groups,
        };
        let outcome = self.change_account(user, change).await;
        if let Some(Outcome::Refused(why)) = outcome {
            // Otherwise the person would keep groups that were taken away.
            let why = format!("the provider's answer cannot be recorded: {why}");
            self.end(user, PeopleCommand::EndSignIn(Some(at)), &why)
                .await;
        }
    }
}

/// An entry of the policy keeps its own groups.
fn changes_groups(state: &State, user: &str, groups: &[String]) -> bool {
    let differs = state.user(user).is_some_and(|entry| entry.groups != groups);
    differs && !state.policy().users.contains_key(user)
}
