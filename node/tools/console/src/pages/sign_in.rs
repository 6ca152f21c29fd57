//! Signing in with a code or a token, and signing out.

use super::{
    Console, Failure, Page,
    fields::Fields,
    one, show,
    visit::{NOTICE, SESSION, Submitted, cookie, set_cookie},
};
use crate::member::Api;
use askama::Template;
use axum::{
    Router,
    extract::{Request, State},
    http::{StatusCode, header::SET_COOKIE},
    response::{AppendHeaders, Html, IntoResponse, Redirect, Response},
    routing::{get, post},
};
use evergate_proto::admin::{ListProvidersRequest, SignInRequest, SignInResponse, SignOutRequest};
use std::time::Duration;
use tokio::time::timeout;
use tonic::Code;

evergate_catalog::limits! {
    /// Size of the console's sign-in form, in bytes. Anybody may send one.
    const MAX_SIGN_IN: usize = 1024;
}

/// Time that the form waits for the names of the providers.
const PROVIDERS_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn routes() -> Router<Console> {
    Router::new()
        .route("/sign-in", get(form).post(sign_in))
        .route("/sign-out", post(sign_out))
}

#[derive(Template)]
#[template(path = "sign_in.html")]
struct SignIn<'a> {
    /// The code of a link; empty if the person types one.
    code: &'a str,
    problem: &'a str,
    /// The names of the OpenID providers.
    providers: Vec<String>,
}

/// The form. It is shown without providers if the member does not name them soon.
pub(super) async fn page(mut api: Api, status: StatusCode, code: &str, problem: &str) -> Page {
    let listed = one(api.list_providers(ListProvidersRequest {}));
    let listed = timeout(PROVIDERS_TIMEOUT, listed)
        .await
        .ok()
        .and_then(Result::ok);
    let providers = listed.unwrap_or_default().names;
    let html = SignIn {
        code,
        problem,
        providers,
    }
    .render();
    let html = html.map_err(|error| Failure::internal(&error.to_string()))?;
    Ok((status, Html(html)).into_response())
}

/// Gives the browser its session, and leads it to the overview.
pub(super) fn signed_in(session: &SignInResponse) -> Response {
    // The member decides when the session ends; this host's clock may be wrong.
    let seconds = (session.expires_at_ms.saturating_sub(show::now()) / 1000).max(3600);
    let cookies = [
        set_cookie(SESSION, &session.token, seconds),
        set_cookie(NOTICE, "", 0),
    ];
    let cookies = AppendHeaders(cookies.map(|value| (SET_COOKIE, value)));
    (cookies, Redirect::to("/")).into_response()
}

/// A link only shows a button, because chat programs open links for their previews.
async fn form(State(console): State<Console>, request: Request) -> Page {
    let (head, _) = request.into_parts();
    let api = console.api(None, &head.extensions)?;
    let query = Fields::parse(head.uri.query().unwrap_or_default().as_bytes())?;
    let why = cookie(&head.headers, NOTICE).filter(|_| !query.has("code"));
    page(
        api,
        StatusCode::OK,
        query.get("code"),
        &why.unwrap_or_default(),
    )
    .await
}

async fn sign_in(State(console): State<Console>, request: Request) -> Page {
    let mut api = console.api(None, request.extensions())?;
    let form = Fields::submitted(request, MAX_SIGN_IN).await?;
    let credential = form.get("credential").to_owned();
    let answer = one(api.sign_in(SignInRequest { credential })).await;
    match answer {
        Ok(session) => Ok(signed_in(&session)),
        Err(status) if matches!(status.code(), Code::Unauthenticated | Code::InvalidArgument) => {
            let problem = show::sentence(status.message());
            page(api, StatusCode::UNAUTHORIZED, "", &problem).await
        }
        Err(status) => Err(status.into()),
    }
}

/// The browser forgets the session even if its end cannot be committed.
async fn sign_out(Submitted(visit, _): Submitted) -> impl IntoResponse {
    let next = match visit.api().sign_out(SignOutRequest {}).await {
        Ok(_) => Redirect::to("/sign-in").into_response(),
        Err(status) => {
            let text = format!(
                "This browser is signed out, but the cluster still knows the session: {}.",
                status.message()
            );
            page(visit.api(), StatusCode::OK, "", &text)
                .await
                .into_response()
        }
    };
    ([(SET_COOKIE, set_cookie(SESSION, "", 0))], next)
}
