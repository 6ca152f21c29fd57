//! Signing in to the console at an OpenID provider.

use super::{
    Access, Call,
    sessions::{self, Found, MAX_PERSON_NAME, is_name_letter},
};
use crate::access::audit;
use evergate_api::AdminError;
use evergate_oidc::{Purpose, Times, Verified};
use evergate_people::console_roles::{failed, gives_roles, role_of};
use evergate_proto::admin::{
    BeginProviderSignInRequest, BeginProviderSignInResponse, FinishProviderSignInRequest,
    ListProvidersResponse, SignInResponse,
};
use evergate_state::{
    ApiRole, ApiToken, ConsoleSession, ConsoleSessionCommand, ConsoleSessionKind, ProviderGrant,
};
use std::time::Duration;
use tonic::Code;

evergate_catalog::limits! {
    /// Lifetime of a session of the console that began at an OpenID provider. The provider is not
    /// asked about the person again meanwhile.
    const PROVIDER_SESSION_LIFETIME: Duration = Duration::from_secs(3600);
}

/// A name from a provider in the form that `ctl console revoke` takes.
fn session_name(claimed: &str) -> String {
    let letters = claimed.chars().take(MAX_PERSON_NAME);
    letters
        .map(|c| if is_name_letter(c) { c } else { '_' })
        .collect()
}

impl Access {
    pub(crate) fn list_providers(&self) -> ListProvidersResponse {
        let policy = self.node.policy();
        let all = policy.access.providers.iter().filter(|p| gives_roles(p));
        ListProvidersResponse {
            names: all.map(|provider| provider.name.clone()).collect(),
        }
    }

    pub(crate) async fn begin_at_provider(
        &self,
        request: BeginProviderSignInRequest,
    ) -> Result<BeginProviderSignInResponse, AdminError> {
        let policy = self.node.policy();
        let provider = policy.access.provider(&request.provider);
        let unknown = || AdminError::NotFound("no provider of this name gives roles".into());
        let mut provider = provider
            .filter(|p| gives_roles(p))
            .ok_or_else(unknown)?
            .clone();
        // A session needs no refresh token, and so the person needs to give no consent to one.
        provider.scopes.retain(|scope| scope != "offline_access");
        let now = sessions::now(&self.node);
        let begun = self.providers.begin(&provider, &request.redirect_uri, now);
        let begun = begun.await.map_err(failed)?;
        Ok(BeginProviderSignInResponse {
            url: begun.url,
            transaction: begun.transaction,
        })
    }

    /// Exchanges a provider's answer for a session. Only a person whom the provider has signed in
    /// causes a commit.
    pub(crate) async fn finish_at_provider(
        &self,
        mut call: Call,
        request: FinishProviderSignInRequest,
    ) -> Result<SignInResponse, AdminError> {
        let started = self.start_provider_session(&call, &request).await;
        if let (Err(error), Some(from)) = (&started, call.from) {
            self.log_refusal(from, &format_args!("sign-in: {error}"));
        }
        let (token, session) = started?;
        let expires_at_ms = sessions::shown(&self.node, session.token.until);
        let result = format!("done, at {}", session.token.creator);
        call.caller = self.session_caller(Found {
            session,
            is_restricted: false,
        });
        audit::signed_in_or_out(&self.node, &call, &result);
        Ok(SignInResponse {
            token,
            expires_at_ms,
        })
    }

    async fn start_provider_session(
        &self,
        call: &Call,
        request: &FinishProviderSignInRequest,
    ) -> Result<(String, ConsoleSession), AdminError> {
        let node = &*self.node;
        let policy = self.node.policy();
        let times = Times {
            cluster: sessions::now(node),
            calendar: node.clock.calendar(),
        };
        let access = &policy.access;
        let transaction = &request.transaction;
        let finished =
            self.providers
                .finish(access, Purpose::Console, transaction, &request.query, times);
        let person = finished.await.map_err(failed)?;
        let name = session_name(person.name.as_ref().unwrap_or(&person.subject.id));
        let provider = access.provider(&person.provider);
        let Some(role) = provider.and_then(|p| role_of(&p.console, &person.groups)) else {
            let why = format!("{name} is in no group that has a role at the console");
            if self.pass_denial(&call.caller.name).is_some() {
                audit::refused(node, call, &person.provider, Code::PermissionDenied, &why);
            }
            return Err(AdminError::Denied(why));
        };
        let nonce = person.nonce;
        let mut session = unissued(person, name, role, times);
        let token = sessions::issue(&mut session, sessions::now(node), PROVIDER_SESSION_LIFETIME);
        let change = ConsoleSessionCommand::AddOnce(Box::new(session.clone()), nonce);
        match sessions::try_commit(node, change).await? {
            true => Ok((token, session)),
            false => Err(AdminError::Unavailable(
                "no quorum: use a sign-in code or an API token, for a session that can read".into(),
            )),
        }
    }
}

/// A person's session, which has no secret and no lifetime yet.
fn unissued(person: Verified, name: String, role: ApiRole, times: Times) -> ConsoleSession {
    let grant = ProviderGrant {
        refresh_token: None,
        ..person.grant
    };
    ConsoleSession {
        kind: ConsoleSessionKind::Person,
        name,
        created: times.cluster,
        token: ApiToken {
            digest: [0; 32],
            role,
            until: times.cluster,
            creator: format!("provider {}", person.provider),
            parent: None,
            chain: Vec::new(),
        },
        credential_until: None,
        inviters: Default::default(),
        provider: Some(Box::new((person.subject, grant))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_from_a_provider_can_be_revoked() {
        assert_eq!(session_name("ann+b c@example.org"), "ann_b_c@example.org");
        assert_eq!(session_name(&"ü".repeat(99)).len(), MAX_PERSON_NAME);
    }
}
