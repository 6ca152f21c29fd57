//! The state that a replica's handles share with its Raft tasks.

use crate::{
    Owners,
    config::{ApplyEntry, ReplicaConfig},
    failure::FailureSignal,
    queue::{ProposalQueue, ProposeError, QueuedProposal},
};
use evergate_state::{Command, FormatVersion, Outcome, State, Topic};
use evergate_store::{Histogram, KeyRing, keys_in_use::KeysInUse};
use evergate_sync::RwLock;
use std::{
    sync::{Arc, atomic::AtomicU64},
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
        self.check_format_version(&commands)?;
        let began = Instant::now();
        let permit = Arc::clone(&self.eager)
            .acquire_owned()
            .await
            .map_err(|_| ProposeError::Closed)?;
        let (answer, outcome) = oneshot::channel();
        let proposal = QueuedProposal::new(commands, Some(answer), permit)?;
        self.queue.push(proposal, self.tick)?;
        // Every proposal gets a response. Should that change, treating the outcome as unknown is
        // safe.
        let outcome = outcome.await;
        if matches!(outcome, Ok(Ok(_))) {
            self.latencies.count(began.elapsed());
        }
        outcome.unwrap_or_else(|_| Err(ProposeError::Failed("the member ended".into())))
    }

    /// Rejects commands newer than the active format version, which older members could not read.
    pub(crate) fn check_format_version(&self, commands: &[Command]) -> Result<(), ProposeError> {
        let needed = commands.iter().map(Command::format_version).max();
        let needed = needed.filter(|version| *version > FormatVersion::FIRST);
        match needed {
            Some(version) if version > self.read(State::format_version) => {
                Err(ProposeError::NotYet(version))
            }
            _ => Ok(()),
        }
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
