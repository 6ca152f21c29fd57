//! Sign-in codes and sessions of the console.
//!
//! They are replicated. While nothing can be committed, a member keeps *restricted* ones in its
//! memory instead, which are valid at this member only, and only for reading.

use super::{Access, Call, Caller, role_from_proto, role_to_proto, tokens};
use crate::access::audit;
use evergate_api::{
    AdminError,
    secrets::{self, Digest},
};
use evergate_member::cluster::MemberContext;
use evergate_model::UnixMillis;
use evergate_people::console_roles::gives_roles;
use evergate_proto::admin::{
    CreateSignInCodeRequest, CreateSignInCodeResponse, ListSessionsResponse, RevokeSessionsRequest,
    RevokeSessionsResponse, Session, SignInResponse, SignOutResponse,
};
use evergate_state::{
    ApiRole, Command, ConsoleSession, ConsoleSessionCommand, ConsoleSessionKind, ConsoleSessions,
    Outcome, Refusal, State,
};
use std::{collections::BTreeMap, time::Duration};

const CODE_PREFIX: &str = "evergate-code-";
const SESSION_PREFIX: &str = "evergate-session-";

evergate_catalog::limits! {
    /// Lifetime of a session of the console. It covers a working day.
    const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);

    /// Lifetime of a session or sign-in code that could not be committed. A revocation at another
    /// member does not reach it.
    const RESTRICTED_LIFETIME: Duration = Duration::from_secs(3600);

    /// Longest lifetime of a sign-in code. A link may wait in a mailbox over a few days of absence.
    const MAX_CODE_LIFETIME: Duration = Duration::from_secs(7 * 86_400);

    /// Time that a sign-in waits for the majority. After that the session is only for reading.
    const SIGN_IN_TIMEOUT: Duration = Duration::from_secs(3);
}

/// Lifetime of a code, unless the request names one.
const CODE_LIFETIME: Duration = Duration::from_secs(3600);

/// The codes and sessions in this member's memory.
#[derive(Default)]
pub(super) struct Restricted {
    sessions: ConsoleSessions,
    /// The committed codes that were used here without a commit, and the session of each. Such a
    /// session ends when its code leaves the replicated state, because this member cannot know
    /// whether the code had been used or revoked before.
    spent: BTreeMap<Digest, Digest>,
}

impl Restricted {
    /// Ends the sessions whose codes have left the replicated state.
    fn follow(&mut self, committed: &ConsoleSessions, now: UnixMillis) {
        let is_gone = |code: &Digest, _: &mut Digest| committed.get(code).is_none();
        for (_, session) in self.spent.extract_if(.., is_gone) {
            // Only additions are refused.
            let _ = self
                .sessions
                .apply(&ConsoleSessionCommand::End(session), now);
        }
    }

    /// Adds a session for a committed code, once.
    fn spend(&mut self, code: Digest, new: ConsoleSession, now: UnixMillis) -> Result<(), Refusal> {
        if self.spent.contains_key(&code) {
            return Err(Refusal::ConsoleSessionEnded);
        }
        let session = new.token.digest;
        let source = None;
        self.sessions
            .apply(&ConsoleSessionCommand::Add { new, source }, now)?;
        self.spent.insert(code, session);
        Ok(())
    }
}

/// A session or code that was found.
#[derive(Clone, Debug)]
pub(super) struct Found {
    pub(super) session: ConsoleSession,
    pub(super) is_restricted: bool,
}

pub(super) fn now(node: &MemberContext) -> UnixMillis {
    node.clock.now()
}

pub(super) fn shown(node: &MemberContext, at: UnixMillis) -> u64 {
    node.clock.shown(at)
}

fn can_commit(node: &MemberContext) -> bool {
    !node.health.has_failed() && node.coordinator.quorum.lost_for().is_none()
}

/// Explains a restricted session or code.
fn restriction(node: &MemberContext) -> String {
    let why = "the cluster could not record it; sign in anew when this member has a majority";
    format!("valid at {} only, and only for reading: {why}", node.name)
}

fn refused(why: &Refusal) -> AdminError {
    match why {
        Refusal::Limit(_) => AdminError::Exhausted(why.to_string()),
        _ => AdminError::Unauthenticated(why.to_string()),
    }
}

fn command(change: ConsoleSessionCommand) -> Command {
    Command::ChangeConsole(Box::new(change))
}

/// Commits a change if that is possible soon, and returns whether it is known to be committed.
pub(super) async fn try_commit(
    node: &MemberContext,
    change: ConsoleSessionCommand,
) -> Result<bool, AdminError> {
    if !can_commit(node) {
        return Ok(false);
    }
    let proposed = node.log.propose(command(change));
    match tokio::time::timeout(SIGN_IN_TIMEOUT, proposed).await {
        Ok(Ok(Outcome::Refused(why))) => Err(refused(&why)),
        Ok(Ok(_)) => Ok(true),
        Ok(Err(_)) | Err(_) => Ok(false),
    }
}

/// Has a session or code removed when the majority returns.
fn end_later(node: &MemberContext, digest: Digest) -> Result<(), AdminError> {
    let end = command(ConsoleSessionCommand::End(digest));
    let proposed = node.replica.propose_lazy(vec![end]);
    proposed.map_err(|error| AdminError::Unavailable(error.to_string()))
}

/// Gives a session or code a new secret and lifetime, and returns the secret.
pub(super) fn issue(session: &mut ConsoleSession, now: UnixMillis, lifetime: Duration) -> String {
    let secret = secrets::new_secret(match session.kind {
        ConsoleSessionKind::Code => CODE_PREFIX,
        ConsoleSessionKind::Person | ConsoleSessionKind::Token => SESSION_PREFIX,
    });
    let until = now + lifetime;
    session.created = now;
    session.token.digest = secrets::digest_of(&secret);
    session.token.until = session.credential_until.map_or(until, |end| end.min(until));
    secret
}

/// Like [`issue`], for a restricted session or code. An attempt to commit it may still succeed, so
/// the secret of that attempt must never be shown.
fn issue_restricted(session: &mut ConsoleSession, now: UnixMillis, lifetime: Duration) -> String {
    session.token.role = ApiRole::Reader;
    issue(session, now, lifetime.min(RESTRICTED_LIFETIME))
}

/// A session or code that depends on a caller's credential, and has yet to be issued.
fn derived(
    node: &MemberContext,
    from: &Caller,
    (kind, name, role): (ConsoleSessionKind, &str, ApiRole),
) -> ConsoleSession {
    let inviter = from.session.as_ref().map(|found| &found.session);
    let inviters = inviter.into_iter();
    let inviters = inviters.flat_map(|s| s.inviters.iter().chain([&s.name]).cloned());
    ConsoleSession {
        kind,
        name: name.to_owned(),
        created: now(node),
        token: from.child(Digest::default(), role, now(node)),
        credential_until: from.credential_until(node),
        inviters: inviters.collect(),
        provider: None,
    }
}

/// The holder's name in the audit log.
fn holder(session: &ConsoleSession) -> String {
    match session.kind {
        ConsoleSessionKind::Token => format!("token {}", session.name),
        ConsoleSessionKind::Code | ConsoleSessionKind::Person => format!("person {}", session.name),
    }
}

/// Characters in the name of a session's holder.
pub(super) const MAX_PERSON_NAME: usize = 63;

/// Whether the name of a session's holder may have this character.
pub(super) fn is_name_letter(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || "-._@".contains(letter)
}

fn check_name(name: &str) -> Result<(), AdminError> {
    match (1..=MAX_PERSON_NAME).contains(&name.len()) && name.chars().all(is_name_letter) {
        true => Ok(()),
        false => Err(AdminError::field(
            "name",
            "expected up to 63 letters, digits and \"-._@\"",
        )),
    }
}

impl Access {
    /// Reads the committed sessions, and reads or changes the restricted ones.
    fn with_sessions<R>(&self, work: impl FnOnce(&ConsoleSessions, &mut Restricted) -> R) -> R {
        let now = now(&self.node);
        let mut restricted = self.restricted.lock();
        self.node.replica.read(|state| {
            restricted.follow(state.console_sessions(), now);
            work(state.console_sessions(), &mut restricted)
        })
    }

    fn change_restricted(&self, change: &ConsoleSessionCommand) -> Result<(), AdminError> {
        let now = now(&self.node);
        let applied = self.restricted.lock().sessions.apply(change, now);
        applied.map_err(|why| refused(&why))
    }

    fn find(&self, digest: &Digest) -> Option<Found> {
        self.with_sessions(|committed, restricted| {
            let local = restricted.sessions.get(digest);
            Some(Found {
                session: local.or(committed.get(digest))?.clone(),
                is_restricted: local.is_some(),
            })
        })
    }

    /// The reason why a session or code is not valid.
    fn session_refusal(&self, session: &ConsoleSession) -> Option<String> {
        if let Some((subject, _)) = session.provider.as_deref() {
            let policy = self.node.policy();
            let mut providers = policy.access.providers.iter();
            if !providers.any(|known| known.issuer == subject.issuer && gives_roles(known)) {
                return Some("has ended with its provider".into());
            }
        }
        match self.node.replica.read(|s| s.has_parent_of(&session.token)) {
            true => tokens::refusal(&self.node, self.tls.as_deref(), &session.token),
            false => Some("has ended with its token".into()),
        }
    }

    pub(super) fn session_caller(&self, found: Found) -> Caller {
        let session = &found.session;
        let named = Caller::named(holder(session), session.token.role);
        Caller {
            expires_at_ms: Some(shown(&self.node, session.token.until)),
            chain: session.token.chain.clone(),
            token: session.token.parent,
            session: Some(found),
            ..named
        }
    }

    /// The caller that the token of a session, or an API token, stands for now.
    pub(super) fn bearer(&self, digest: &Digest) -> Result<Caller, AdminError> {
        let found = self.find(digest);
        let Some(found) = found.filter(|f| f.session.kind != ConsoleSessionKind::Code) else {
            return tokens::bearer(&self.node, self.tls.as_deref(), digest);
        };
        match self.session_refusal(&found.session) {
            Some(why) => Err(AdminError::Unauthenticated(format!("the session {why}"))),
            None => Ok(self.session_caller(found)),
        }
    }

    /// Why a caller's session is restricted; empty if it is not.
    pub(crate) fn restriction_of(&self, caller: &Caller) -> String {
        let restricted = caller.session.as_ref().filter(|found| found.is_restricted);
        restricted.map_or_else(String::new, |_| restriction(&self.node))
    }

    pub(crate) async fn create_code(
        &self,
        request: CreateSignInCodeRequest,
        creator: Caller,
    ) -> Result<CreateSignInCodeResponse, AdminError> {
        let node = &*self.node;
        check_name(&request.name)?;
        let lifetime = match request.valid_for {
            0 => CODE_LIFETIME,
            seconds => Duration::from_secs(seconds),
        };
        if lifetime > MAX_CODE_LIFETIME {
            return Err(AdminError::field("valid_for", "expected at most a week"));
        }
        let role = role_from_proto(request.role())?;
        let wanted = (ConsoleSessionKind::Code, request.name.as_str(), role);
        let mut code = derived(node, &creator, wanted);
        let mut secret = issue(&mut code, now(node), lifetime);
        let new = code.clone();
        let source = creator.session_digest();
        let mut restricted = String::new();
        if !try_commit(node, ConsoleSessionCommand::Add { new, source }).await? {
            secret = issue_restricted(&mut code, now(node), lifetime);
            let new = code.clone();
            let source = None;
            self.change_restricted(&ConsoleSessionCommand::Add { new, source })?;
            restricted = restriction(node);
        }
        Ok(CreateSignInCodeResponse {
            code: secret,
            expires_at_ms: shown(node, code.token.until),
            restriction: restricted,
        })
    }

    /// Exchanges a code or an API token for a session. An unknown credential causes no commit.
    pub(crate) async fn sign_in(
        &self,
        mut call: Call,
        credential: &str,
    ) -> Result<SignInResponse, AdminError> {
        let digest = secrets::digest_of(credential.trim());
        let started = self.start_session(digest).await;
        if let (Err(error), Some(from)) = (&started, call.from) {
            self.log_refusal(from, &format_args!("sign-in: {error}"));
        }
        let (token, found) = started?;
        let expires_at_ms = shown(&self.node, found.session.token.until);
        let result = match found.is_restricted {
            true => restriction(&self.node),
            false => "done".to_owned(),
        };
        call.caller = self.session_caller(found);
        audit::signed_in_or_out(&self.node, &call, &result);
        Ok(SignInResponse {
            token,
            expires_at_ms,
        })
    }

    /// The session that a credential gives, not yet issued, and the code that it comes from.
    fn session_for(&self, digest: &Digest) -> Result<(ConsoleSession, Option<Found>), AdminError> {
        let refuse = |why: &str| Err(AdminError::Unauthenticated(why.to_owned()));
        let Some(code) = self.find(digest) else {
            let is_token = |state: &State| state.api_tokens().any(|(_, t)| t.digest == *digest);
            if !self.node.replica.read(is_token) {
                return refuse("the code or token is unknown, was used already, or was revoked");
            }
            let token = tokens::bearer(&self.node, self.tls.as_deref(), digest)?;
            let name = token.name.strip_prefix("token ").unwrap_or(&token.name);
            let wanted = (ConsoleSessionKind::Token, name, token.role);
            return Ok((derived(&self.node, &token, wanted), None));
        };
        if code.session.kind != ConsoleSessionKind::Code {
            return refuse("a session cannot sign in: use a sign-in code or an API token");
        }
        if self.restricted.lock().spent.contains_key(digest) {
            return refuse("the code was used already");
        }
        if let Some(why) = self.session_refusal(&code.session) {
            return refuse(&format!("the code {why}"));
        }
        let session = ConsoleSession {
            kind: ConsoleSessionKind::Person,
            ..code.session.clone()
        };
        Ok((session, Some(code)))
    }

    async fn start_session(&self, credential: Digest) -> Result<(String, Found), AdminError> {
        let node = &*self.node;
        let (mut session, code) = self.session_for(&credential)?;
        let source = code.as_ref().map(|_| credential);
        let is_local_code = code.is_some_and(|code| code.is_restricted);
        let mut secret = issue(&mut session, now(node), SESSION_LIFETIME);
        let new = session.clone();
        let is_restricted =
            is_local_code || !try_commit(node, ConsoleSessionCommand::Add { new, source }).await?;
        if is_restricted {
            let now = now(node);
            secret = issue_restricted(&mut session, now, SESSION_LIFETIME);
            let new = session.clone();
            if source.is_some() && !is_local_code {
                let spent = self.restricted.lock().spend(credential, new, now);
                spent.map_err(|why| refused(&why))?;
                // If this is lost, the code can still be committed only once.
                let _ = end_later(node, credential);
            } else {
                self.change_restricted(&ConsoleSessionCommand::Add { new, source })?;
            }
        }
        let found = Found {
            session,
            is_restricted,
        };
        Ok((secret, found))
    }

    pub(crate) async fn sign_out(&self, call: &Call) -> Result<SignOutResponse, AdminError> {
        let none = || AdminError::Refused("the caller has no session".into());
        let found = call.caller.session.as_ref().ok_or_else(none)?;
        let node = &*self.node;
        let digest = found.session.token.digest;
        if found.is_restricted {
            self.change_restricted(&ConsoleSessionCommand::End(digest))?;
        } else if !try_commit(node, ConsoleSessionCommand::End(digest)).await? {
            end_later(node, digest)?;
            let late = "no quorum: the session ends if the quorum returns";
            audit::signed_in_or_out(node, call, late);
            return Err(AdminError::TimedOut(late.into()));
        }
        audit::signed_in_or_out(node, call, "done");
        Ok(SignOutResponse {})
    }

    /// The committed and the restricted sessions and codes that have not expired.
    fn unexpired(&self) -> Vec<ConsoleSession> {
        let now = now(&self.node);
        self.with_sessions(|committed, restricted| {
            let all = committed.valid(now).chain(restricted.sessions.valid(now));
            all.cloned().collect()
        })
    }

    pub(crate) fn list_sessions(&self) -> ListSessionsResponse {
        let mut all = self.unexpired();
        all.sort_by(|a, b| (&a.name, a.created).cmp(&(&b.name, b.created)));
        let sessions = all.into_iter().map(|session| Session {
            role: role_to_proto(session.token.role).into(),
            created_ms: shown(&self.node, session.created),
            expires_at_ms: shown(&self.node, session.token.until),
            unused_code: session.kind == ConsoleSessionKind::Code,
            name: session.name,
            creator: session.token.creator,
        });
        ListSessionsResponse {
            sessions: sessions.collect(),
        }
    }

    pub(crate) async fn revoke_sessions(
        &self,
        RevokeSessionsRequest { name }: RevokeSessionsRequest,
    ) -> Result<RevokeSessionsResponse, AdminError> {
        check_name(&name)?;
        let ending = |session: &ConsoleSession| session.depends_on(&name);
        let node = &*self.node;
        let tokens = node.replica.read(|state| state.tokens_made_by(&name));
        let count = self.unexpired().into_iter().filter(ending).count() + tokens;
        if count == 0 {
            let none = format!("{name} has no session and no sign-in code, and has made no token");
            return Err(AdminError::NotFound(none));
        }
        let change = ConsoleSessionCommand::Revoke(name.clone());
        self.change_restricted(&change)?;
        let now = now(node);
        if tokens > 0 || self.with_sessions(|committed, _| committed.valid(now).any(ending)) {
            evergate_api::commit(node, command(change)).await?;
        }
        Ok(RevokeSessionsResponse {
            count: count.try_into().unwrap_or(u32::MAX),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: UnixMillis = UnixMillis(1000);

    fn session(kind: ConsoleSessionKind) -> ConsoleSession {
        let root = Caller::named("uid 0".into(), ApiRole::Administrator);
        ConsoleSession {
            kind,
            name: "alice".into(),
            created: NOW,
            token: root.child([1; 32], ApiRole::Administrator, NOW + CODE_LIFETIME),
            credential_until: None,
            inviters: Default::default(),
            provider: None,
        }
    }

    #[test]
    fn a_session_never_outlasts_its_credential() {
        let mut new = session(ConsoleSessionKind::Person);
        let secret = issue(&mut new, NOW, SESSION_LIFETIME);
        assert!(secret.starts_with(SESSION_PREFIX));
        assert_eq!(new.token.digest, secrets::digest_of(&secret));
        assert_eq!(new.token.until, NOW + SESSION_LIFETIME);
        new.credential_until = Some(UnixMillis(2000));
        issue(&mut new, NOW, SESSION_LIFETIME);
        assert_eq!(new.token.until, UnixMillis(2000));
    }

    #[test]
    fn without_a_commit_a_code_gives_one_reader_until_the_code_is_gone() {
        let mut committed = ConsoleSessions::default();
        let mut restricted = Restricted::default();
        let new = session(ConsoleSessionKind::Code);
        let source = None;
        let code = new.token.digest;
        let change = ConsoleSessionCommand::Add { new, source };
        committed.apply(&change, NOW).unwrap();
        let mut new = session(ConsoleSessionKind::Person);
        let digest = secrets::digest_of(&issue_restricted(&mut new, NOW, SESSION_LIFETIME));
        assert_eq!(new.token.role, ApiRole::Reader);
        assert_eq!(new.token.until, NOW + RESTRICTED_LIFETIME);
        restricted.spend(code, new.clone(), NOW).unwrap();
        assert!(restricted.spend(code, new, NOW).is_err());
        restricted.follow(&committed, NOW);
        assert!(restricted.sessions.get(&digest).is_some());
        committed
            .apply(&ConsoleSessionCommand::End(code), NOW)
            .unwrap();
        restricted.follow(&committed, NOW);
        assert!(restricted.sessions.get(&digest).is_none() && restricted.spent.is_empty());
    }

    #[test]
    fn a_name_cannot_pose_as_another_caller() {
        assert!(check_name("alice_b@example.org").is_ok());
        for name in ["", "uid 0", "<b>", &"a".repeat(64)] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }
}
