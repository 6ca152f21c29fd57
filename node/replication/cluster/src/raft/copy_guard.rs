//! Keeps a copy of a member's disk from acting where Raft would not stop it.
//!
//! A clone has the node ID of a running member, so a process first sends a greeting to its own
//! address. A restored disk on which its node is the only voter needs no other vote, and would
//! write a second log with the same terms. Such a process exchanges nothing but greetings with
//! another member until that member's [`Report`] matches this disk.

use super::{
    CopyKind, JoinError,
    bootstrap::{key_check, random},
    generation_guard::OwnGeneration,
    log::LogStore,
    machine::{LocalProposer, ProposerProgress},
    rollback::{self, ROLLED_BACK, Verdict},
    transport::MemberClients,
    types::{LogId, Membership, NodeId, RaftNode},
};
use crate::context::ReplicaContext;
use evergate_catalog::log;
use evergate_proto::cluster::HelloRequest;
use evergate_sync::{Mutex, MutexGuard};
use futures::future::{join, join_all};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
};
use tokio::sync::Notify;

/// The reason for a greeting that asks for a [`Report`].
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Inquiry {
    /// The process with this number calls its own address.
    Address(u64),
    /// The caller compares its disk.
    Disk,
    /// The caller has found that its disk was restored.
    RolledBack,
}

/// A member's knowledge of the caller.
#[derive(Serialize, Deserialize)]
pub(crate) struct Report {
    /// The random number of the process that answers.
    pub(super) process: u64,
    pub(super) committed: Option<LogId>,
    /// The caller's last batch that was applied; `None` until the log has been replayed.
    pub(super) progress: Option<ProposerProgress>,
}

/// The names of the members with which only greetings are exchanged. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Unconfirmed(Arc<Mutex<BTreeSet<String>>>);

impl Unconfirmed {
    fn lock(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.lock()
    }

    pub(crate) fn contains(&self, member: &str) -> bool {
        self.lock().contains(member)
    }
}

/// Makes and answers inquiries.
pub(crate) struct CopyGuard {
    process: u64,
    own: OnceLock<LocalProposer>,
    log: LogStore,
    shared: Arc<ReplicaContext>,
    generation: OwnGeneration,
    pub(crate) unconfirmed: Unconfirmed,
    /// Another member's Raft has reached this process at its member's address.
    pub(crate) reached: Notify,
}

impl CopyGuard {
    pub(super) fn new(
        log: &LogStore,
        shared: &Arc<ReplicaContext>,
        generation: &OwnGeneration,
        peers: Option<&MemberClients>,
    ) -> Result<Arc<Self>, JoinError> {
        Ok(Arc::new(Self {
            process: random()?,
            own: OnceLock::new(),
            log: log.clone(),
            shared: Arc::clone(shared),
            generation: generation.clone(),
            unconfirmed: peers.map(|p| p.unconfirmed.clone()).unwrap_or_default(),
            reached: Notify::new(),
        }))
    }

    /// Answers a node of this member. `runs` says whether Raft has started here.
    pub(crate) fn answer(
        &self,
        inquiry: Inquiry,
        member: &str,
        node: NodeId,
        runs: bool,
    ) -> Report {
        let note = |kind, node| self.log.measurements().copies().note(member, kind, node);
        match inquiry {
            Inquiry::Address(process) if process != self.process => {
                note(CopyKind::Clone, process);
                log!(
                    JoinRefused,
                    member,
                    "a clone of {member:?} with a copy of its disk was started, and is refused"
                );
            }
            Inquiry::RolledBack => {
                note(CopyKind::Restored, node);
                log!(
                    MemberRolledBack,
                    member,
                    "the disk of {member:?} was restored from a copy: that member does not count until it has rejoined"
                );
            }
            Inquiry::Address(_) | Inquiry::Disk => {}
        }
        Report {
            process: self.process,
            committed: self.log.committed(),
            progress: self
                .own
                .get()
                .filter(|_| runs)
                .map(|own| own.window.history.latest(node)),
        }
    }

    fn greeting(&self) -> HelloRequest {
        HelloRequest {
            key_check: key_check(&self.shared.ring),
            node: self.own.get().map_or(0, |own| own.member),
            generation: self.generation.to_proto(),
            ..HelloRequest::default()
        }
    }

    /// Checks this disk before Raft starts from it.
    ///
    /// # Errors
    /// If this process is a clone, or is the only voter according to a restored disk.
    pub(super) async fn check_start(
        &self,
        own: &LocalProposer,
        stored: &Membership,
        peers: &MemberClients,
    ) -> Result<(), JoinError> {
        self.own.get_or_init(|| own.clone());
        let votes_alone = stored.voter_ids().eq([own.member]);
        let others = stored
            .nodes()
            .filter(|(id, _)| votes_alone && **id != own.member);
        let others: Vec<RaftNode> = others.map(|(_, node)| node.clone()).collect();
        *self.unconfirmed.lock() = others.iter().map(|node| node.name.clone()).collect();
        let ask = |node| peers.inquire(node, self.greeting(), Inquiry::Disk);
        let address = self.check_address(stored.get_node(&own.member), peers);
        let (address, reports) = join(address, join_all(others.iter().map(ask))).await;
        address?;
        // Nothing is committed without the disk of the only voter.
        let is_ahead = |report: Report| report.committed > self.log.last();
        if reports.into_iter().flatten().flatten().any(is_ahead) {
            self.give_up(&others, peers).await;
            return Err(JoinError::Log(ROLLED_BACK.into()));
        }
        Ok(())
    }

    async fn check_address(
        &self,
        own: Option<&RaftNode>,
        peers: &MemberClients,
    ) -> Result<(), JoinError> {
        let Some(own) = own.filter(|own| !own.address.is_empty()) else {
            return Ok(());
        };
        match peers
            .inquire(own, self.greeting(), Inquiry::Address(self.process))
            .await
        {
            Ok(Some(report)) if report.process != self.process => Err(JoinError::Refused(format!(
                "{:?} already runs at {}: this process is a clone of it",
                own.name, own.address
            ))),
            _ => Ok(()),
        }
    }

    /// Compares this disk with the disks of the given members that are not confirmed yet.
    pub(super) async fn confirm(&self, others: &[RaftNode], peers: &MemberClients) {
        let Some(own) = self.own.get() else { return };
        let pending = others
            .iter()
            .filter(|node| self.unconfirmed.contains(&node.name));
        let compared = pending.map(|node| async move {
            let verdict = match peers.inquire(node, self.greeting(), Inquiry::Disk).await {
                Ok(Some(Report {
                    progress: Some(theirs),
                    ..
                })) => own
                    .window
                    .history
                    .judge(own.member, own.incarnation, theirs),
                Ok(None) => Verdict::Fits,
                _ => Verdict::Undecided,
            };
            match verdict {
                Verdict::Fits => _ = self.unconfirmed.lock().remove(&node.name),
                Verdict::RolledBack => self.give_up(others, peers).await,
                Verdict::Undecided => {}
            }
        });
        join_all(compared).await;
    }

    async fn give_up(&self, others: &[RaftNode], peers: &MemberClients) {
        let tell = |node| peers.inquire(node, self.greeting(), Inquiry::RolledBack);
        join_all(others.iter().map(tell)).await;
        rollback::give_up(&self.log, &self.shared.failed).await;
    }
}
