//! Signing in with a code or a token, and signing out.

use super::{
    Console, Failure, Page,
    fields::Fields,
    one, show,
    visit::{NOTICE, SESSION, Submitted, cookie, set_cookie},
};
use askama::Template;
use axum::{
    Router,
    extract::{RawQuery, Request, State},
    http::{HeaderMap, StatusCode, header::SET_COOKIE},
    response::{AppendHeaders, Html, IntoResponse, Redirect},
    routing::{get, post},
};
use evergate_proto::admin::{SignInRequest, SignOutRequest};
use tonic::Code;

evergate_catalog::limits! {
    /// Size of the console's sign-in form, in bytes. Anybody may send one.
    const MAX_SIGN_IN: usize = 1024;
}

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
}

fn page(status: StatusCode, code: &str, problem: &str) -> Page {
    let html = SignIn { code, problem }.render();
    let html = html.map_err(|error| Failure::internal(&error.to_string()))?;
    Ok((status, Html(html)).into_response())
}

/// A link only shows a button, because chat programs open links for their previews.
async fn form(RawQuery(query): RawQuery, headers: HeaderMap) -> Page {
    let query = Fields::parse(query.unwrap_or_default().as_bytes())?;
    let why = cookie(&headers, NOTICE).filter(|_| !query.has("code"));
    page(StatusCode::OK, query.get("code"), &why.unwrap_or_default())
}

async fn sign_in(State(console): State<Console>, request: Request) -> Page {
    let mut api = console.api(None, request.extensions())?;
    let form = Fields::submitted(request, MAX_SIGN_IN).await?;
    let credential = form.get("credential").to_owned();
    match one(api.sign_in(SignInRequest { credential })).await {
        Ok(session) => {
            // The member decides when the session ends; this host's clock may be wrong.
            let seconds = (session.expires_at_ms.saturating_sub(show::now()) / 1000).max(3600);
            let cookies = [
                set_cookie(SESSION, &session.token, seconds),
                set_cookie(NOTICE, "", 0),
            ];
            let cookies = AppendHeaders(cookies.map(|value| (SET_COOKIE, value)));
            Ok((cookies, Redirect::to("/")).into_response())
        }
        Err(status) if matches!(status.code(), Code::Unauthenticated | Code::InvalidArgument) => {
            page(
                StatusCode::UNAUTHORIZED,
                "",
                &show::sentence(status.message()),
            )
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
            page(StatusCode::OK, "", &text).into_response()
        }
    };
    ([(SET_COOKIE, set_cookie(SESSION, "", 0))], next)
}
