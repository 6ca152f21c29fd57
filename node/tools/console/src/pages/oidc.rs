//! Signing in at an OpenID provider. The member checks the provider's answer; the console only
//! passes it on, with the transaction from the browser's cookie.

use super::{
    Console, Failure, Page,
    fields::Fields,
    one, remote_access, show, sign_in,
    visit::{Visit, cookie, host_of, set_cookie},
};
use axum::{
    Router,
    extract::{FromRequestParts, Request, State},
    http::{StatusCode, header::SET_COOKIE},
    response::{AppendHeaders, IntoResponse, Redirect},
    routing::get,
};
use evergate_proto::admin::{BeginProviderSignInRequest, FinishProviderSignInRequest};
use tonic::Code;

/// The cookie with the transaction. Cookies are not kept apart by port, so its name differs from
/// that of the portal's cookie.
const TRANSACTION: &str = "__Host-evergate-console-oidc";

/// The lifetime of a transaction, in seconds.
pub(super) const TRANSACTION_SECONDS: u64 = 600;

const CALLBACK: &str = "/oidc/callback";

pub(super) fn routes() -> Router<Console> {
    Router::new()
        .route("/oidc/start", get(start))
        .route(CALLBACK, get(callback))
}

/// A forged `Host` gains nothing: the provider accepts only the redirect URIs that it knows.
pub(super) fn redirect_uri(host: &str) -> String {
    format!("https://{host}{CALLBACK}")
}

async fn start(State(console): State<Console>, request: Request) -> Page {
    let (head, _) = request.into_parts();
    let mut api = console.api(None, &head.extensions)?;
    let query = Fields::parse(head.uri.query().unwrap_or_default().as_bytes())?;
    let host = host_of(&head).ok_or_else(|| Failure::invalid("The request names no host."))?;
    let wanted = BeginProviderSignInRequest {
        provider: query.get("provider").to_owned(),
        redirect_uri: redirect_uri(host),
    };
    let begun = one(api.begin_provider_sign_in(wanted)).await?;
    let kept = set_cookie(TRANSACTION, &begun.transaction, TRANSACTION_SECONDS);
    // A test that was never finished must not take the provider's answer.
    let cookies = [kept, set_cookie(remote_access::TEST, "", 0)].map(|one| (SET_COOKIE, one));
    Ok((AppendHeaders(cookies), Redirect::to(&begun.url)).into_response())
}

async fn callback(State(console): State<Console>, request: Request) -> Page {
    let (mut head, _) = request.into_parts();
    let query = head.uri.query().unwrap_or_default().to_owned();
    if let Some(kept) = cookie(&head.headers, remote_access::TEST) {
        let visit = Visit::from_request_parts(&mut head, &console).await?;
        return remote_access::finish_test(visit, &kept, query).await;
    }
    let mut api = console.api(None, &head.extensions)?;
    let answer = FinishProviderSignInRequest {
        transaction: cookie(&head.headers, TRANSACTION).unwrap_or_default(),
        query,
    };
    let finished = one(api.finish_provider_sign_in(answer)).await;
    match finished {
        Ok(session) => {
            let spent = AppendHeaders([(SET_COOKIE, set_cookie(TRANSACTION, "", 0))]);
            Ok((spent, sign_in::signed_in(&session)).into_response())
        }
        Err(status)
            if matches!(
                status.code(),
                Code::PermissionDenied | Code::Unauthenticated
            ) =>
        {
            let problem = show::sentence(status.message());
            sign_in::page(api, StatusCode::FORBIDDEN, "", &problem).await
        }
        Err(status) => Err(status.into()),
    }
}
