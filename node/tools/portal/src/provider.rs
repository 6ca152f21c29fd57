//! Signing in at an OpenID provider, and the provider's logout. The member checks every token.

use crate::{
    failure::Failure,
    page::Page,
    visit::{MAX_FORM, Visit, with_session},
};
use axum::{
    body::Body,
    extract::RawQuery,
    http::{StatusCode, header::SET_COOKIE},
    response::{AppendHeaders, IntoResponse, Redirect},
};
use evergate_proto::{
    admin::{BeginProviderSignInRequest, FinishProviderSignInRequest},
    portal::LogOutByProviderRequest,
};
use evergate_web::{
    fields::Fields,
    session::{cookie, set_cookie},
};

/// The cookie that binds the provider's answer to this browser, and its lifetime in seconds.
const TRANSACTION: &str = "__Host-evergate-oidc";
const TRANSACTION_SECONDS: u64 = 600;

fn refused(failure: impl Into<Failure>) -> Failure {
    let advice = "Begin again at the start page. If that does not help, tell your administrator.";
    failure.into().if_refused("You are not signed in", advice)
}

pub(crate) async fn start(visit: Visit) -> Page {
    let request = BeginProviderSignInRequest {
        provider: visit.query.get("provider").to_owned(),
        redirect_uri: String::new(),
    };
    let begun = visit.api().begin_provider_sign_in(request).await;
    let begun = begun.map_err(refused)?.into_inner();
    let cookie = set_cookie(TRANSACTION, &begun.transaction, TRANSACTION_SECONDS);
    Ok(([(SET_COOKIE, cookie)], Redirect::to(&begun.url)).into_response())
}

pub(crate) async fn callback(visit: Visit, RawQuery(query): RawQuery) -> Page {
    let Some(transaction) = cookie(&visit.headers, TRANSACTION) else {
        let text = "This sign-in took more than ten minutes, was finished already, or was begun \
                    in another browser.";
        return Err(refused(Failure::forbidden(text)));
    };
    let request = FinishProviderSignInRequest {
        transaction,
        query: query.unwrap_or_default(),
    };
    let session = visit.api().finish_provider_sign_in(request).await;
    let session = session.map_err(refused)?.into_inner();
    let used = AppendHeaders([(SET_COOKIE, set_cookie(TRANSACTION, "", 0))]);
    Ok((used, with_session(&session)).into_response())
}

/// OpenID Connect Back-Channel Logout 1.0 §2.8. After a 503 the provider may send the token again.
pub(crate) async fn logout(visit: Visit, body: Body) -> (StatusCode, String) {
    match log_out(&visit, body).await {
        Ok(()) => (StatusCode::OK, String::new()),
        Err(failure) if failure.is_refusal() => (StatusCode::BAD_REQUEST, failure.text),
        Err(failure) => (StatusCode::SERVICE_UNAVAILABLE, failure.text),
    }
}

async fn log_out(visit: &Visit, body: Body) -> Result<(), Failure> {
    let form = Fields::read(body, MAX_FORM).await?;
    let logout_token = form.optional("logout_token");
    let logout_token = logout_token.ok_or_else(|| Failure::invalid("There is no logout_token."))?;
    visit
        .api()
        .log_out_by_provider(LogOutByProviderRequest { logout_token })
        .await?;
    Ok(())
}
