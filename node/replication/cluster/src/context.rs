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
        atomic::{AtomicBool, AtomicU64, Ordering},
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
    has_latest_format: AtomicBool,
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
            has_latest_format: AtomicBool::new(false),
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
        // The format never drops, so a proposer need not wait for the state once it is the latest.
        if self.has_latest_format.load(Ordering::Relaxed) {
            return Ok(FormatVersion::LATEST);
        }
        let format = self.read(|state| {
            state
                .check_format(commands)
                .map(|()| state.format_version())
        })?;
        if format >= FormatVersion::LATEST {
            self.has_latest_format.store(true, Ordering::Relaxed);
        }
        Ok(format)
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
