//! Errors of requests between members.

use evergate_api::AdminError;
use evergate_cluster::raft::ClusterError;
use evergate_ownership::lease::Denied;

/// The failure of a request for leases, for a move of a gateway, or for a relay of its packets.
#[derive(Debug, thiserror::Error)]
pub enum CoordinationError {
    /// The member that was asked is shutting down.
    #[error("the member is stopping")]
    Stopping,
    /// No leader is known.
    #[error("there is no leader at the moment")]
    NoLeader,
    /// The member that was asked cannot prove that it is the leader.
    #[error("not the leader")]
    NotLeader,
    /// The member that was asked does not grant leases in this term.
    #[error("not the leader, or not yet")]
    NotGranting,
    /// A member sent a request on behalf of a process of another member.
    #[error("{caller:?} sent a request on behalf of {claimed:?}")]
    WrongCaller {
        /// The name in the caller's certificate.
        caller: String,
        /// The name in the request.
        claimed: String,
    },
    /// The member that should receive a gateway is not running.
    #[error("member {0:?} is not running, as far as the leader knows")]
    TargetDown(String),
    /// The member that should receive a gateway would lose it again at once.
    #[error("member {0:?} has a link or route that does not work: see `ctl doctor`")]
    TargetUnfit(String),
    /// The leader denied the leases.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// A payload cannot be encoded or decoded.
    #[error(transparent)]
    Encoding(#[from] evergate_model::wire::Error),
    /// The call failed, or the other member refused it.
    #[error(transparent)]
    Call(#[from] ClusterError),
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
