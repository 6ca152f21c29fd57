//! Errors of the API as JSON.

use super::JSON;
use axum::{
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use serde_json::{Value, json};
use std::error::Error;
use tonic::{Code, Status};
use tonic_types::StatusExt;

/// The error for a member that cannot be reached.
pub(super) fn no_member() -> Status {
    Status::unavailable("the member does not answer: try again, or use another member's console")
}

/// The response for a call that has failed.
pub(super) fn response(status: &Status, id: &str) -> Response {
    let (http, body) = describe(status, id);
    let mut response = (http, [(header::CONTENT_TYPE, JSON)], format!("{body}\n")).into_response();
    let headers = response.headers_mut();
    if http == StatusCode::UNAUTHORIZED {
        headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    if let Some(delay) = status.get_details_retry_info().and_then(|r| r.retry_delay) {
        headers.insert(header::RETRY_AFTER, delay.as_secs().max(1).into());
    }
    response
}

/// The last line of a stream that has failed. The key `error` tells it from an item.
pub(super) fn last_line(status: &Status, id: &str) -> Vec<u8> {
    let (_, error) = describe(status, id);
    format!("{}\n", json!({ "error": error })).into_bytes()
}

fn describe(status: &Status, id: &str) -> (StatusCode, Value) {
    // Only an error of the connection has a source.
    if status.source().is_some() {
        return describe(&no_member(), id);
    }
    let (code, http) = names(status.code());
    let violations = status.get_details_bad_request().into_iter();
    let fields: Vec<_> = violations
        .flat_map(|bad| bad.field_violations)
        .map(|wrong| json!({ "field": wrong.field, "description": wrong.description }))
        .collect();
    let message = status.message();
    (
        http,
        json!({ "code": code, "message": message, "fields": fields, "request_id": id }),
    )
}

/// The name and the HTTP status of a code, as in `google.rpc.Code`. A cancelled call has no
/// standard status.
fn names(code: Code) -> (&'static str, StatusCode) {
    match code {
        Code::Ok => ("OK", StatusCode::OK),
        Code::Cancelled => ("CANCELLED", StatusCode::SERVICE_UNAVAILABLE),
        Code::Unknown => ("UNKNOWN", StatusCode::INTERNAL_SERVER_ERROR),
        Code::InvalidArgument => ("INVALID_ARGUMENT", StatusCode::BAD_REQUEST),
        Code::DeadlineExceeded => ("DEADLINE_EXCEEDED", StatusCode::GATEWAY_TIMEOUT),
        Code::NotFound => ("NOT_FOUND", StatusCode::NOT_FOUND),
        Code::AlreadyExists => ("ALREADY_EXISTS", StatusCode::CONFLICT),
        Code::PermissionDenied => ("PERMISSION_DENIED", StatusCode::FORBIDDEN),
        Code::ResourceExhausted => ("RESOURCE_EXHAUSTED", StatusCode::TOO_MANY_REQUESTS),
        Code::FailedPrecondition => ("FAILED_PRECONDITION", StatusCode::BAD_REQUEST),
        Code::Aborted => ("ABORTED", StatusCode::CONFLICT),
        Code::OutOfRange => ("OUT_OF_RANGE", StatusCode::BAD_REQUEST),
        Code::Unimplemented => ("UNIMPLEMENTED", StatusCode::NOT_IMPLEMENTED),
        Code::Internal => ("INTERNAL", StatusCode::INTERNAL_SERVER_ERROR),
        Code::Unavailable => ("UNAVAILABLE", StatusCode::SERVICE_UNAVAILABLE),
        Code::DataLoss => ("DATA_LOSS", StatusCode::INTERNAL_SERVER_ERROR),
        Code::Unauthenticated => ("UNAUTHENTICATED", StatusCode::UNAUTHORIZED),
    }
}
