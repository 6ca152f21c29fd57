//! Errors of administrative operations, and their gRPC representation.

use evergate_member::cluster::CoordinationError;
use evergate_proto::forward::Refusal;
use tonic::{Code, Status};

/// The failure of an administrative operation. Each variant carries the message for the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// The request is malformed.
    #[error("{0}")]
    Invalid(String),
    /// The request names something that does not exist.
    #[error("{0}")]
    NotFound(String),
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
    fn code(&self) -> Code {
        match self {
            Self::Invalid(_) => Code::InvalidArgument,
            Self::NotFound(_) => Code::NotFound,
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

impl From<CoordinationError> for AdminError {
    fn from(error: CoordinationError) -> Self {
        use CoordinationError::{NoLeader, NotGranting, NotLeader, Stopping};
        match error {
            NoLeader | NotGranting | NotLeader | Stopping => Self::Unavailable(error.to_string()),
            _ => Self::Refused(error.to_string()),
        }
    }
}

impl From<AdminError> for Status {
    fn from(error: AdminError) -> Self {
        Self::new(error.code(), error.to_string())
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
