//! Signing in with a password and a one-time code, and signing out.

use crate::{
    failure::Failure,
    page::{Message, Page, render, render_with},
    visit::{InSession, Submitted, Visit, with_session, without_session},
};
use askama::Template;
use axum::{http::StatusCode, response::Response};
use evergate_proto::portal::{SignInRequest, SignOutRequest, Site};
use evergate_web::fields::Fields;

#[derive(Template)]
#[template(path = "sign_in.html")]
pub(crate) struct SignIn<'a> {
    pub(crate) site: &'a Site,
    pub(crate) user: &'a str,
    pub(crate) problem: &'a str,
    pub(crate) message: Option<Message>,
}

/// Shown with a session too: that is how a person renews the sign-in.
pub(crate) async fn form(visit: Visit) -> Page {
    let site = visit.site().await?;
    let message = Message::of(&visit.headers);
    render_with(
        message,
        &SignIn {
            site: &site,
            user: "",
            problem: "",
            message,
        },
    )
}

/// The one-time code of a form. Apps show it in groups of digits.
pub(crate) fn code(form: &Fields) -> String {
    form.get("code").split_whitespace().collect()
}

/// The status of a form that is shown again. The server counts a 401 as a wrong credential.
pub(crate) fn status_after(failure: &Failure) -> StatusCode {
    match failure.status {
        StatusCode::FORBIDDEN => StatusCode::UNAUTHORIZED,
        status => status,
    }
}

pub(crate) async fn submit(Submitted(visit, form): Submitted) -> Page {
    let request = SignInRequest {
        user: form.get("user").to_owned(),
        password: form.exact("password").to_owned(),
        code: code(&form),
    };
    let failure = match visit.api().sign_in(request).await {
        Ok(session) => return Ok(with_session(session.get_ref())),
        Err(status) => Failure::from(status),
    };
    let site = visit.site().await?;
    let page = SignIn {
        site: &site,
        user: form.get("user"),
        problem: &failure.text,
        message: None,
    };
    render(status_after(&failure), &page)
}

/// The browser forgets the token even if the session's end cannot be committed. Nobody else has it.
pub(crate) async fn sign_out(InSession(visit, _): InSession) -> Response {
    let _ = visit.api().sign_out(SignOutRequest {}).await;
    without_session(Message::SIGNED_OUT)
}
