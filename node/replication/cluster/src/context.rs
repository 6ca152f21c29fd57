//! The state that a replica's handles share with its Raft tasks.

use crate::{
    Owners,
    config::{ApplyEntry, ReplicaConfig},
    failure::FailureSignal,
    queue::{ProposalQueue, ProposeError, QueuedProposal},
};
use evergate_state::{Command, FormatVersion, Migration, Outcome, State, Topic};
use evergate_store::{Histogram, KeyRing, keys_in_use::KeysInUse};
use evergate_sync::RwLock;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU16, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::{Semaphore, oneshot, watch};

/// State shared by a replica's handles and tasks.
pub(crate) struct ReplicaContext {
    pub(crate) queue: ProposalQueue,
    pub(crate) state: RwLock<State>,
    pub(crate) owners: Owners,
    /// For each topic, its version; for [`Topic::Entries`], the number of applied entries.
    pub(crate) topics: [watch::Sender<u64>; Topic::ALL.len()],
    pub(crate) failed: FailureSignal,
    pub(crate) ended: watch::Sender<bool>,
    pub(crate) commits: AtomicU64,
    pub(crate) snapshots: AtomicU64,
    pub(crate) latencies: Histogram,
    pub(crate) piece_times: Histogram,
    /// The highest supported version of the replicated format.
    pub(crate) format_version: FormatVersion,
    /// A copy of the state's format version, so that a proposer never waits for the state's lock,
    /// which it may be holding itself.
    format_in_use: AtomicU16,
    /// Set while an offline store is read that needs it.
    pub(crate) migration: Option<Migration>,
    pub(crate) apply: ApplyEntry,
    pub(crate) ring: KeyRing,
    pub(crate) keys_in_use: KeysInUse,
    /// Queue slots for awaited proposals.
    eager: Arc<Semaphore>,
    /// Maximum batching delay.
    pub(crate) tick: Duration,
}

impl ReplicaContext {
    pub(crate) fn new(config: &ReplicaConfig) -> Self {
        Self {
            eager: queue_slots(config),
            tick: config.tick,
            queue: ProposalQueue::new(),
            state: RwLock::new(State::new()),
            owners: Owners::default(),
            topics: Default::default(),
            failed: FailureSignal::default(),
            ended: watch::Sender::new(false),
            commits: AtomicU64::new(0),
            snapshots: AtomicU64::new(0),
            latencies: Histogram::default(),
            piece_times: Histogram::default(),
            format_version: config.format_version,
            format_in_use: AtomicU16::new(FormatVersion::default().0),
            migration: None,
            apply: Arc::clone(&config.apply),
            ring: config.keys.clone(),
            keys_in_use: KeysInUse::default(),
        }
    }

    /// See [`Replica::propose`].
    pub(crate) async fn propose(
        &self,
        commands: Vec<Command>,
    ) -> Result<Vec<Outcome>, ProposeError> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        let format = self.format_for(&commands)?;
        let began = Instant::now();
        let permit = Arc::clone(&self.eager)
            .acquire_owned()
            .await
            .map_err(|_| ProposeError::Closed)?;
        let (answer, outcome) = oneshot::channel();
        let proposal = QueuedProposal::new(commands, format, Some(answer), permit)?;
        self.queue.push(proposal, self.tick)?;
        // Every proposal gets a response. Should that change, treating the outcome as unknown is
        // safe.
        let outcome = outcome.await;
        if matches!(outcome, Ok(Ok(_))) {
            self.latencies.count(began.elapsed());
        }
        outcome.unwrap_or_else(|_| Err(ProposeError::Failed("the member ended".into())))
    }

    /// The format in which to encode commands. Refuses those that the cluster's format lacks,
    /// which members of the previous release could not read.
    pub(crate) fn format_for(&self, commands: &[Command]) -> Result<FormatVersion, ProposeError> {
        let format = FormatVersion(self.format_in_use.load(Ordering::Acquire));
        format.check(commands)?;
        Ok(format)
    }

    /// Updates what is read without the state's lock. The caller has just changed the state, and
    /// still holds that lock.
    pub(crate) fn follow_change(&self, state: &State) {
        self.owners.follow(state);
        let format = state.format_version();
        self.format_in_use.store(format.0, Ordering::Release);
    }

    /// See [`Replica::follow`].
    pub(crate) fn follow(&self, topic: Topic) -> watch::Receiver<u64> {
        self.topics[topic as usize].subscribe()
    }

    /// See [`Replica::read`].
    pub(crate) fn read<R>(&self, read: impl FnOnce(&State) -> R) -> R {
        read(&self.state.read())
    }
}

pub(crate) fn queue_slots(config: &ReplicaConfig) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(
        config.queue.clamp(1, Semaphore::MAX_PERMITS),
    ))
}
