//! The current leader and voters, for the threads that keep leases.
//!
//! Raft locks its metrics for every message that it handles. A real-time thread that read them
//! would now and then wait for an ordinary thread that has lost its CPU. This copy is written only
//! when it changes, by the thread that sends lease heartbeats, so no lease heartbeat is based on an
//! outdated copy.

use super::{
    machine::Raft,
    meta::vote_parts,
    types::{Membership, Vote},
};
use evergate_tasks::Task;
use openraft::async_runtime::WatchReceiver as _;
use std::sync::Arc;
use tokio::{runtime::Handle, sync::watch, task::JoinSet};

/// This member's role, as of a moment ago.
#[derive(Clone, PartialEq)]
pub(super) struct LeaderView {
    /// The vote that made this member the leader, if it is the leader.
    pub(super) leading: Option<Vote>,
    pub(super) membership: Arc<Membership>,
}

impl LeaderView {
    /// Reads the role from Raft itself.
    pub(super) fn of(raft: &Raft) -> Self {
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let (_, leader, is_elected) = vote_parts(&metrics.vote);
        let leads = metrics.state.is_leader() && is_elected && leader == metrics.id;
        Self {
            leading: leads.then_some(metrics.vote),
            membership: Arc::clone(&metrics.membership_config),
        }
    }

    /// Keeps a copy up to date, by a task on this runtime.
    pub(super) fn watch(
        raft: &Raft,
        tasks: &mut JoinSet<()>,
        runtime: &Handle,
    ) -> watch::Receiver<Self> {
        let mut metrics = raft.server_metrics();
        let raft = raft.clone();
        let (leader_view, watched) = watch::channel(Self::of(&raft));
        let following = async move {
            loop {
                let now = Self::of(&raft);
                if *leader_view.borrow() != now {
                    leader_view.send_replace(now);
                }
                if metrics.changed().await.is_err() {
                    return leader_view.send_modify(|leader_view| leader_view.leading = None);
                }
            }
        };
        Task::essential("leader-view")
            .on(runtime)
            .spawn_in(tasks, following);
        watched
    }
}
