//! OpenID Connect Back-Channel Logout 1.0.

use crate::{
    OidcError, Providers, Times,
    claims::Claims,
    following::{refusal, select_accounts},
    refused, require,
};
use evergate_catalog::log;
use evergate_handle::MemberHandle;
use evergate_ike::policy::AccessPolicy;
use evergate_state::{Account, Command, ConsoleSessionCommand, ProviderGrant, Subject};
use jsonwebtoken::dangerous::insecure_decode_claims;
use serde_json::Value;
use std::time::Duration;
use tokio::time::timeout;

evergate_catalog::limits! {
    /// Bytes of a logout token. Anybody may send one.
    const MAX_LOGOUT_TOKEN: usize = 16_384;

    /// Time that a logout by an OpenID provider waits for the majority. Providers do not wait long.
    const LOGOUT_TIMEOUT: Duration = Duration::from_secs(5);
}

/// A provider's statement that a session, or all sessions of a person, have ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Logout {
    /// The claim `iss`.
    pub issuer: String,
    /// The claim `sub`.
    pub subject: Option<String>,
    /// The claim `sid`.
    pub session: Option<String>,
    /// The claim `iat`, in seconds on the provider's clock.
    pub issued_at: u64,
}

impl Logout {
    /// Whether this logout ends a sign-in. It ends none of a later second, so a replay does no
    /// harm.
    pub(crate) fn ends(&self, subject: &Subject, grant: &ProviderGrant) -> bool {
        let is_meant = match (&self.session, &grant.session) {
            (Some(ended), Some(own)) => ended == own,
            _ => self.subject.is_some(),
        };
        is_meant
            && self.issuer == subject.issuer
            && self.subject.as_ref().is_none_or(|id| *id == subject.id)
            && grant.issued_at <= self.issued_at
    }
}

impl Providers {
    /// Checks a logout token (§2.6).
    ///
    /// # Errors
    /// If the token is not a valid logout token of a configured provider, or that provider's keys
    /// cannot be had.
    pub async fn logout(
        &self,
        access: &AccessPolicy,
        token: &str,
        times: Times,
    ) -> Result<Logout, OidcError> {
        require(token.len() <= MAX_LOGOUT_TOKEN, "the token is too long")?;
        // The unverified claims only select the keys.
        let claimed = Claims(insecure_decode_claims::<Value>(token).unwrap_or_default());
        let provider = access.providers.iter().find(|known| claimed.is_for(known));
        let provider = provider.ok_or_else(|| refused("the token is from no known provider"))?;
        claimed.check_logout_token(provider, times.calendar)?;
        let claims = self.signed_claims(provider, token).await?;
        Ok(Logout {
            issuer: provider.issuer.clone(),
            subject: claims.text("sub").map(str::to_owned),
            session: claims.text("sid").map(str::to_owned),
            issued_at: claims.check_logout_token(provider, times.calendar)?,
        })
    }
}

/// Ends the sign-ins at the portal and the sessions of the console that a logout means. If there
/// are none, nothing is committed.
///
/// # Errors
/// If the end is not known to be committed.
pub async fn end_sign_ins(node: &MemberHandle, logout: &Logout) -> Result<(), OidcError> {
    let ended = |user: &str, account: &Account| {
        let sign_in = account.sign_in.as_ref()?;
        let is_ended = logout.ends(account.subject()?, sign_in.grant.as_ref()?);
        is_ended.then(|| (user.to_owned(), sign_in.at))
    };
    let people = match logout.subject.clone() {
        Some(id) => Vec::from_iter(node.replica.read(|state| {
            let issuer = logout.issuer.clone();
            let user = state.user_of_subject(&Subject { issuer, id })?;
            ended(user, state.account(user)?)
        })),
        None => select_accounts(node, ended).await,
    };
    let now = node.clock.now();
    let mut commands = node.replica.read(|state| {
        let sessions = state.console_sessions().valid(now).filter(|session| {
            let origin = session.provider.as_deref();
            origin.is_some_and(|(subject, grant)| logout.ends(subject, grant))
        });
        let changes =
            sessions.map(|session| Box::new(ConsoleSessionCommand::End(session.token.digest)));
        Vec::from_iter(changes.map(Command::ChangeConsole))
    });
    for (user, at) in &people {
        let change = Box::new(refusal(node, *at));
        commands.push(Command::ChangePeople(user.clone(), change));
    }
    if commands.is_empty() {
        return Ok(());
    }
    let Ok(Ok(_)) = timeout(LOGOUT_TIMEOUT, node.replica.propose(commands)).await else {
        return Err(OidcError::Unavailable(
            "the cluster cannot record the logout at present".into(),
        ));
    };
    for (user, _) in &people {
        log!(
            SignInEndedByProvider,
            user = user.as_str(),
            "the sign-in of {user} has ended: back-channel logout"
        );
    }
    Ok(())
}
