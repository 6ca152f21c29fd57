//! The members with which this member talks, and their keys (invariant 15): Raft's membership or,
//! until that exists, the configured or reported members.

use super::{
    machine::Raft,
    types::{Membership, NodeId, RaftNode},
};
use evergate_interconnect::{
    KeyCheck,
    tls::{member_key, names},
};
use evergate_model::{MemberKey, wire::Added};
use evergate_sync::{Mutex, MutexGuard};
use openraft::async_runtime::WatchReceiver as _;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::sync::watch;

/// The other end of a connection, whose certificate is from the cluster CA.
#[derive(Clone)]
pub(crate) struct Peer {
    certificate: CertificateDer<'static>,
    /// The certificate's key, and the role that the certificate claims.
    pub(crate) key: MemberKey,
}

impl Peer {
    /// The holder of the first certificate of a chain.
    pub(crate) fn of(chain: &[CertificateDer<'static>]) -> io::Result<Self> {
        let peer = chain.first().and_then(|certificate| {
            let key = member_key(certificate)?;
            let certificate = certificate.clone();
            Some(Self { certificate, key })
        });
        peer.ok_or_else(|| io::Error::other("no certificate"))
    }

    /// Whether the certificate has this name.
    pub(crate) fn is_named(&self, name: &str) -> bool {
        names(&self.certificate, name)
    }

    /// Whether this is a node's member, in its role.
    pub(crate) fn is(&self, node: &RaftNode) -> bool {
        node.admits(self.key) && self.is_named(&node.name)
    }
}

/// One member's view of the membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberList {
    /// Index of the membership log entry, if there is one.
    at: Option<u64>,
    /// All members.
    pub(crate) nodes: Vec<RaftNode>,
    /// The term of that entry.
    term: Added<u64>,
}

impl MemberList {
    /// Builds the list from a Raft membership.
    pub(crate) fn of(membership: &Membership) -> Self {
        Self {
            at: membership.log_id().as_ref().map(|id| id.index),
            nodes: membership.nodes().map(|(_, node)| node.clone()).collect(),
            term: Added(membership.log_id().as_ref().map(|id| id.leader_id.term)),
        }
    }

    /// Whether the sender has a membership, but has not given its term, as releases before 0.2.0.
    pub(super) fn lacks_term(&self) -> bool {
        self.at.is_some() && self.term.0.is_none()
    }

    /// Whether this list is as recent as another. An entry that a later leader has discarded can
    /// have the higher index.
    fn supersedes(&self, other: &Self) -> bool {
        match self.term.0.zip(other.term.0) {
            Some((own, its)) => (own, self.at) >= (its, other.at),
            None => self.at >= other.at,
        }
    }

    /// The member that a peer is.
    pub(crate) fn find(&self, peer: &Peer) -> Option<&RaftNode> {
        self.nodes.iter().find(|node| peer.is(node))
    }

    /// Whether the cluster lists keys. If so, a certificate alone admits nobody.
    pub(crate) fn has_keys(&self) -> bool {
        self.nodes.iter().any(|node| !node.keys.is_empty())
    }
}

/// The latest known member list. Clones share it.
#[derive(Clone)]
pub(crate) struct KnownMembers {
    reported: Arc<Mutex<MemberList>>,
    raft: watch::Receiver<Option<Raft>>,
    /// Counts the changes of the list, for which connections check their keys again.
    changes: Arc<AtomicU64>,
}

impl KnownMembers {
    /// Starts with the configured or stored members.
    pub(crate) fn new(configured: Vec<RaftNode>, raft: watch::Receiver<Option<Raft>>) -> Self {
        let reported = MemberList {
            at: None,
            nodes: configured,
            term: Added(None),
        };
        Self {
            reported: Arc::new(Mutex::new(reported)),
            raft,
            changes: Arc::default(),
        }
    }

    fn reported(&self) -> MutexGuard<'_, MemberList> {
        self.reported.lock()
    }

    /// Adopts a list reported by an authenticated member. This is how a lagging member learns of
    /// new members with which it must elect a leader.
    pub(crate) fn update(&self, member_list: MemberList) {
        let mut reported = self.reported();
        let is_news = !member_list.nodes.is_empty() && member_list != *reported;
        if is_news && member_list.supersedes(&reported) {
            *reported = member_list;
            self.changes.fetch_add(1, Ordering::Release);
        }
    }

    /// Notes each change of Raft's membership, until Raft ends.
    pub(crate) async fn follow(self, raft: Raft) {
        let mut metrics = raft.server_metrics();
        loop {
            self.changes.fetch_add(1, Ordering::Release);
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// Makes a check that asks `judge` now, and again whenever the list has changed.
    pub(crate) fn key_check(
        &self,
        mut judge: impl FnMut(&MemberList) -> Result<(), &'static str> + Send + 'static,
    ) -> KeyCheck {
        let known = self.clone();
        let mut passed = None;
        Box::new(move || {
            let changes = Some(known.changes.load(Ordering::Acquire));
            if passed != changes {
                let refused = |why| io::Error::new(io::ErrorKind::InvalidData, why);
                judge(&known.latest()).map_err(refused)?;
                passed = changes;
            }
            Ok(())
        })
    }

    /// Whether the cluster would accept this key from the member of this name. An entry that lists
    /// the key must be committed: a leader that is cut off could otherwise lock itself out.
    pub(crate) fn admits(&self, name: &str, key: MemberKey) -> bool {
        let committed = self.raft().map(|raft| {
            let metrics = raft.server_metrics();
            MemberList::of(&metrics.borrow_watched().committed_membership_config)
        });
        committed.into_iter().chain([self.latest()]).all(|list| {
            let mut own = list.nodes.iter().filter(|n| n.name == name).peekable();
            own.peek().is_none() || own.any(|node| node.admits(key))
        })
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
            Some(own) if own.supersedes(&reported) => own,
            _ => reported.clone(),
        }
    }
}
