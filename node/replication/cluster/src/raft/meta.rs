//! Conversions between Raft's IDs and votes and their stored form.

use super::types::{LogId, NodeId, TypeConfig, Vote};
use evergate_ownership::Candidacy;
use openraft::raft::VoteRequest;
use openraft::vote::{RaftCommittedLeaderId, RaftLeaderId};

pub(super) fn log_id((term, index): (u64, u64)) -> LogId {
    LogId::new(committed_leader(term), index)
}

pub(super) fn log_id_parts(id: &LogId) -> (u64, u64) {
    (id.leader_id.term, id.index)
}

fn committed_leader(term: u64) -> <LogId as HasLeader>::Leader {
    openraft::impls::leader_id_std::LeaderId::<u64, NodeId>::new(term, 0).to_committed()
}

/// Names the type of a committed leader, which the library does not export.
trait HasLeader {
    type Leader: RaftCommittedLeaderId;
}

impl<L: RaftCommittedLeaderId> HasLeader for openraft::LogId<L> {
    type Leader = L;
}

pub(in crate::raft) fn vote((term, node, committed): (u64, NodeId, bool)) -> Vote {
    if committed {
        Vote::new_committed(term, node)
    } else {
        Vote::new(term, node)
    }
}

pub(super) fn vote_parts(vote: &Vote) -> (u64, NodeId, bool) {
    (
        vote.leader_id.term,
        vote.leader_id.voted_for,
        vote.committed,
    )
}

pub(super) fn candidacy(request: &VoteRequest<TypeConfig>) -> Candidacy {
    let (term, node, _) = vote_parts(&request.vote);
    let log = request.last_log_id.as_ref().map(log_id_parts);
    Candidacy { term, log, node }
}
