//! The settings of a replica.

use evergate_model::UnixMillis;
use evergate_state::{Entry, FormatVersion, Outcome, State};
use evergate_store::KeyRing;
use std::{fmt, sync::Arc, time::Duration};

/// The state machine's transition function, with the signature of [`State::apply_in_term`].
pub type ApplyEntry = Arc<dyn Fn(&mut State, &Entry, Option<u64>) -> Vec<Outcome> + Send + Sync>;

/// Replica settings.
pub struct ReplicaConfig {
    /// Keys that seal stored data.
    pub keys: KeyRing,
    /// Clock for entry timestamps.
    pub clock: Box<dyn Fn() -> UnixMillis + Send>,
    /// Maximum queued proposals; further ones wait for a slot. Lazy proposals have a separate limit
    /// of the same size.
    pub queue: usize,
    /// Time a lazy proposal waits to be batched with others.
    pub tick: Duration,
    /// Log size in bytes that triggers a snapshot, provided it is also half the size of the
    /// previous snapshot.
    pub snapshot_bytes: u64,
    /// Number of log entries that triggers a snapshot.
    pub snapshot_entries: u64,
    /// The highest supported version of the replicated format: the latest, unless emulating another
    /// release.
    pub format_version: FormatVersion,
    /// Applies committed entries. It must be deterministic, and the same on all members.
    pub apply: ApplyEntry,
}

impl ReplicaConfig {
    /// Default settings.
    pub fn new(keys: impl Into<KeyRing>, clock: impl Fn() -> UnixMillis + Send + 'static) -> Self {
        Self {
            keys: keys.into(),
            clock: Box::new(clock),
            // More than the handshakes of a second at full load; a few MB.
            queue: 8192,
            tick: Duration::from_millis(50),
            snapshot_bytes: 4 << 20,
            snapshot_entries: 100_000,
            format_version: FormatVersion::LATEST,
            apply: Arc::new(State::apply_in_term),
        }
    }
}

impl fmt::Debug for ReplicaConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicaConfig")
            .field("queue", &self.queue)
            .field("tick", &self.tick)
            .field("snapshot_bytes", &self.snapshot_bytes)
            .field("snapshot_entries", &self.snapshot_entries)
            .finish_non_exhaustive()
    }
}
