//! The sessions of people at the portal.

use super::PortalApi;
use crate::{
    accounts,
    tokens::{ShownToken, TokenKind},
};
use evergate_api::AdminError;
use evergate_catalog::log;
use evergate_proto::admin::{Person, SignInResponse};
use evergate_state::{PeopleCommand, PortalSession, SignInProof};
use std::{net::SocketAddr, time::Duration};
use tokio::sync::OwnedSemaphorePermit;

evergate_catalog::limits! {
    /// Lifetime of a session at the portal. A session can add devices, so it is shorter than a
    /// sign-in.
    const PORTAL_SESSION_LIFETIME: Duration = Duration::from_secs(3600);
}

impl PortalApi {
    /// Uses up a proof that has been checked, and starts a session.
    pub(super) async fn start_session(
        &self,
        user: &str,
        proof: SignInProof,
        from: SocketAddr,
    ) -> Result<SignInResponse, AdminError> {
        let now = self.clock().now();
        self.sign_ins.pass(user, now)?;
        let by = match proof {
            SignInProof::Invitation { .. } => "invitation",
            SignInProof::Code { .. } => "password",
            SignInProof::Provider { .. } => "provider",
        };
        let (token, digest) = TokenKind::Session.issue(user);
        let until = now + PORTAL_SESSION_LIFETIME;
        let change = PeopleCommand::SignIn(proof, PortalSession { digest, until });
        self.change_account(user, change).await?;
        log!(PersonSignedIn, user, %from, by, "a person has signed in");
        Ok(SignInResponse {
            token,
            expires_at_ms: self.clock().shown(until),
        })
    }

    /// Checks a session, and gives its call a slot.
    pub(super) async fn authenticate(
        &self,
        session: &ShownToken,
    ) -> Result<OwnedSemaphorePermit, AdminError> {
        self.settings()?;
        let ShownToken { user, digest } = session;
        let found = self.find(|state, now| {
            let mut sessions = state.account(user)?.sessions.iter();
            let known = sessions.find(|known| known.digest == *digest)?;
            Some(known.until > now && state.is_signed_in(user, now) && state.may_sign_in(user, now))
        });
        match !user.is_empty() && found.await == Some(true) {
            true => self.with_session.take(),
            false => Err(AdminError::Unauthenticated(
                "the session has ended: sign in again".into(),
            )),
        }
    }

    pub(super) async fn person(&self, session: &ShownToken) -> Result<Person, AdminError> {
        let _slot = self.authenticate(session).await?;
        accounts::get(&self.node, &session.user)
    }

    pub(super) async fn end_session(
        &self,
        session: &ShownToken,
        from: SocketAddr,
    ) -> Result<(), AdminError> {
        let _slot = self.authenticate(session).await?;
        let user = session.user.as_str();
        let change = PeopleCommand::SignOut(session.digest);
        self.change_account(user, change).await?;
        log!(PersonSignedOut, user, %from, "a person has signed out");
        Ok(())
    }
}
