//! The members allowed to call this member: Raft's membership or, until that exists, the configured
//! or reported members.

use super::{
    machine::Raft,
    types::{Membership, NodeId, RaftNode},
};
use evergate_sync::{Mutex, MutexGuard};
use openraft::async_runtime::WatchReceiver as _;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::sync::watch;

/// One member's view of the membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberList {
    /// Index of the membership log entry, if there is one.
    at: Option<u64>,
    /// All members.
    pub(crate) nodes: Vec<RaftNode>,
}

impl MemberList {
    /// Builds the list from a Raft membership.
    pub(crate) fn of(membership: &Membership) -> Self {
        Self {
            at: membership.log_id().as_ref().map(|id| id.index),
            nodes: membership.nodes().map(|(_, node)| node.clone()).collect(),
        }
    }
}

/// The latest known member list. Clones share it.
#[derive(Clone)]
pub(crate) struct KnownMembers {
    reported: Arc<Mutex<MemberList>>,
    raft: watch::Receiver<Option<Raft>>,
}

impl KnownMembers {
    /// Starts with the configured or stored members.
    pub(crate) fn new(configured: Vec<RaftNode>, raft: watch::Receiver<Option<Raft>>) -> Self {
        let reported = MemberList {
            at: None,
            nodes: configured,
        };
        Self {
            reported: Arc::new(Mutex::new(reported)),
            raft,
        }
    }

    fn reported(&self) -> MutexGuard<'_, MemberList> {
        self.reported.lock()
    }

    /// Adopts a list reported by an authenticated member. This is how a lagging member learns of
    /// new members with which it must elect a leader.
    pub(crate) fn update(&self, member_list: MemberList) {
        let mut reported = self.reported();
        if !member_list.nodes.is_empty() && member_list.at >= reported.at {
            *reported = member_list;
        }
    }

    /// Raft, once it runs.
    pub(crate) fn raft(&self) -> Option<Raft> {
        self.raft.borrow().clone()
    }

    /// The membership of this member's Raft, if there is one.
    pub(crate) fn membership(&self) -> Option<Arc<Membership>> {
        let raft = self.raft()?;
        let membership = Arc::clone(&raft.server_metrics().borrow_watched().membership_config);
        let any = membership.nodes().next().is_some();
        any.then_some(membership)
    }

    /// Whether the entry that added a node is known to be committed. Raft uses a membership before
    /// its commit, and the next leader may discard it. A node is a learner first, so the entry of a
    /// voter is committed.
    pub(crate) fn is_committed(&self, node: NodeId) -> bool {
        self.raft().is_some_and(|raft| {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            let membership = &metrics.membership_config;
            let is_applied = metrics.last_applied >= *membership.log_id();
            membership.voter_ids().any(|id| id == node)
                || (is_applied && membership.get_node(&node).is_some())
        })
    }

    /// Raft's members, unless another member reported a newer list.
    pub(crate) fn latest(&self) -> MemberList {
        let own = self.membership().map(|m| MemberList::of(&m));
        let reported = self.reported();
        match own {
            Some(own) if own.at >= reported.at => own,
            _ => reported.clone(),
        }
    }
}
