//! `ctl oidc test`: one sign-in and one refresh, judged as the portal and the console would.

use crate::{
    console_roles::{failed, gives_roles, role_of},
    portal::provider::{redirect_uri, serves_portal, user_of},
};
use evergate_api::AdminError;
use evergate_handle::MemberHandle;
use evergate_ike::policy::AccessPolicy;
use evergate_model::portal::OidcProvider;
use evergate_oidc::{OidcError, Providers, Purpose, Times, Verdict, Verified};
use evergate_proto::admin::{
    BeginProviderSignInRequest, BeginProviderSignInResponse, FinishProviderSignInRequest,
    ProviderAnswer, ProviderConclusion, ProviderTest,
};

/// A result in words. An error is one that an operator would want to change.
type Conclusion = Result<String, String>;

fn find<'a>(access: &'a AccessPolicy, name: &str) -> Result<&'a OidcProvider, AdminError> {
    let unknown = || AdminError::NotFound(format!("there is no provider {name:?}"));
    access.provider(name).ok_or_else(unknown)
}

/// Returns the address at which the operator signs in.
pub async fn begin(
    node: &MemberHandle,
    providers: &Providers,
    request: BeginProviderSignInRequest,
) -> Result<BeginProviderSignInResponse, AdminError> {
    let policy = node.policy();
    let provider = find(&policy.access, &request.provider)?;
    let given = Some(request.redirect_uri).filter(|uri| !uri.is_empty());
    let uri = given.or(policy.access.portal.as_ref().map(redirect_uri));
    let uri = uri
        .ok_or_else(|| AdminError::field("redirect_uri", "is needed, since there is no portal"))?;
    let begun = providers.begin(provider, &uri, node.clock.now());
    let begun = begun.await.map_err(failed)?;
    Ok(BeginProviderSignInResponse {
        url: begun.url,
        transaction: begun.transaction,
    })
}

/// Judges the provider's answer. Nobody gets access.
pub async fn finish(
    node: &MemberHandle,
    providers: &Providers,
    request: FinishProviderSignInRequest,
) -> Result<ProviderTest, AdminError> {
    let policy = node.policy();
    let access = &policy.access;
    let times = Times {
        cluster: node.clock.now(),
        calendar: node.clock.calendar(),
    };
    let finished = providers.finish(
        access,
        Purpose::Test,
        &request.transaction,
        &request.query,
        times,
    );
    let mut person = finished.await.map_err(failed)?;
    let provider = find(access, &person.provider)?;
    let groups = format!(
        "{:?}, from the claim {:?} (groups_claim)",
        person.groups, provider.groups_claim
    );
    let mut found = vec![("groups", Ok(groups))];
    if serves_portal(provider) {
        let user = node.replica.read(|state| user_of(state, &person));
        let is_barred = user
            .as_ref()
            .is_ok_and(|user| node.replica.read(|state| state.is_barred(user)));
        let user = user.map(|user| {
            format!(
                "{user}; a new user is named by the claim {:?} (name_claim)",
                provider.name_claim
            )
        });
        found.insert(0, ("name", user.map_err(|error| error.to_string())));
        found.push(("portal", admission(&person, is_barred)));
        let verdict = providers
            .refresh_once(access, provider, &mut person, times.calendar)
            .await;
        found.push(("refresh", refresh(provider, &person, verdict)));
    }
    if let Some(error) = &person.userinfo_failure {
        let why = format!("the ID token lacks a claim that decides, and {error}");
        found.insert(0, ("claims", Err(why)));
    }
    if gives_roles(provider) {
        found.push(("console", role(provider, &person)));
    }
    let answers = person.answers.into_iter().map(|answer| ProviderAnswer {
        source: answer.source.to_owned(),
        remark: answer.claims.clone().err().unwrap_or_default(),
        claims: answer.claims.unwrap_or_default(),
    });
    let conclusions = found
        .into_iter()
        .map(|(subject, result)| ProviderConclusion {
            subject: subject.to_owned(),
            is_failure: result.is_err(),
            text: result.unwrap_or_else(|text| text),
        });
    Ok(ProviderTest {
        answers: answers.collect(),
        conclusions: conclusions.collect(),
    })
}

fn admission(person: &Verified, is_barred: bool) -> Conclusion {
    match person.is_admitted {
        _ if is_barred => {
            Err("not admitted: the user is disabled or has expired (see `ctl user list`)".into())
        }
        Ok(true) => Ok("admitted".into()),
        Ok(false) => Err(
            "not admitted (see allow_groups, and allow_domains with trust_email and domain_claim)"
                .into(),
        ),
        Err(why) => Err(format!("not admitted: the provider {why}")),
    }
}

fn role(provider: &OidcProvider, person: &Verified) -> Conclusion {
    let none = "no role (see console_readers, console_operators and console_administrators)";
    match role_of(&provider.console, &person.groups) {
        Some(role) => Ok(role.to_string()),
        None if serves_portal(provider) => Ok(none.into()),
        None => Err(none.into()),
    }
}

fn refresh(
    provider: &OidcProvider,
    person: &Verified,
    verdict: Result<Verdict, OidcError>,
) -> Conclusion {
    match verdict {
        Ok(Verdict::Holds(Some(groups))) if groups == person.groups => {
            Ok("the sign-in holds, with the same groups".into())
        }
        Ok(Verdict::Holds(Some(groups))) => Err(format!(
            "the first check would change the groups to {groups:?}"
        )),
        Ok(Verdict::Holds(None)) => Ok(
            "the sign-in holds, but a change of groups counts only from the next sign-in".into(),
        ),
        Ok(Verdict::NotAdmitted) => Err("the claims of the refresh do not admit the person".into()),
        Ok(Verdict::Ended(why)) => Err(format!("the first check would end the sign-in: {why}")),
        Err(_) if person.grant.refresh_token.is_none() && !provider.require_refresh_token => {
            Ok("there is no refresh token, so the sign-in is never checked".into())
        }
        Err(error) => Err(error.to_string()),
    }
}
