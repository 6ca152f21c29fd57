//! The statuses that this member has verified, until the cluster has committed them.

use evergate_gateway::log::ReplicatedLog;
use evergate_ike::certificate::{CertificateRef, CertificateStatus, StatusSource};
use evergate_state::{Command, Outcome, State};
use std::{collections::BTreeMap, time::Duration};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

evergate_catalog::limits! {
    /// Time that the refusal of a revoked peer waits for the commit of the revocation. A member
    /// without a majority must refuse the peer too, and invariant 3 allows that after this time.
    const COMMIT_TIMEOUT: Duration = Duration::from_secs(6);

    /// Statuses of certificates that wait for their commit, good and revoked ones each. Further
    /// ones are proposed after the next check of their certificates.
    const MAX_UNCOMMITTED: usize = 10_000;
}

/// Statuses in one entry of the log.
const BATCH: usize = 256;

/// Pause after a proposal that has failed.
const RETRY: Duration = Duration::from_secs(1);

type Waiting = BTreeMap<(CertificateRef, StatusSource), CertificateStatus>;

/// Apart, so that good statuses neither delay a revocation nor take its room.
#[derive(Default)]
struct Queues {
    revoked: Waiting,
    good: Waiting,
}

impl Queues {
    fn insert(&mut self, new: CertificateStatus) {
        let key = (new.of, new.source);
        let known = self.revoked.get(&key).or_else(|| self.good.get(&key));
        if known.is_some_and(|known| known.rank() > new.rank()) {
            return;
        }
        self.revoked.remove(&key);
        self.good.remove(&key);
        let queue = self.of(&new);
        if queue.len() < MAX_UNCOMMITTED {
            queue.insert(key, new);
        }
    }

    /// Removes a status, unless a later one has replaced it.
    fn remove(&mut self, status: &CertificateStatus) {
        let (key, queue) = ((status.of, status.source), self.of(status));
        if queue.get(&key) == Some(status) {
            queue.remove(&key);
        }
    }

    fn of(&mut self, status: &CertificateStatus) -> &mut Waiting {
        match status.revoked {
            true => &mut self.revoked,
            false => &mut self.good,
        }
    }

    fn revokes(&self, certificates: &[CertificateRef]) -> bool {
        let is_revoked = |of: &CertificateRef| {
            let mut sources = StatusSource::ALL.into_iter();
            sources.any(|source| self.revoked.contains_key(&(*of, source)))
        };
        certificates.iter().any(is_revoked)
    }
}

/// The way of statuses into the log.
pub(crate) struct UncommittedStatuses {
    log: ReplicatedLog,
    queues: watch::Sender<Queues>,
}

impl UncommittedStatuses {
    pub(super) fn new(log: ReplicatedLog) -> Self {
        let queues = watch::Sender::default();
        Self { log, queues }
    }

    /// Queues the statuses that the cluster lacks, and waits for the commit of the revocations
    /// among them. A successor must not admit a peer whom we have refused.
    pub(super) async fn report(&self, mut statuses: Vec<CertificateStatus>) {
        // The end of a hold is no news to a cluster that has yet to hear of the hold.
        statuses.retain(|status| {
            self.log.read(|state| state.statuses().is_news(status)) || self.revokes(&[status.of])
        });
        if statuses.is_empty() {
            return;
        }
        let revoked = Vec::from_iter(statuses.iter().filter(|s| s.revoked).map(|s| s.of));
        self.queues.send_modify(|queues| {
            for status in statuses {
                queues.insert(status);
            }
        });
        if self.log.read(keeps_statuses) {
            let mut queues = self.queues.subscribe();
            let committed = queues.wait_for(|queues| !queues.revokes(&revoked));
            drop(timeout(COMMIT_TIMEOUT, committed).await);
        }
    }

    /// Whether one of these certificates has a revocation that only this member knows.
    pub(crate) fn revokes(&self, certificates: &[CertificateRef]) -> bool {
        self.queues.borrow().revokes(certificates)
    }

    /// Proposes each status until it is committed. Never returns.
    pub(crate) async fn commit(&self) {
        let mut changes = self.queues.subscribe();
        loop {
            let batch: Vec<CertificateStatus> = {
                let queues = changes.borrow_and_update();
                let all = queues.revoked.values().chain(queues.good.values());
                all.take(BATCH).copied().collect()
            };
            if batch.is_empty() {
                // The sender lives as long as `self`.
                let _ = changes.changed().await;
            } else if self.propose(batch.clone()).await {
                self.queues.send_modify(|queues| {
                    for status in &batch {
                        queues.remove(status);
                    }
                });
            } else {
                sleep(RETRY).await;
            }
        }
    }

    /// Returns whether the statuses are committed.
    async fn propose(&self, statuses: Vec<CertificateStatus>) -> bool {
        if !self.log.read(keeps_statuses) {
            return false;
        }
        let outcome = self.log.propose(Command::NoteStatuses(statuses)).await;
        matches!(outcome, Ok(Outcome::Applied))
    }
}

/// Whether the cluster's format has statuses. They wait here while an upgrade is not finalised.
fn keeps_statuses(state: &State) -> bool {
    Command::NoteStatuses(Vec::new()).format_version() <= state.format_version()
}
