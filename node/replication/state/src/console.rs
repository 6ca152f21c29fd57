//! Sign-in codes and sessions of the web console. Each is an [`ApiToken`] with a holder.

use crate::{
    api_tokens::ApiToken,
    calendar::TokenExpiries,
    command::{Outcome, Refusal},
    limits::{MAX_CONSOLE_INVITERS, MAX_CONSOLE_SESSIONS, MAX_CONSOLE_SESSIONS_EACH, MAX_NAME},
    people::{ProviderGrant, Subject, TokenDigest},
    state::State,
};
use evergate_model::UnixMillis;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What a [`ConsoleSession`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConsoleSessionKind {
    /// A sign-in code that has not been used. It is no bearer token.
    Code,
    /// A session that began with a sign-in code, or at an OpenID provider.
    Person,
    /// A session that began with an API token.
    Token,
}

/// A session, or the code that will start one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsoleSession {
    /// Whether this is a code, or how the session began.
    pub kind: ConsoleSessionKind,
    /// The name of the person, or of the API token that signed in.
    pub name: String,
    /// Creation time, on the cluster's clock.
    pub created: UnixMillis,
    /// The digest, role and expiry time. `parent` and `chain` name the underlying credential, which
    /// is an API token or a certificate, and never another session.
    pub token: ApiToken,
    /// Expiry time of the underlying credential, if it has one.
    pub credential_until: Option<UnixMillis>,
    /// The names of the sessions that created the code, directly or indirectly.
    pub inviters: BTreeSet<String>,
    /// The sign-in at an OpenID provider with which the session began, without a refresh token.
    pub provider: Option<Box<(Subject, ProviderGrant)>>,
}

impl ConsoleSession {
    /// Whether [`ConsoleSessionCommand::Revoke`] with this name ends the session or code.
    pub fn depends_on(&self, name: &str) -> bool {
        self.name == name || self.inviters.contains(name)
    }
}

/// A change of [`ConsoleSessions`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "the command has it in a box")]
pub enum ConsoleSessionCommand {
    /// Adds a code or a session.
    Add {
        /// The code or session.
        new: ConsoleSession,
        /// The digest of the code or session that it comes from, which must still be valid. A code
        /// is used up.
        source: Option<[u8; 32]>,
    },
    /// Removes the session or code with this digest.
    End([u8; 32]),
    /// Removes the sessions and codes that [depend on](ConsoleSession::depends_on) this name.
    Revoke(String),
    /// Adds a session that began at an OpenID provider, and uses up the nonce of its ID token.
    AddOnce(Box<ConsoleSession>, (TokenDigest, UnixMillis)),
}

/// Sessions and codes by digest. Expired ones stay until the next one is added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsoleSessions(BTreeMap<[u8; 32], ConsoleSession>);

impl ConsoleSessions {
    /// The session or code with this digest.
    pub fn get(&self, digest: &[u8; 32]) -> Option<&ConsoleSession> {
        self.0.get(digest)
    }

    /// The sessions and codes that have not expired.
    pub fn valid(&self, now: UnixMillis) -> impl Iterator<Item = &ConsoleSession> {
        self.0.values().filter(move |known| known.token.until > now)
    }

    /// The expiry times of the sessions and codes, and of their credentials.
    pub(crate) fn token_expiries(&mut self) -> impl Iterator<Item = TokenExpiries<'_>> {
        let all = self.0.values_mut();
        all.map(|known| {
            let both = std::iter::once(&mut known.token.until).chain(&mut known.credential_until);
            (known.token.digest, both.collect())
        })
    }

    /// Carries out a change.
    ///
    /// # Errors
    /// If the source of an addition has ended, or a limit is reached. Nothing has changed then.
    pub fn apply(
        &mut self,
        change: &ConsoleSessionCommand,
        now: UnixMillis,
    ) -> Result<(), Refusal> {
        match change {
            ConsoleSessionCommand::Add { new, source } => {
                return self.add(new, source.as_ref(), now);
            }
            ConsoleSessionCommand::AddOnce(new, _) => return self.add(new, None, now),
            ConsoleSessionCommand::End(digest) => self.0.retain(|known, _| known != digest),
            ConsoleSessionCommand::Revoke(name) => {
                self.0.retain(|_, known| !known.depends_on(name))
            }
        }
        Ok(())
    }

    fn add(
        &mut self,
        new: &ConsoleSession,
        source: Option<&[u8; 32]>,
        now: UnixMillis,
    ) -> Result<(), Refusal> {
        if new.name.len() > MAX_NAME || new.inviters.len() > MAX_CONSOLE_INVITERS {
            return Err(Refusal::Limit("people who have invited each other in turn"));
        }
        let mut replaced = Vec::new();
        if let Some(digest) = source {
            let source = self.get(digest).filter(|known| known.token.until > now);
            if source.ok_or(Refusal::ConsoleSessionEnded)?.kind == ConsoleSessionKind::Code {
                replaced.push(*digest);
            }
        }
        // Each role has its own places, and a holder displaces only the holder's own oldest.
        let of_role = || self.valid(now).filter(|s| s.token.role == new.token.role);
        let own = || of_role().filter(|s| s.kind == new.kind && s.name == new.name);
        if own().count() >= MAX_CONSOLE_SESSIONS_EACH {
            replaced.extend(own().min_by_key(|s| s.created).map(|s| s.token.digest));
        }
        let staying = of_role().filter(|s| !replaced.contains(&s.token.digest));
        if staying.count() >= MAX_CONSOLE_SESSIONS {
            return Err(Refusal::Limit("sessions and sign-in codes of this role"));
        }
        self.0
            .retain(|digest, known| known.token.until > now && !replaced.contains(digest));
        self.0.insert(new.token.digest, new.clone());
        Ok(())
    }

    /// Removes the sessions and codes whose underlying credential is this API token.
    pub(crate) fn end_with_token(&mut self, digest: [u8; 32]) {
        self.0.retain(|_, known| known.token.parent != Some(digest));
    }
}

impl State {
    /// The sessions and sign-in codes of the console.
    pub fn console_sessions(&self) -> &ConsoleSessions {
        &self.body.console
    }

    /// Whether the API token that a token depends on, if any, has not been revoked.
    pub fn has_parent_of(&self, token: &ApiToken) -> bool {
        let exists = |parent| self.api_tokens().any(|(_, known)| known.digest == parent);
        token.parent.is_none_or(exists)
    }

    pub(crate) fn change_console(
        &mut self,
        change: &ConsoleSessionCommand,
    ) -> Result<Outcome, Refusal> {
        if let ConsoleSessionCommand::Add { new, .. } = change
            && !self.has_parent_of(&new.token)
        {
            return Err(Refusal::ConsoleSessionEnded);
        }
        let now = self.clock();
        if let ConsoleSessionCommand::AddOnce(_, nonce) = change {
            self.check_nonce(nonce)?;
            self.body.console.apply(change, now)?;
            self.keep_nonce(nonce);
        } else {
            self.body.console.apply(change, now)?;
        }
        if let ConsoleSessionCommand::Revoke(name) = change {
            self.end_orphans(Some(name));
        }
        Ok(Outcome::Applied)
    }
}
