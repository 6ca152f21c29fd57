//! Messages whose types in the library are not encodable, or differ from what members exchange.

use crate::raft::types::{LogId, TypeConfig, Vote};
use openraft::raft::{AppendError, AppendResult, VoteRequest};
use serde::{Deserialize, Serialize};

/// The answer to a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HeartbeatAnswer {
    Success,
    /// No member sends this, but its position is taken.
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

impl From<AppendResult<TypeConfig>> for HeartbeatAnswer {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

/// A request for a vote or a pre-vote.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Canvass {
    pub(crate) vote: Vote,
    pub(crate) last_log_id: Option<LogId>,
    /// Whether the leader has asked the candidate to take over.
    pub(crate) is_transfer: bool,
}

impl From<&VoteRequest<TypeConfig>> for Canvass {
    fn from(request: &VoteRequest<TypeConfig>) -> Self {
        Self {
            vote: request.vote,
            last_log_id: request.last_log_id,
            is_transfer: request.leadership_transfer_from.is_some(),
        }
    }
}

impl From<Canvass> for VoteRequest<TypeConfig> {
    fn from(canvass: Canvass) -> Self {
        Self::new(canvass.vote, canvass.last_log_id)
    }
}
