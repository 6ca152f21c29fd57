//! Requests that fail: a page of its own, or marks on the fields of a form.

use super::{show, visit::done};
use askama::Template;
use axum::{
    http::StatusCode,
    response::{Html, IntoResponse, Response},
};
use evergate_web::{fields::FormError, member::is_from_member};
use tonic::{Code, Status};
use tonic_types::StatusExt;

/// Why a page cannot be shown, or an action was not carried out.
#[derive(Debug, Template)]
#[template(path = "failure.html")]
pub(super) struct Failure {
    status: StatusCode,
    title: &'static str,
    text: String,
}

impl Failure {
    fn new(status: StatusCode, title: &'static str, text: &str) -> Self {
        let text = show::sentence(text);
        Self {
            status,
            title,
            text,
        }
    }

    pub(super) fn not_found(text: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, "Not found", text)
    }

    pub(super) fn invalid(text: &str) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "The request is not valid", text)
    }

    pub(super) fn forbidden(text: &str) -> Self {
        Self::new(StatusCode::FORBIDDEN, "Not allowed", text)
    }

    /// The page for signing in shows the text.
    pub(super) fn signed_out(text: &str) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "Not signed in", text)
    }

    pub(super) fn internal(text: &str) -> Self {
        Self::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "Something went wrong",
            text,
        )
    }

    /// Whether the same request may succeed soon.
    fn is_passing(&self) -> bool {
        self.status == StatusCode::SERVICE_UNAVAILABLE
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
        let text = status.message();
        match status.code() {
            _ if !is_from_member(&status) => Self::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "This member does not answer",
                "The console runs, but the member beside it does not. If there are other members, \
                 they serve its tunnels, and their consoles show the cluster. An action that was \
                 in progress may or may not have been carried out.",
            ),
            Code::Unauthenticated => Self::signed_out(text),
            Code::PermissionDenied => Self::forbidden(text),
            Code::NotFound => Self::not_found(text),
            Code::InvalidArgument | Code::OutOfRange => Self::invalid(text),
            Code::FailedPrecondition | Code::Aborted | Code::AlreadyExists => {
                Self::new(StatusCode::CONFLICT, "The cluster has refused", text)
            }
            Code::Unavailable | Code::ResourceExhausted | Code::DeadlineExceeded => Self::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "Not possible at the moment",
                text,
            ),
            _ => Self::internal(text),
        }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        if self.status == StatusCode::UNAUTHORIZED {
            return done("/sign-in", &self.text).into_response();
        }
        (self.status, Html(self.render().unwrap_or_default())).into_response()
    }
}

/// What is wrong with a form.
#[derive(Debug, Default)]
pub(super) struct Problems {
    /// The names of fields, each with a message.
    pub(super) fields: Vec<(String, String)>,
    /// Messages that concern no single field.
    pub(super) general: Vec<String>,
}

impl Problems {
    /// Takes the problems out of an error. `field_for` gives the form's field for a field of the
    /// API.
    ///
    /// # Errors
    /// If the caller lacks the session or the role. No other input would help then.
    pub(super) fn of(
        status: Status,
        field_for: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, Failure> {
        if matches!(
            status.code(),
            Code::Unauthenticated | Code::PermissionDenied
        ) {
            return Err(status.into());
        }
        let mut problems = Self::default();
        let details = status.get_details_bad_request();
        for wrong in details.into_iter().flat_map(|all| all.field_violations) {
            match field_for(&wrong.field) {
                Some(field) => problems.add(field, &wrong.description),
                None => problems
                    .general
                    .push(format!("{}: {}", wrong.field, wrong.description)),
            }
        }
        if problems.is_empty() {
            problems.general.push(Failure::from(status).text);
        }
        Ok(problems)
    }

    /// As [`Self::of`], for a form whose fields have the names that the API has, or those of
    /// an entry's keys.
    pub(super) fn among(status: Status, names: &[&str]) -> Result<Self, Failure> {
        Self::of(status, |key| {
            let field = key.rsplit('.').next()?;
            names.contains(&field).then(|| field.to_owned())
        })
    }

    pub(super) fn add(&mut self, field: String, message: &str) {
        self.fields.push((field, show::sentence(message)));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.fields.is_empty() && self.general.is_empty()
    }

    /// The messages for a field; empty if there are none.
    pub(super) fn at(&self, field: &str) -> String {
        let own = self.fields.iter().filter(|(name, _)| name == field);
        Vec::from_iter(own.map(|(_, message)| &message[..])).join(" ")
    }

    /// The status of a page that shows the form.
    pub(super) fn status(&self) -> StatusCode {
        match self.is_empty() {
            true => StatusCode::OK,
            false => StatusCode::UNPROCESSABLE_ENTITY,
        }
    }
}
