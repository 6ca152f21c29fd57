//! Tracks the cluster's generation, and stops this member when a later one exists.

use super::{
    JoinError,
    log::{LogStore, StoredIdentity},
    member_list::MemberList,
    transport::MemberClients,
    types::{NodeId, RaftNode},
};
use crate::failure::FailureSignal;
use bytes::Bytes;
use evergate_catalog::log;
use evergate_proto::cluster::{self as proto, HelloRequest};
use evergate_store::{Generation, KeyRing};
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

/// A call came from a member of another generation of the cluster.
#[derive(Debug, thiserror::Error)]
#[error(
    "this is generation {} of the cluster, but the other member belongs to generation {}",
    own.number,
    theirs.number
)]
pub(crate) struct GenerationMismatch {
    pub(crate) own: Generation,
    pub(crate) theirs: Generation,
}

evergate_catalog::limits! {
    /// Time that a starting member waits for reports of a later generation. The members that it
    /// asks may be dead.
    const QUERY_TIMEOUT: Duration = Duration::from_millis(500);
}

/// The cluster's generation, once known. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct OwnGeneration(Arc<OnceLock<Generation>>);

impl OwnGeneration {
    /// `None` while the log is empty and the member has not been admitted.
    pub(crate) fn get(&self) -> Option<Generation> {
        self.0.get().copied()
    }

    /// Sets the generation.
    pub(super) fn set(&self, generation: Generation) {
        // A second call sets the same value.
        let _ = self.0.set(generation);
    }

    /// The generation in wire format.
    pub(crate) fn to_proto(&self) -> Option<proto::Generation> {
        self.get().map(to_proto)
    }
}

pub(super) fn to_proto(generation: Generation) -> proto::Generation {
    proto::Generation {
        number: generation.number,
        founded: generation.founded,
    }
}

/// Converts from wire format. A missing value means the first generation.
pub(super) fn from_proto(reported: Option<proto::Generation>) -> Generation {
    reported.map_or(Generation::FIRST, |g| Generation {
        founded: g.founded,
        number: g.number,
    })
}

/// Detects that this member's generation has been superseded.
#[derive(Clone)]
pub(crate) struct GenerationGuard {
    pub(crate) own: OwnGeneration,
    log: LogStore,
    failed: FailureSignal,
}

impl GenerationGuard {
    /// Creates the guard for a member that has, or will have, this log.
    ///
    /// # Errors
    /// If the log is already superseded.
    pub(super) fn new(
        identity: &StoredIdentity,
        log: LogStore,
        failed: FailureSignal,
    ) -> Result<Self, JoinError> {
        if let Some(later) = identity.superseded {
            return Err(superseded(identity.generation, later));
        }
        let own = OwnGeneration::default();
        if !identity.pristine {
            own.set(identity.generation);
        }
        Ok(Self { own, log, failed })
    }

    /// Checks a caller's generation. A caller of an older generation is refused; a later generation
    /// supersedes this member.
    ///
    /// # Errors
    /// If the caller's generation differs from this member's.
    pub(crate) async fn check(&self, theirs: Generation) -> Result<(), GenerationMismatch> {
        let Some(own) = self.own.get() else {
            return Ok(());
        };
        if theirs > own {
            self.end(theirs).await;
        }
        self.agree(Some(theirs))
    }

    /// Checks that a call comes from this generation.
    ///
    /// # Errors
    /// If the call comes from another generation. The refusal names this member's generation.
    pub(crate) fn agree(&self, theirs: Option<Generation>) -> Result<(), GenerationMismatch> {
        let theirs = theirs.unwrap_or_default();
        match self.own.get() {
            Some(own) if own != theirs => Err(GenerationMismatch { own, theirs }),
            _ => Ok(()),
        }
    }

    /// Stops serving because a later generation exists, and marks this disk so that it is never
    /// served from again.
    pub(super) async fn end(&self, later: Generation) {
        let own = self.own.get().unwrap_or_default();
        let why = superseded(own, later).to_string();
        log!(
            Superseded,
            generation = own.number,
            later = later.number,
            "{why}"
        );
        if let Err(error) = self.log.supersede(later).await {
            log!(SupersededUnrecorded, %error, "cannot record that this generation is superseded");
        }
        self.failed.exclude(&why);
    }

    /// Asks these members whether there is a later generation.
    ///
    /// # Errors
    /// If a member reports a later generation.
    pub(super) async fn ask(
        &self,
        others: Vec<RaftNode>,
        node: NodeId,
        ring: &KeyRing,
        peers: &MemberClients,
    ) -> Result<(), JoinError> {
        let request = HelloRequest {
            key_check: super::bootstrap::key_check(ring),
            members: Bytes::new(),
            node,
            generation: self.own.to_proto(),
        };
        let asked = others.iter().map(|other| {
            let mut peer = peers.member(other);
            let request = request.clone();
            // Time out each call separately, so an unresponsive member does not mask the others'
            // responses.
            async move {
                let reported = tokio::time::timeout(QUERY_TIMEOUT, peer.hello(request))
                    .await
                    .ok()?;
                reported.err()?.later_generation()
            }
        });
        let reported = futures::future::join_all(asked).await;
        let later = reported.into_iter().flatten();
        match later.max() {
            Some(later) => {
                self.end(later).await;
                Err(superseded(self.own.get().unwrap_or_default(), later))
            }
            None => Ok(()),
        }
    }
}

/// The members to query at startup: those in the log and those in the configuration.
pub(super) fn others(configured: &[RaftNode], stored: &MemberList, own: &str) -> Vec<RaftNode> {
    let mut all: Vec<RaftNode> = configured.iter().chain(&stored.nodes).cloned().collect();
    all.retain(|n| n.name != own && !n.address.is_empty());
    all.sort_by(|a, b| (&a.name, &a.address).cmp(&(&b.name, &b.address)));
    all.dedup();
    all
}

/// The error for a member of a superseded generation.
pub(super) fn superseded(own: Generation, later: Generation) -> JoinError {
    if own.number == later.number {
        return JoinError::Forked(own.number);
    }
    JoinError::Superseded {
        own: own.number,
        later: later.number,
    }
}
