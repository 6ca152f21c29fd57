//! The pages for requests that fail. Each says what has happened, and how to go on.

use crate::{page::Message, visit::without_session};
use askama::Template;
use axum::{
    http::StatusCode,
    response::{Html, IntoResponse, Redirect, Response},
};
use evergate_web::{fields::FormError, member::is_from_member, show};
use tonic::{Code, Status};

const TRY_LATER: &str = "Try again in a minute. If that does not help, tell your administrator.";

/// Why a page cannot be shown, or an action was not carried out.
#[derive(Debug, Template)]
#[template(path = "failure.html")]
pub(crate) struct Failure {
    pub(crate) status: StatusCode,
    title: &'static str,
    pub(crate) text: String,
    advice: &'static str,
}

impl Failure {
    fn new(status: StatusCode, title: &'static str, text: &str, advice: &'static str) -> Self {
        let text = show::sentence(text);
        Self {
            status,
            title,
            text,
            advice,
        }
    }

    pub(crate) fn not_found() -> Self {
        let text = "There is no page at this address.";
        let advice = "If you have copied a link, check that it is complete.";
        Self::new(StatusCode::NOT_FOUND, "Not found", text, advice)
    }

    pub(crate) fn wrong_method() -> Self {
        let title = "This page cannot be opened";
        let text = "It is shown only after a form is sent.";
        Self::new(
            StatusCode::METHOD_NOT_ALLOWED,
            title,
            text,
            "Begin at the start page.",
        )
    }

    pub(crate) fn invalid(text: &str) -> Self {
        let advice = "Go back, check what you have entered, and try again.";
        Self::new(StatusCode::BAD_REQUEST, "That did not work", text, advice)
    }

    pub(crate) fn forbidden(text: &str) -> Self {
        let advice = "Nothing was changed. Begin again at the start page.";
        Self::new(StatusCode::FORBIDDEN, "Not allowed", text, advice)
    }

    pub(crate) fn too_many(text: &str) -> Self {
        let advice = "Wait a moment, then try again.";
        Self::new(
            StatusCode::TOO_MANY_REQUESTS,
            "Too many attempts",
            text,
            advice,
        )
    }

    /// Leads to the page for signing in, which says so if there is a text.
    pub(crate) fn signed_out(text: &str) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "Not signed in", text, "")
    }

    pub(crate) fn internal(text: &str) -> Self {
        Self::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "Something went wrong",
            text,
            TRY_LATER,
        )
    }

    /// Whether the member has refused what the person presented, so that waiting does not help.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self.status.as_u16(), 400 | 401 | 403 | 404)
    }

    /// Gives a refusal the title and the advice that suit what was refused.
    pub(crate) fn if_refused(self, title: &'static str, advice: &'static str) -> Self {
        match self.is_refusal() {
            true => Self::new(StatusCode::FORBIDDEN, title, &self.text, advice),
            false => self,
        }
    }
}

impl From<FormError> for Failure {
    fn from(error: FormError) -> Self {
        match error {
            FormError::Invalid(text) => Self::invalid(&text),
            FormError::Foreign => Self::forbidden(&error.to_string()),
        }
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let unavailable = |text: &str| {
            let title = "Not possible at the moment";
            Self::new(StatusCode::SERVICE_UNAVAILABLE, title, text, TRY_LATER)
        };
        let text = status.message();
        match status.code() {
            // The text of a local error is not for people on the internet.
            _ if !is_from_member(&status) => unavailable("The VPN server does not answer."),
            Code::Unauthenticated => Self::signed_out(text),
            Code::PermissionDenied => Self::forbidden(text),
            Code::InvalidArgument | Code::OutOfRange | Code::NotFound => Self::invalid(text),
            Code::ResourceExhausted => Self::too_many(text),
            Code::FailedPrecondition | Code::Aborted | Code::AlreadyExists => {
                let advice = "If you cannot change this yourself, tell your administrator.";
                Self::new(StatusCode::CONFLICT, "That is not possible", text, advice)
            }
            Code::Unavailable | Code::DeadlineExceeded => unavailable(text),
            _ => Self::internal(text),
        }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        match self.status {
            StatusCode::UNAUTHORIZED if self.text.is_empty() => {
                Redirect::to("/sign-in").into_response()
            }
            StatusCode::UNAUTHORIZED => without_session(Message::ENDED),
            status => (status, Html(self.render().unwrap_or_default())).into_response(),
        }
    }
}
