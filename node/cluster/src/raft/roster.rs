//! The members allowed to call this one: Raft's membership or, until that exists, the configured or
//! reported members.

use super::types::{Membership, Node, Raft};
use openraft::async_runtime::WatchReceiver as _;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::watch;

/// One member's view of the membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Roster {
    /// Index of the membership log entry, if there is one.
    at: Option<u64>,
    /// All members.
    pub(crate) nodes: Vec<Node>,
}

impl Roster {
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
pub(crate) struct Known {
    told: Arc<Mutex<Roster>>,
    raft: watch::Receiver<Option<Raft>>,
}

impl Known {
    /// Starts with the configured or stored members.
    pub(crate) fn new(configured: Vec<Node>, raft: watch::Receiver<Option<Raft>>) -> Self {
        let told = Roster {
            at: None,
            nodes: configured,
        };
        Self {
            told: Arc::new(Mutex::new(told)),
            raft,
        }
    }

    fn told(&self) -> MutexGuard<'_, Roster> {
        self.told.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adopts a list reported by an authenticated member. This is how a lagging member learns of
    /// new members it must elect a leader with.
    pub(crate) fn tell(&self, roster: Roster) {
        let mut told = self.told();
        if !roster.nodes.is_empty() && roster.at >= told.at {
            *told = roster;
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

    /// Raft's members, unless another member reported a newer list.
    pub(crate) fn latest(&self) -> Roster {
        let own = self.membership().map(|m| Roster::of(&m));
        let told = self.told();
        match own {
            Some(own) if own.at >= told.at => own,
            _ => told.clone(),
        }
    }
}
