//! Errors of administrative operations, and their gRPC representation.

use evergate_gateway::operations::OperationError;
use evergate_proto::forward::Refusal;
use evergate_provision::AuthorityError;
use std::{collections::HashMap, fmt::Display, time::Duration};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

/// The domain of every `google.rpc.ErrorInfo`.
pub const DOMAIN: &str = "evergate.admin.v1";

/// The delay that a client is asked to keep before it tries again: about an election.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Characters kept of a text that a caller or a peer can influence.
const MAX_TEXT: usize = 512;

/// Cuts a text to a length that logs, headers and the replicated state can take, on one line.
pub fn clipped(text: &dyn Display) -> String {
    let text = text.to_string();
    if text.len() <= MAX_TEXT && !text.contains(char::is_control) {
        return text;
    }
    let mut letters = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    let mut kept: String = letters.by_ref().take(MAX_TEXT).collect();
    kept.extend(letters.next().map(|_| '…'));
    kept
}

/// The failure of an administrative operation. Each variant carries the message for the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// The request is malformed.
    #[error("{0}")]
    Invalid(String),
    /// A field of the request has an unacceptable value.
    #[error("{field}: {problem}")]
    Field {
        /// The field's name in the protocol.
        field: &'static str,
        /// The problem with its value.
        problem: String,
    },
    /// A position in a list lies outside of it.
    #[error("{0}")]
    OutOfRange(String),
    /// The caller has no valid certificate or token.
    #[error("{0}")]
    Unauthenticated(String),
    /// The caller's role is too low.
    #[error("{0}")]
    Denied(String),
    /// The request names something that does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The request would create something under a name that is taken.
    #[error("{0}")]
    AlreadyExists(String),
    /// The present state does not allow the request.
    #[error("{0}")]
    Refused(String),
    /// A limit has been reached.
    #[error("{0}")]
    Exhausted(String),
    /// The leader, the owner of the gateway or the policy changed during the request.
    #[error("{0}")]
    Superseded(String),
    /// A member or the majority does not answer. A later attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The operation did not finish in time, and may still take effect.
    #[error("{0}")]
    TimedOut(String),
    /// The member does not know the request.
    #[error("{0}")]
    Unsupported(String),
    /// An unexpected failure.
    #[error("{0}")]
    Internal(String),
}

impl AdminError {
    /// An unacceptable value of a field.
    pub fn field(field: &'static str, problem: impl Display) -> Self {
        let problem = clipped(&problem);
        Self::Field { field, problem }
    }

    /// The reason in `google.rpc.ErrorInfo`.
    fn reason(&self) -> &'static str {
        match self {
            Self::Invalid(_) | Self::Field { .. } => "INVALID_REQUEST",
            Self::OutOfRange(_) => "UNKNOWN_POSITION",
            Self::Unauthenticated(_) => "NO_VALID_CREDENTIALS",
            Self::Denied(_) => "ROLE_TOO_LOW",
            Self::NotFound(_) => "NOT_FOUND",
            Self::AlreadyExists(_) => "ALREADY_EXISTS",
            Self::Refused(_) => "REFUSED",
            Self::Exhausted(_) => "LIMIT_REACHED",
            Self::Superseded(_) => "SUPERSEDED",
            Self::Unavailable(_) => "UNAVAILABLE",
            Self::TimedOut(_) => "STILL_IN_PROGRESS",
            Self::Unsupported(_) => "UNSUPPORTED",
            Self::Internal(_) => "INTERNAL",
        }
    }

    /// The error's gRPC status code.
    pub fn code(&self) -> Code {
        match self {
            Self::Invalid(_) | Self::Field { .. } => Code::InvalidArgument,
            Self::OutOfRange(_) => Code::OutOfRange,
            Self::Unauthenticated(_) => Code::Unauthenticated,
            Self::Denied(_) => Code::PermissionDenied,
            Self::NotFound(_) => Code::NotFound,
            Self::AlreadyExists(_) => Code::AlreadyExists,
            Self::Refused(_) => Code::FailedPrecondition,
            Self::Exhausted(_) => Code::ResourceExhausted,
            Self::Superseded(_) => Code::Aborted,
            Self::Unavailable(_) => Code::Unavailable,
            Self::TimedOut(_) => Code::DeadlineExceeded,
            Self::Unsupported(_) => Code::Unimplemented,
            Self::Internal(_) => Code::Internal,
        }
    }
}

impl From<AdminError> for Status {
    fn from(error: AdminError) -> Self {
        let mut details = ErrorDetails::with_error_info(error.reason(), DOMAIN, HashMap::new());
        match &error {
            AdminError::Field { field, problem } => {
                details.add_bad_request_violation(*field, problem);
            }
            AdminError::Unavailable(_) | AdminError::Exhausted(_) => {
                details.set_retry_info(Some(RETRY_DELAY));
            }
            _ => {}
        }
        // The message travels in a header, which clients limit to a few kilobytes.
        Self::with_error_details(error.code(), clipped(&error), details)
    }
}

impl From<AdminError> for Refusal {
    fn from(error: AdminError) -> Self {
        Self {
            code: error.code().into(),
            message: error.to_string(),
        }
    }
}

impl From<Refusal> for AdminError {
    fn from(Refusal { code, message }: Refusal) -> Self {
        match Code::from(code) {
            Code::InvalidArgument => Self::Invalid(message),
            Code::NotFound => Self::NotFound(message),
            Code::FailedPrecondition => Self::Refused(message),
            Code::ResourceExhausted => Self::Exhausted(message),
            Code::Aborted => Self::Superseded(message),
            Code::Unavailable => Self::Unavailable(message),
            Code::DeadlineExceeded => Self::TimedOut(message),
            Code::Unimplemented => Self::Unsupported(message),
            _ => Self::Internal(message),
        }
    }
}

impl From<OperationError> for AdminError {
    fn from(error: OperationError) -> Self {
        let said = error.to_string();
        match error {
            OperationError::NoConnection(_)
            | OperationError::NoChild { .. }
            | OperationError::NoSa(_) => Self::NotFound(said),
            OperationError::Failed(_)
            | OperationError::NoDestination
            | OperationError::IkeClosed
            | OperationError::Displaced
            | OperationError::ChildClosed => Self::Refused(said),
            OperationError::Lost => Self::Superseded(said),
            OperationError::Stopping => Self::Unavailable(said),
            OperationError::TimedOut => Self::TimedOut(said),
        }
    }
}

impl From<AuthorityError> for AdminError {
    fn from(error: AuthorityError) -> Self {
        Self::Invalid(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_survive_forwarding() {
        for variant in [
            AdminError::Invalid,
            AdminError::NotFound,
            AdminError::Refused,
            AdminError::Exhausted,
            AdminError::Superseded,
            AdminError::Unavailable,
            AdminError::TimedOut,
            AdminError::Unsupported,
            AdminError::Internal,
        ] {
            let error = variant("reason".into());
            assert_eq!(AdminError::from(Refusal::from(error.clone())), error);
        }
    }
}
