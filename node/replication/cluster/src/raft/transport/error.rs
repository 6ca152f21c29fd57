//! Translation between gRPC statuses and the errors that the rest of the crate uses.

use super::{REMOVED, SUPERSEDED};
use crate::raft::{
    admission::EnrolmentError, generation_guard::GenerationMismatch, proposer::BatchRejected,
};
use evergate_store::Generation;
use tonic::{Code, Status};

/// A failed call to another member.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.message())]
pub(crate) struct MemberCallError(Status);

// `#[from]` would make the status the error's source, and a chain of causes would print the raw
// status.
impl From<Status> for MemberCallError {
    fn from(status: Status) -> Self {
        Self(status)
    }
}

impl MemberCallError {
    /// The reason, without protocol details.
    pub(crate) fn message(&self) -> &str {
        self.0.message()
    }

    /// Whether the other member does not accept this member as part of its cluster.
    pub(crate) fn is_denied(&self) -> bool {
        self.0.code() == Code::PermissionDenied
    }

    /// Whether the other member refused the call, so that repeating it is pointless.
    pub(crate) fn is_final(&self) -> bool {
        matches!(
            self.0.code(),
            Code::PermissionDenied | Code::FailedPrecondition | Code::ResourceExhausted
        )
    }

    /// Whether the call may not have reached the other member.
    pub(crate) fn is_unanswered(&self) -> bool {
        !self.is_final()
    }

    /// Whether the other member reports that this member was removed from the cluster.
    pub(crate) fn is_removal(&self) -> bool {
        self.0.metadata().contains_key(REMOVED)
    }

    /// The later generation of the cluster, if the other member reports one.
    pub(crate) fn later_generation(&self) -> Option<Generation> {
        let value = self.0.metadata().get(SUPERSEDED)?;
        value.to_str().ok()?.parse().ok()
    }
}

impl From<MemberCallError> for Status {
    fn from(error: MemberCallError) -> Self {
        error.0
    }
}

impl From<EnrolmentError> for Status {
    fn from(error: EnrolmentError) -> Self {
        match error {
            EnrolmentError::Denied(why) => Self::permission_denied(why),
            EnrolmentError::TooManyAttempts(why) => Self::resource_exhausted(why),
            EnrolmentError::Unavailable(why) | EnrolmentError::StillAnswers(why) => {
                Self::unavailable(why)
            }
            EnrolmentError::Internal(why) => Self::internal(why),
        }
    }
}

impl From<BatchRejected> for Status {
    fn from(error: BatchRejected) -> Self {
        Self::unavailable(error.to_string())
    }
}

impl From<GenerationMismatch> for Status {
    fn from(error: GenerationMismatch) -> Self {
        let mut status = Self::permission_denied(error.to_string());
        if error.own > error.theirs
            && let Ok(own) = error.own.to_string().parse()
        {
            status.metadata_mut().insert(SUPERSEDED, own);
        }
        status
    }
}
