//! The replicated state as a server sees it.

use crate::{
    Owners,
    context::{ReplicaContext, queue_slots},
    queue::{ProposeError, QueuedProposal},
    raft::{self, Cluster, EndSignals, JoinError, RaftConfig},
};
use evergate_state::{Command, FormatVersion, KeyId, Outcome, State, Topic};
use evergate_store::{KeyRing, Latencies};
use std::{
    fmt,
    sync::{Arc, atomic::Ordering},
    time::Instant,
};
use tokio::sync::{Semaphore, watch};

/// A member's copy of the replicated state. Clones share the replica. When the last is dropped,
/// pending proposals are committed and the log is closed ([`Replica::close`] waits for that).
#[derive(Clone)]
pub struct Replica(Arc<Handle>);

struct Handle {
    shared: Arc<ReplicaContext>,
    lazy: Arc<Semaphore>,
    cluster: Cluster,
    signals: Arc<EndSignals>,
}

/// Counters since the replica was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stats {
    /// Entries that were committed.
    pub commits: u64,
    /// Snapshots that were written.
    pub snapshots: u64,
    /// The index of the last entry that was applied.
    pub applied: u64,
}

impl Replica {
    /// Starts a member. A standalone member returns with every durable entry applied. A cluster
    /// member returns with the entries known to be committed applied; the rest follow once there is
    /// a leader. If its log is empty, it waits here until it has reached all others.
    ///
    /// # Errors
    /// If the log cannot be opened, is damaged, is shorter than it was, or is sealed with another
    /// key; or if the configuration or the credentials cannot be used.
    pub async fn join(config: RaftConfig) -> Result<Self, JoinError> {
        let lazy = queue_slots(&config.replica);
        let (shared, cluster, signals) = raft::start(config).await?;
        Ok(Self(Arc::new(Handle {
            shared,
            lazy,
            cluster,
            signals,
        })))
    }

    /// The replica's cluster, which may have just this member.
    pub fn cluster(&self) -> &Cluster {
        &self.0.cluster
    }

    /// Becomes true when the log is closed.
    #[cfg(feature = "testing")]
    pub fn ended(&self) -> watch::Receiver<bool> {
        self.0.shared.ended.subscribe()
    }

    /// Ends the member at once, as if by `kill -9`.
    #[cfg(feature = "testing")]
    pub fn abort(&self) {
        self.0.signals.abort.notify_one();
    }

    /// Proposes commands as part of one entry and waits until they are durable and applied locally.
    /// Returns one outcome each, in order. Proposals commit in the order their futures are first
    /// polled. There is no timeout, and dropping the future after its first poll does not cancel:
    /// the commands may still be committed.
    ///
    /// # Errors
    /// If the commands do not fit into an entry, or not all members understand them yet: then
    /// nothing was proposed. Or if the member is stopping or failed; then it is unknown whether
    /// they are durable.
    pub async fn propose(&self, commands: Vec<Command>) -> Result<Vec<Outcome>, ProposeError> {
        self.0.shared.propose(commands).await
    }

    /// Commits a host's use of a join token, with its entry in the audit log.
    ///
    /// # Errors
    /// As for [`Replica::propose`].
    pub async fn claim_token(
        &self,
        claim: evergate_state::TokenClaim,
    ) -> Result<Outcome, ProposeError> {
        raft::claims::commit(&self.0.shared, self.cluster().name(), claim).await
    }

    /// Proposes commands without waiting. They keep their order among all proposals and join the
    /// next batch, after at most one tick. Refusals are only logged.
    ///
    /// # Errors
    /// If the queue is full, in which case nothing was proposed. Otherwise as for
    /// [`Replica::propose`].
    pub fn propose_lazy(&self, commands: Vec<Command>) -> Result<(), ProposeError> {
        if commands.is_empty() {
            return Ok(());
        }
        let format = self.0.shared.format_for(&commands)?;
        let permit = Arc::clone(&self.0.lazy)
            .try_acquire_owned()
            .map_err(|_| ProposeError::Busy)?;
        self.0.shared.queue.push(
            QueuedProposal::new(commands, format, None, permit)?,
            self.0.shared.tick,
        )
    }

    /// This member's cluster keys, and those needed to open its stored data.
    pub fn keys(&self) -> (KeyRing, Vec<KeyId>) {
        let shared = &self.0.shared;
        (shared.ring.clone(), self.0.cluster.keys_needed(shared))
    }

    /// The highest supported version of the replicated format.
    pub fn format_version(&self) -> FormatVersion {
        self.0.shared.format_version
    }

    /// Reads the state as of the last entry that was applied here. Nothing is applied meanwhile:
    /// keep the closure short.
    pub fn read<R>(&self, read: impl FnOnce(&State) -> R) -> R {
        self.0.shared.read(read)
    }

    /// The owners of gateways, which can be read while an entry is applied.
    pub fn owners(&self) -> Owners {
        self.0.shared.owners.clone()
    }

    /// Reads one piece of a long list for an operator, and records for how long that held up
    /// commits.
    pub fn read_piece<R>(&self, read: impl FnOnce(&State) -> R) -> R {
        self.read(|state| {
            let began = Instant::now();
            let piece = read(state);
            self.0.shared.piece_times.count(began.elapsed());
            piece
        })
    }

    /// The durations of [`Replica::read_piece`] since the replica was opened.
    pub fn piece_times(&self) -> Latencies {
        self.0.shared.piece_times.read()
    }

    /// Watches for a storage failure. The member must then stop serving, since it can no longer
    /// commit.
    pub fn failed(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.0.shared.failed.subscribe()
    }

    /// Whether this member was removed, or belongs to a former generation of its cluster.
    pub fn is_excluded(&self) -> bool {
        let own = self.cluster().id();
        let reported = self.0.shared.failed.is_excluded();
        reported || self.read(|state| state.dismissed(own).is_some())
    }

    /// Like [`Replica::is_excluded`], but goes by Raft's membership, and so never waits for the
    /// lock of the state. Also true of a new member until the membership with it has arrived.
    pub fn is_outside(&self) -> bool {
        let own = self.cluster().id();
        let reported = self.0.shared.failed.is_excluded();
        reported || self.cluster().members().iter().all(|m| m.id != own)
    }

    /// The number of entries that were applied here.
    pub fn applied(&self) -> u64 {
        *self.0.shared.topics[Topic::Entries as usize].borrow()
    }

    /// Changes after each entry that may have changed a topic.
    pub fn follow(&self, topic: Topic) -> watch::Receiver<u64> {
        self.0.shared.follow(topic)
    }

    /// Waits until a topic of the state meets a condition. The condition must be cheap: nothing is
    /// applied while it runs.
    pub async fn until(&self, topic: Topic, is_met: impl Fn(&State) -> bool) {
        let mut changes = self.follow(topic);
        while !self.read(&is_met) {
            // The sender lives as long as `self`.
            let _ = changes.changed().await;
        }
    }

    /// Counters since the replica was opened.
    pub fn stats(&self) -> Stats {
        let shared = &self.0.shared;
        Stats {
            commits: shared.commits.load(Ordering::Relaxed),
            snapshots: shared.snapshots.load(Ordering::Relaxed),
            applied: self.applied(),
        }
    }

    /// Latencies of awaited proposals since the replica was opened, from submission until durable
    /// and applied locally.
    pub fn latencies(&self) -> Latencies {
        self.0.shared.latencies.read()
    }

    /// Stops accepting proposals, commits pending ones, and waits for the log to close.
    pub async fn close(&self) {
        self.0.end();
        // Fails only if the sender is gone, which cannot happen because `shared` holds it.
        let _ = self
            .0
            .shared
            .ended
            .subscribe()
            .wait_for(|ended| *ended)
            .await;
    }
}

impl Handle {
    fn end(&self) {
        self.shared.queue.end(ProposeError::Closed);
        self.signals.closed.notify_one();
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.end();
    }
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Replica").field(&self.stats()).finish()
    }
}
