//! Sign-ins at OpenID providers: the step from a verified ID token to a user.

use super::PortalApi;
use evergate_api::AdminError;
use evergate_ike::{
    identity::{IdPattern, Identity},
    policy::{Policy, is_device_name, names_in, user_identity, user_name},
};
use evergate_model::portal::{OidcProvider, Portal};
use evergate_oidc::{OidcError, Purpose, Times, Verified};
use evergate_proto::admin::{
    BeginProviderSignInResponse, FinishProviderSignInRequest, SignInResponse,
};
use evergate_state::{MAX_NAME, PeopleCommand, SignInProof, State};
use std::net::SocketAddr;

/// Whether a provider admits anybody to the portal, and not only to the console.
pub(crate) fn serves_portal(provider: &OidcProvider) -> bool {
    let admission = &provider.admission;
    admission.everybody || !admission.groups.is_empty() || !admission.domains.is_empty()
}

pub(crate) fn redirect_uri(portal: &Portal) -> String {
    format!("{}/oidc/callback", portal.url)
}

fn denied(error: OidcError) -> AdminError {
    match error {
        OidcError::Refused(why) => AdminError::Denied(why),
        OidcError::Unavailable(why) => AdminError::Unavailable(why),
    }
}

impl PortalApi {
    pub(super) async fn begin_at_provider(
        &self,
        name: &str,
    ) -> Result<BeginProviderSignInResponse, AdminError> {
        let uri = redirect_uri(&self.settings()?);
        let policy = self.node.policy();
        let provider = policy.access.provider(name).filter(|p| serves_portal(p));
        let unknown = || AdminError::NotFound("there is no such provider".into());
        let provider = provider.ok_or_else(unknown)?;
        let _slot = self.at_provider.take()?;
        let providers = &self.providers;
        let now = self.clock().now();
        let begun = providers.begin(provider, &uri, now).await;
        // Anybody can get here. The doctor tells the operator the cause.
        let begun = begun.map_err(|_| {
            AdminError::Unavailable(format!(
                "the provider {name} cannot be used at the moment: ask your administrator"
            ))
        })?;
        Ok(BeginProviderSignInResponse {
            url: begun.url,
            transaction: begun.transaction,
        })
    }

    /// Exchanges the provider's code for a verified ID token.
    pub(super) async fn verify(
        &self,
        request: &FinishProviderSignInRequest,
    ) -> Result<Verified, AdminError> {
        let uri = redirect_uri(&self.settings()?);
        let policy = self.node.policy();
        let _slot = self.at_provider.take()?;
        let finished = self.providers.finish(
            &policy.access,
            Purpose::Portal(&uri),
            &request.transaction,
            &request.query,
            self.times(),
        );
        finished.await.map_err(denied)
    }

    /// Signs in the person whom a provider has vouched for.
    pub(super) async fn admit(
        &self,
        person: Verified,
        from: SocketAddr,
    ) -> Result<SignInResponse, AdminError> {
        let _slot = self.with_session.take()?;
        let is_admitted = person.is_admitted.map_err(|why| {
            let provider = &person.provider;
            AdminError::Denied(format!("{provider} {why}: ask your administrator"))
        })?;
        if !is_admitted {
            let now = self.clock().now();
            let admitted = self.node.replica.read(|state| {
                let user = state.user_of_subject(&person.subject)?;
                state.account(user)?;
                (!state.is_shut_out(user, now)).then(|| user.clone())
            });
            if let Some(user) = admitted {
                self.change_account(&user, PeopleCommand::ShutOut(None))
                    .await?;
            }
            return Err(AdminError::Denied(format!(
                "your account at {} is not admitted to this VPN: ask your administrator",
                person.provider
            )));
        }
        // A person can take the scope for it out of the request, so as never to be checked.
        let policy = self.node.policy();
        let provider = policy.access.provider(&person.provider);
        if person.grant.refresh_token.is_none() && provider.is_none_or(|p| p.require_refresh_token)
        {
            return Err(AdminError::Denied(format!(
                "{} has not allowed the VPN to check your account later. Try again, and give your \
                 consent; or ask your administrator, who must allow refresh tokens at the provider, \
                 or set require_refresh_token = false",
                person.provider
            )));
        }
        let user = self.node.replica.read(|state| user_of(state, &person))?;
        let proof = SignInProof::Provider {
            subject: person.subject,
            groups: person.groups,
            nonce: person.nonce,
            grant: person.grant,
        };
        self.start_session(&user, proof, from).await
    }

    pub(super) async fn log_out(&self, token: &str) -> Result<(), AdminError> {
        self.settings()?;
        let _slot = self.logging_out.take()?;
        let policy = self.node.policy();
        let providers = &self.providers;
        let invalid = |error| match error {
            OidcError::Refused(why) => AdminError::Invalid(why),
            OidcError::Unavailable(why) => AdminError::Unavailable(why),
        };
        let logout = providers.logout(&policy.access, token, self.times()).await;
        let logout = logout.map_err(invalid)?;
        let ended = evergate_oidc::end_sign_ins(&self.node, &logout).await;
        ended.map_err(invalid)
    }

    fn times(&self) -> Times {
        Times {
            cluster: self.clock().now(),
            calendar: self.clock().calendar(),
        }
    }
}

/// The user of a known subject, whatever the name claim says now; or else a name that is free.
pub(crate) fn user_of(state: &State, person: &Verified) -> Result<String, AdminError> {
    if let Some(user) = state.user_of_subject(&person.subject) {
        return Ok(user.clone());
    }
    let refusal = |why: String| AdminError::Denied(format!("{why}: ask your administrator"));
    let claimed = person
        .name
        .as_ref()
        .map_err(|why| refusal(format!("{} {why}", person.provider)))?;
    match new_name(claimed) {
        None => Err(refusal(format!("{claimed:?} cannot be a user name"))),
        Some(name) if state.user(&name).is_some() || is_site(state.policy(), &name) => Err(
            refusal(format!("the user name {name:?} belongs to another account")),
        ),
        Some(name) => Ok(name),
    }
}

/// Whether a connection or a key is for the peer of this name, which removing the user would bar.
fn is_site(policy: &Policy, name: &str) -> bool {
    let of_connections = policy.connections.iter().map(|c| &c.remote_id);
    let mut all = of_connections.chain(policy.secrets.iter().flat_map(|secret| &secret.ids));
    all.any(|pattern| match pattern {
        IdPattern::Exact(id) => names_in(id).iter().any(|own| own == name),
        _ => false,
    })
}

/// The user name for a claim, unless the name could stand for a device, a certificate or a host.
fn new_name(claimed: &str) -> Option<String> {
    // Other characters may be invisible, or mean something to a shell or in a pattern.
    let is_letter = |c: char| c.is_alphanumeric() || "@.-_+' ".contains(c);
    let is_readable = claimed.starts_with(char::is_alphanumeric) && claimed.chars().all(is_letter);
    let name = user_name(claimed).filter(|_| is_readable)?;
    // The Kelvin sign in lower case is "k", which would give the name of somebody else.
    let is_disguised = name.is_ascii() && !claimed.is_ascii();
    let is_plain = matches!(user_identity(&name), Identity::Fqdn(_) | Identity::Email(_));
    (is_plain && !is_disguised && !is_device_name(&name) && name.len() <= MAX_NAME).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_gives_only_the_name_of_a_person() {
        let name = new_name("Alice@Example.org");
        assert_eq!(name.as_deref(), Some("alice@example.org"));
        for claimed in [
            "",
            " alice",
            "corp\\alice",
            "a\nb",
            "Device-abcde23456",
            "CN=alice",
            "192.0.2.1",
            "2001:db8::1",
            "\u{212a}im",
            "a\u{200b}l@example.org",
            "a\u{202e}l",
            "*@example.org",
            "--help",
        ] {
            assert_eq!(new_name(claimed), None, "{claimed:?}");
        }
    }

    #[test]
    fn the_identity_of_a_site_is_no_name_for_a_person() {
        let secret = evergate_ike::policy::SharedSecret {
            name: "branch".into(),
            ids: vec![IdPattern::Exact(user_identity("branch@example.org"))],
            secret: Default::default(),
        };
        let policy = Policy {
            secrets: vec![secret].into(),
            ..Policy::default()
        };
        assert!(is_site(&policy, "branch@example.org") && !is_site(&policy, "al@example.org"));
    }
}
