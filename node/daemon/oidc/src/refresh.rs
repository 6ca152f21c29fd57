//! Asks a provider whether one sign-in still holds, by using its refresh token (OpenID Connect Core
//! 1.0 §12).

use crate::{
    Answer, OidcError, Providers, Undecided, Verified,
    claims::Claims,
    discovery::Discovered,
    refused,
    requests::{TokenFailure, Tokens},
};
use evergate_ike::policy::AccessPolicy;
use evergate_model::{Secret, UnixMillis, portal::OidcProvider};

/// What a provider says about a sign-in.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The sign-in holds, with these groups if the provider has described the person.
    Holds(Option<Vec<String>>),
    /// The sign-in has ended, for this reason.
    Ended(String),
    /// The provider describes a person whom its settings do not admit.
    NotAdmitted,
}

/// The result of a refresh.
pub(crate) struct Refreshed {
    /// A new refresh token. It must be kept even without a verdict: the former one may be spent.
    pub(crate) token: Option<Secret>,
    pub(crate) verdict: Result<Verdict, OidcError>,
    /// Whether UserInfo has named the groups, and there was no ID token.
    pub(crate) has_groups_from_userinfo: bool,
    answers: Vec<Answer>,
}

/// The question about one sign-in.
pub(crate) struct Question<'a> {
    pub(crate) access: &'a AccessPolicy,
    pub(crate) provider: &'a OidcProvider,
    /// The claim `sub` of the sign-in.
    pub(crate) subject: &'a str,
    /// See [`evergate_state::ProviderGrant::has_groups_from_userinfo`].
    pub(crate) has_groups_from_userinfo: bool,
}

impl Providers {
    /// Checks the sign-in of a test once, as the leader would, and adds to the person's answers.
    ///
    /// # Errors
    /// If there is no refresh token, or the provider's answer decides nothing.
    pub async fn refresh_once(
        &self,
        access: &AccessPolicy,
        provider: &OidcProvider,
        person: &mut Verified,
        calendar: UnixMillis,
    ) -> Result<Verdict, OidcError> {
        let token = person.grant.refresh_token.as_ref().ok_or_else(|| {
            refused("the provider has issued no refresh token: allow them there, and see scopes, offline_parameters and require_refresh_token")
        })?;
        let question = Question {
            access,
            provider,
            subject: &person.subject.id,
            has_groups_from_userinfo: person.grant.has_groups_from_userinfo,
        };
        let known = self.discover(provider).await?;
        let refreshed = question.ask(self, &known, token, calendar).await;
        person.answers.extend(refreshed.answers);
        refreshed.verdict
    }
}

impl Question<'_> {
    pub(crate) async fn ask(
        &self,
        providers: &Providers,
        known: &Discovered,
        token: &Secret,
        calendar: UnixMillis,
    ) -> Refreshed {
        let text = String::from_utf8_lossy(token.expose());
        let grant = [("grant_type", "refresh_token"), ("refresh_token", &*text)];
        let mut answers = Vec::new();
        let mut has_groups_from_userinfo = false;
        let (token, verdict) = match known.tokens(self.provider, &grant).await {
            Ok(tokens) => {
                let read = self.read(providers, known, &tokens, calendar, &mut answers);
                let verdict = read.await.and_then(|(claims, more)| match more {
                    Ok(more) => {
                        has_groups_from_userinfo = tokens.id.is_none()
                            && more.as_ref().is_some_and(|m| m.has_groups(self.provider));
                        self.judge(claims, more)
                    }
                    Err(error) => self.judge_by_token(claims, error),
                });
                (tokens.refresh.filter(|new| new != token), verdict)
            }
            Err(TokenFailure::GrantEnded(error)) => (
                None,
                Ok(Verdict::Ended(format!("the provider answers {error}"))),
            ),
            Err(TokenFailure::Other(error)) => (None, Err(error)),
        };
        Refreshed {
            token,
            verdict,
            has_groups_from_userinfo,
            answers,
        }
    }

    /// The claims of the ID token, which are empty if there was none, and the answer of UserInfo.
    async fn read(
        &self,
        providers: &Providers,
        known: &Discovered,
        tokens: &Tokens,
        calendar: UnixMillis,
        answers: &mut Vec<Answer>,
    ) -> Result<(Claims, Result<Option<Claims>, OidcError>), OidcError> {
        let mut claims = Claims::default();
        if let Some(token) = &tokens.id {
            claims = providers.signed_claims(self.provider, token).await?;
            claims.check_id_token(self.provider, calendar)?;
            answers.push(Answer::of_token("ID token of the refresh", &claims));
        }
        let more = known.userinfo(self.provider, &claims, tokens).await;
        answers.push(Answer::of_userinfo("UserInfo of the refresh", &more));
        Ok((claims, more))
    }

    /// Decides by the ID token alone after this failure of UserInfo, if the token is where the
    /// provider names the groups. A token that merely lacks them shuts nobody out.
    pub(crate) fn judge_by_token(
        &self,
        claims: Claims,
        error: OidcError,
    ) -> Result<Verdict, OidcError> {
        let has_groups = claims.has_groups(self.provider);
        let would_name_groups =
            !self.has_groups_from_userinfo && claims.describes_person(self.provider);
        if !(has_groups || would_name_groups) || claims.admission(self.provider).is_err() {
            return Err(error);
        }
        Ok(match self.judge(claims, None)? {
            Verdict::NotAdmitted if !has_groups => {
                Verdict::Ended("the provider's token no longer names any group".into())
            }
            verdict => verdict,
        })
    }

    /// Decides by the claims of the ID token, which are empty if there was none, and of UserInfo.
    pub(crate) fn judge(
        &self,
        mut claims: Claims,
        more: Option<Claims>,
    ) -> Result<Verdict, OidcError> {
        let is_other = |claims: &Claims| claims.text("sub").is_some_and(|id| id != self.subject);
        if is_other(&claims) || more.as_ref().is_some_and(is_other) {
            return Ok(Verdict::Ended("the provider names another subject".into()));
        }
        // Many providers leave an empty list out, but only where they would name the groups.
        let would_name_groups = match self.has_groups_from_userinfo {
            true => more.is_some(),
            false => claims.text("sub").is_some(),
        };
        if let Some(more) = more {
            if more.text("sub").is_none() {
                return Err(refused("the provider's claims name no subject"));
            }
            claims.complete_with(more);
        }
        let provider = self.provider;
        let access = self.access;
        let uses_groups = !provider.admission.groups.is_empty() || !access.groups().is_empty();
        if claims.omits_groups(provider) && uses_groups {
            return Err(refused(format!(
                "the provider {}",
                Undecided::TooManyGroups
            )));
        }
        let knows_groups = would_name_groups || claims.has_groups(provider);
        Ok(match claims.admission(provider) {
            _ if !claims.describes_person(provider) => Verdict::Holds(None),
            Ok(true) => Verdict::Holds(knows_groups.then(|| claims.groups(provider, access))),
            _ if !knows_groups && !provider.admission.groups.is_empty() => Verdict::Holds(None),
            Ok(false) => Verdict::NotAdmitted,
            Err(why) => Verdict::Ended(format!("the provider {why}")),
        })
    }
}
