//! The types that Raft is instantiated with.

// The library renames its re-export of the runtime; this is the name that its own macro uses.
#![allow(deprecated)]

use bytes::Bytes;
pub(crate) use evergate_ownership::election::{NodeId, RaftNode};
use evergate_store::seal::BlobPosition;
use openraft::{
    alias,
    errors::{ChangeMembershipError, ClientWriteError, RaftError},
};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Ordered ID of one run of a member: its start count, then random bits.
pub(crate) type Incarnation = u128;

/// The payload of a log entry: one member's proposals, sealed by that member.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposalBatch {
    /// The proposer.
    pub member: NodeId,
    /// The proposer's incarnation. A later incarnation is greater.
    pub incarnation: u128,
    /// Counts the batches of an incarnation from 1.
    pub number: u64,
    /// The sealed entry.
    pub sealed: Bytes,
}

impl ProposalBatch {
    /// The context that the entry's seal is bound to.
    pub fn position(&self) -> BlobPosition {
        BlobPosition::Batch {
            member: self.member,
            incarnation: self.incarnation,
            number: self.number,
        }
    }
}

impl fmt::Debug for ProposalBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for ProposalBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "batch {} of {:x}/{:x} ({} bytes)",
            self.number,
            self.member,
            self.incarnation >> 64,
            self.sealed.len()
        )
    }
}

openraft::declare_raft_types!(
    /// Raft's type configuration.
    pub TypeConfig:
        D = ProposalBatch,
        R = (),
        NodeId = NodeId,
        Node = RaftNode,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, NodeId>,
        AsyncRuntime = openraft::TokioRuntime,
);

pub(crate) type LogEntry = alias::EntryOf<TypeConfig>;
pub(crate) type Vote = alias::VoteOf<TypeConfig>;
pub(crate) type LogId = alias::LogIdOf<TypeConfig>;
pub(crate) type Membership = alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Snapshot = alias::SnapshotOf<TypeConfig, Bytes>;

/// The bit that marks the ID of an arbiter. A node thus keeps its role, and every membership shows
/// the roles without a key.
pub(super) const ARBITER_BIT: NodeId = 1 << 63;

/// Whether a node is an arbiter.
pub fn is_arbiter(node: NodeId) -> bool {
    node & ARBITER_BIT != 0
}

/// Why a change of the membership has failed. The library's own texts have Rust values in them.
pub(crate) fn change_failure(
    error: &RaftError<TypeConfig, ClientWriteError<TypeConfig>>,
) -> String {
    use ClientWriteError::{ForwardToLeader, LogEntryDiscarded};
    match error.api_error() {
        Some(ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_))) => {
            "another change of the membership is in progress".to_owned()
        }
        Some(ForwardToLeader(_) | LogEntryDiscarded(_)) => "the leader has changed".to_owned(),
        _ => error.to_string(),
    }
}
