//! The state machine: applies committed entries, notifies proposers, and builds and installs
//! snapshots.

use super::{
    JoinError,
    long_work::{self, LARGE_ENTRY, is_brief},
    types::{
        Incarnation, LogId, Membership, NodeId, ProposalBatch, Snapshot, SnapshotMeta, TypeConfig,
        is_arbiter,
    },
    window::ProposalWindow,
};
use crate::{context::ReplicaContext, plaintext::Plaintext};
use bytes::Bytes;
use evergate_catalog::log;
use evergate_state::{
    Entry, FormatVersion, KeyId, Migration, Outcome, SnapshotError, SnapshotSource, State, Topic,
};
use evergate_store as store;
use evergate_store::{
    StoreError,
    seal::{BlobKind, Sealer},
};
use evergate_sync::{Mutex, MutexGuard};
use evergate_tasks::Task;
use futures::{Stream, TryStreamExt};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder, StoredMembership,
    storage::{EntryResponder, RaftStateMachine},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::{sync::Notify, task::yield_now};
use zeroize::Zeroize;

/// The first byte of an unsealed snapshot.
const FORMAT: u8 = 1;

/// The last applied batch of a member. Batches are applied exactly once, in order of their numbers:
/// a batch that is out of sequence is ignored, and its proposer resends it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProposerProgress {
    pub(super) incarnation: Incarnation,
    pub(super) last: u64,
}

/// Snapshot metadata stored with the state.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct SnapshotHeader {
    applied: Option<LogId>,
    membership: Membership,
    proposers: BTreeMap<NodeId, ProposerProgress>,
}

impl SnapshotHeader {
    pub(super) fn meta(&self) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.membership.clone(),
        }
    }
}

/// The state machine of a member.
pub struct StateMachine {
    shared: Arc<ReplicaContext>,
    head: SnapshotHeader,
    snapshots: Arc<SnapshotManager>,
    /// Opens batches.
    opener: Sealer,
    own: LocalProposer,
    /// Bytes of batches since the last snapshot, the threshold, and the signal for reaching it.
    bytes: u64,
    snapshot_bytes: u64,
    full: Arc<Notify>,
}

/// The proposals of this process.
#[derive(Clone)]
pub(crate) struct LocalProposer {
    pub(crate) member: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) window: Arc<ProposalWindow>,
}

/// The snapshots of a member.
pub(crate) struct SnapshotManager {
    store: Arc<dyn store::SnapshotStore>,
    current: Mutex<CurrentSnapshot>,
    /// Size of the latest snapshot. Kept outside the lock, which is held during writes.
    size: AtomicU64,
    /// Whether this is an arbiter, which stores each snapshot [with its description](describe).
    is_keyless: bool,
    shared: Arc<ReplicaContext>,
}

struct CurrentSnapshot {
    sealer: Sealer,
    meta: Option<SnapshotMeta>,
}

impl SnapshotManager {
    fn lock(&self) -> MutexGuard<'_, CurrentSnapshot> {
        self.current.lock()
    }

    /// Writes a snapshot, unless a newer one is there.
    fn write(&self, meta: &SnapshotMeta, bytes: &[u8]) -> Result<(), StoreError> {
        let mut current = self.lock();
        if current
            .meta
            .as_ref()
            .is_some_and(|c| c.last_log_id >= meta.last_log_id)
        {
            return Ok(());
        }
        let place = snapshot_number(meta);
        self.store.write(place, bytes)?;
        tracing::debug!(place, bytes = bytes.len(), "snapshot written");
        self.shared.keys_in_use.snapshot(bytes, &self.shared.ring);
        current.meta = Some(meta.clone());
        self.size.store(bytes.len() as u64, Ordering::Relaxed);
        self.shared.snapshots.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn read(&self) -> Result<Option<Snapshot>, StoreError> {
        let current = self.lock();
        let Some(meta) = current.meta.clone() else {
            return Ok(None);
        };
        let mut snapshot = Bytes::from(self.store.read(snapshot_number(&meta))?);
        if self.is_keyless {
            snapshot = snapshot.slice_ref(self.split_described(&snapshot)?.1);
        }
        Ok(Some(Snapshot { meta, snapshot }))
    }

    /// On an arbiter: stores another member's snapshot, unless a newer one is there.
    pub(super) fn keep_sealed(&self, Snapshot { meta, snapshot }: &Snapshot) -> io::Result<()> {
        self.write(meta, &describe(meta, snapshot)?)
            .map_err(io::Error::other)
    }

    /// The reverse of [`describe`].
    fn split_described<'a>(
        &self,
        stored: &'a [u8],
    ) -> Result<(SnapshotMeta, &'a [u8]), StoreError> {
        postcard::take_from_bytes(stored).map_err(|_| StoreError::Damaged {
            path: self.store.place(),
            what: "a snapshot has no description".into(),
        })
    }

    fn seal(
        &self,
        head: &SnapshotHeader,
        state: SnapshotSource,
    ) -> io::Result<(SnapshotMeta, Bytes)> {
        let meta = head.meta();
        let first = postcard::to_vec(&(FORMAT, head)).map_err(io::Error::other)?;
        let plain = Plaintext(state.encode());
        let blob = self
            .lock()
            .sealer
            .seal(BlobKind::Snapshot, snapshot_number(&meta), |out| {
                out.reserve(first.len() + plain.0.len() + 64);
                out.extend(&first);
                out.extend(&plain.0);
            })
            .map_err(io::Error::other)?;
        Ok((meta, blob.into()))
    }

    fn open(&self, number: u64, mut blob: Vec<u8>) -> Result<(SnapshotHeader, State), JoinError> {
        if self.is_keyless {
            let (meta, _) = self.split_described(&blob)?;
            let head = SnapshotHeader {
                applied: meta.last_log_id,
                membership: meta.last_membership,
                proposers: BTreeMap::new(),
            };
            return Ok((head, State::new()));
        }
        let mut current = self.lock();
        let plain = current
            .sealer
            .open(BlobKind::Snapshot, number, &mut blob)
            .map_err(|source| JoinError::Snapshot { number, source })?;
        let opened = parse(plain, &self.shared);
        self.shared.keys_in_use.snapshot(&blob, &self.shared.ring);
        blob.zeroize();
        opened.map_err(|source| JoinError::SnapshotContent { number, source })
    }
}

/// Puts the last entry's ID and the membership, which are not secret, before a sealed snapshot.
fn describe(meta: &SnapshotMeta, sealed: &[u8]) -> io::Result<Bytes> {
    let mut stored = postcard::to_vec(meta).map_err(io::Error::other)?;
    stored.extend(sealed);
    Ok(stored.into())
}

fn parse(plain: &[u8], shared: &ReplicaContext) -> Result<(SnapshotHeader, State), SnapshotError> {
    let (head, state) = split_header(plain)?;
    let state = match shared.migration {
        Some(_) => Migration::read_snapshot(state)?,
        None => State::from_snapshot_up_to(state, shared.format_version)?,
    };
    Ok((head, state))
}

/// Splits an unsealed snapshot into its header and the encoded state.
pub(super) fn split_header(plain: &[u8]) -> Result<(SnapshotHeader, &[u8]), SnapshotError> {
    let (&format, rest) = plain.split_first().ok_or(SnapshotError::NotASnapshot)?;
    if format != FORMAT {
        return Err(SnapshotError::UnknownVersion(format.into()));
    }
    postcard::take_from_bytes(rest).map_err(|_| SnapshotError::NotASnapshot)
}

/// The number that names a snapshot and is authenticated with it. Raft counts entries from zero,
/// file names from one.
fn snapshot_number(meta: &SnapshotMeta) -> u64 {
    meta.last_log_id.as_ref().map_or(0, |id| id.index + 1)
}

impl StateMachine {
    /// Restores the state from the latest snapshot, which must cover `purged`, since the log starts
    /// after it.
    ///
    /// # Errors
    /// If no snapshot covers `purged`.
    pub(crate) fn open(
        stored: Arc<dyn store::SnapshotStore>,
        shared: Arc<ReplicaContext>,
        sealers: (Sealer, Sealer),
        own: LocalProposer,
        purged: Option<u64>,
        snapshot_bytes: u64,
    ) -> Result<(Self, Arc<Notify>), JoinError> {
        let (opener, sealer) = sealers;
        let snapshots = Arc::new(SnapshotManager {
            store: Arc::clone(&stored),
            current: Mutex::new(CurrentSnapshot { sealer, meta: None }),
            size: AtomicU64::new(0),
            is_keyless: is_arbiter(own.member),
            shared: Arc::clone(&shared),
        });
        let full = Arc::new(Notify::new());
        let mut machine = Self {
            shared,
            head: SnapshotHeader::default(),
            snapshots,
            opener,
            own,
            bytes: 0,
            snapshot_bytes,
            full: Arc::clone(&full),
        };
        let least = purged.map_or(0, |index| index + 1);
        let mut failure = None;
        let numbers = stored.list()?.into_iter().rev();
        for number in numbers.filter(|number| *number >= least) {
            let opened = stored
                .read(number)
                .map_err(JoinError::from)
                .and_then(|blob| {
                    let size = blob.len() as u64;
                    Ok((size, machine.snapshots.open(number, blob)?))
                });
            match opened {
                Ok((size, (head, state))) => {
                    machine.snapshots.lock().meta = Some(head.meta());
                    machine.snapshots.size.store(size, Ordering::Relaxed);
                    machine.take(head, state);
                    return Ok((machine, full));
                }
                Err(e) => failure = Some(e),
            }
        }
        match failure {
            Some(error) if error.needs_other_release() => Err(error),
            // The log is complete, so no snapshot is needed.
            _ if least == 0 => Ok((machine, full)),
            Some(error) => Err(error),
            None => Err(StoreError::Damaged {
                path: stored.place(),
                what: format!("the snapshot of the first {least} entries is missing"),
            }
            .into()),
        }
    }

    /// Seals the first snapshot of a generation, with `at` as its last entry.
    pub(super) fn first_snapshot(
        &self,
        at: LogId,
        membership: Membership,
        state: &State,
    ) -> io::Result<Bytes> {
        let head = SnapshotHeader {
            applied: Some(at),
            membership,
            proposers: BTreeMap::new(),
        };
        let (_, sealed) = self.snapshots.seal(&head, state.snapshot_source())?;
        Ok(sealed)
    }

    pub(super) fn snapshots(&self) -> Arc<SnapshotManager> {
        Arc::clone(&self.snapshots)
    }

    /// The membership as of the last applied entry.
    pub(super) fn membership(&self) -> &Membership {
        &self.head.membership
    }

    /// Number of batches applied.
    #[cfg(feature = "testing")]
    pub fn commits(&self) -> u64 {
        self.shared.commits.load(Ordering::Relaxed)
    }

    fn take(&mut self, head: SnapshotHeader, mut state: State) {
        {
            let mut there = self.shared.state.write();
            state.replace(&there);
            *there = state;
            self.shared.follow_change(&there);
        }
        self.shared.ring.agree(self.shared.read(State::sealing_key));
        self.own.window.history.retain(|_| false);
        for (node, progress) in &head.proposers {
            self.own.window.history.note(*node, *progress);
        }
        self.head = head;
        self.bytes = 0;
        self.announce(true);
    }

    /// Wakes the tasks whose topic has changed. A snapshot, a new term and a new membership concern
    /// all topics.
    fn announce(&self, concerns_all: bool) {
        let next = self.head.applied.as_ref().map_or(0, |id| id.index + 1);
        let mut versions = self
            .shared
            .read(|state| Topic::ALL.map(|topic| state.version_of(topic)));
        versions[Topic::Entries as usize] = next;
        // `Entries` goes first: whoever wakes must find the entry counted as applied.
        for (topic, version) in self.shared.topics.iter().zip(versions).rev() {
            topic.send_if_modified(|known| {
                std::mem::replace(known, version) != version || concerns_all
            });
        }
    }

    /// Whether a batch is the next one of its proposer. All members decide alike.
    fn is_next(&mut self, batch: &ProposalBatch) -> bool {
        if self
            .head
            .membership
            .membership()
            .get_node(&batch.member)
            .is_none()
        {
            return false;
        }
        let progress = self.head.proposers.entry(batch.member).or_default();
        if batch.incarnation > progress.incarnation && batch.number == 1 {
            // Discard batches left over from an earlier process.
            *progress = ProposerProgress {
                incarnation: batch.incarnation,
                last: 0,
            };
        }
        if batch.incarnation != progress.incarnation || batch.number != progress.last + 1 {
            return false;
        }
        progress.last = batch.number;
        self.own.window.history.note(batch.member, *progress);
        true
    }

    /// Reports a process of this node that this disk has no record of.
    fn check_own(&self, member: NodeId, incarnation: Incarnation) {
        if member == self.own.member
            && super::rollback::is_forgotten(incarnation, self.own.incarnation)
        {
            self.own.window.outdated.notify_one();
        }
    }

    /// Applies a batch. Returns its outcomes if this process has proposed it.
    fn apply_batch(
        &mut self,
        batch: &ProposalBatch,
        at: &LogId,
    ) -> io::Result<Option<Vec<Outcome>>> {
        self.check_own(batch.member, batch.incarnation);
        if !self.is_next(batch) {
            tracing::debug!(%batch, "ignored an out-of-sequence batch");
            return Ok(None);
        }
        self.bytes += batch.sealed.len() as u64;
        let own = batch.member == self.own.member && batch.incarnation == self.own.incarnation;
        // Our own proposals are still in memory and need no unsealing.
        let entry = own.then(|| self.own.window.entry(batch.number)).flatten();
        let is_large = batch.sealed.len() >= LARGE_ENTRY;
        let entry = match entry {
            Some(entry) => entry,
            None => long_work::run(is_large, || self.open_batch(batch))?,
        };
        self.shared
            .keys_in_use
            .entry(at.index, &batch.sealed, &self.shared.ring);
        let free = self.shared.state.try_write();
        let is_long = is_large || free.is_none() || !entry.commands.iter().all(is_brief);
        let (outcomes, before) = long_work::run(is_long, || {
            let mut state = free.unwrap_or_else(|| self.shared.state.write());
            let before = (state.format_version(), state.sealing_key());
            let term = at.leader_id.term;
            let outcomes = (self.shared.apply)(&mut state, &entry, Some(term));
            self.shared.follow_change(&state);
            (outcomes, before)
        });
        self.follow_format(before)?;
        self.shared.commits.fetch_add(1, Ordering::Relaxed);
        Ok(own.then_some(outcomes))
    }

    /// Reacts to a change of the format version or sealing key.
    fn follow_format(&self, before: (FormatVersion, Option<KeyId>)) -> io::Result<()> {
        let (version, key) = self.shared.read(|s| (s.format_version(), s.sealing_key()));
        if version != before.0 {
            log!(
                FormatRaised,
                version = version.0,
                "the replicated format is at {version}"
            );
            // A later release then need not replay entries of the former format, and an earlier
            // one can name the format without opening the log. A new cluster has no such entries.
            if self.shared.read(State::policy_version) > 0 {
                self.full.notify_one();
            }
        }
        if version > self.shared.format_version {
            // This process is not a member, or was mistaken for another program version.
            return Err(io::Error::other(SnapshotError::UnknownFormatVersion(
                version,
            )));
        }
        if let Some(id) = key
            && key != before.1
        {
            log!(ClusterKeyUsed, key = %id, "all members seal with cluster key {id}");
            self.shared.ring.agree(key);
        }
        Ok(())
    }

    fn open_batch(&mut self, batch: &ProposalBatch) -> io::Result<Entry> {
        let mut blob = Plaintext(batch.sealed.to_vec());
        let plain = self
            .opener
            .open(BlobKind::Entry, batch.position(), &mut blob.0)
            .map_err(|e| io::Error::other(format!("{batch}: {e}")))?;
        // The leader validated the batch before logging it, so another program version is leader or
        // wrote this log.
        let entry = match self.shared.migration {
            Some(migration) => migration.read_entry(plain),
            None => Entry::decode(plain, self.shared.format_version),
        };
        entry.map_err(|why| io::Error::other(format!("{batch} {why}")))
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = StateSnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), io::Error> {
        Ok((self.head.applied, self.head.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut is_first = true;
        while let Some((entry, responder)) = entries.try_next().await? {
            if !std::mem::take(&mut is_first) {
                yield_now().await;
            }
            let mut own = None;
            let concerns_all = !matches!(entry.payload, EntryPayload::Normal(_));
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(_) if self.snapshots.is_keyless => {}
                EntryPayload::Normal(batch) => {
                    let outcomes =
                        self.apply_batch(&batch, &entry.log_id)
                            .inspect_err(|error| {
                                let why = format!("log entry {}: {error}", entry.log_id.index);
                                self.shared.failed.set(&why);
                            })?;
                    own = outcomes.map(|outcomes| (batch.number, outcomes));
                }
                EntryPayload::Membership(membership) => {
                    self.head
                        .proposers
                        .retain(|id, _| membership.get_node(id).is_some());
                    let history = &self.own.window.history;
                    history.retain(|id| membership.get_node(id).is_some());
                    self.head.membership = StoredMembership::new(Some(entry.log_id), membership);
                }
            }
            self.head.applied = Some(entry.log_id);
            self.announce(concerns_all);
            // A proposer that has its outcome must find its entry counted as applied.
            if let Some((number, outcomes)) = own {
                self.own.window.applied(number, outcomes);
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        // Scale the threshold with the latest snapshot, so the snapshot cost per log byte does not
        // grow with the state. Use half, because sled keeps the log in memory, where it adds to the
        // footprint of the SAs.
        let size = self.snapshots.size.load(Ordering::Relaxed);
        if self.bytes >= self.snapshot_bytes.max(size / 2) {
            self.bytes = 0;
            self.full.notify_one();
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        self.bytes = 0;
        let state = long_work::run(true, || self.shared.state.read().snapshot_source());
        let kept = || self.snapshots.lock().meta.clone().unwrap_or_default();
        StateSnapshotBuilder {
            kept: self.snapshots.is_keyless.then(kept),
            head: self.head.clone(),
            state,
            snapshots: Arc::clone(&self.snapshots),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Bytes,
    ) -> Result<(), io::Error> {
        let snapshots = Arc::clone(&self.snapshots);
        let described = meta.clone();
        let (head, state) = blocking(move || {
            let snapshot = match snapshots.is_keyless {
                true => describe(&described, &snapshot)?,
                false => snapshot,
            };
            let (head, state) = snapshots
                .open(snapshot_number(&described), snapshot.to_vec())
                .map_err(io::Error::other)?;
            if head.applied != described.last_log_id || head.membership != described.last_membership
            {
                return Err(io::Error::other("a snapshot does not match its metadata"));
            }
            snapshots
                .write(&described, &snapshot)
                .map_err(io::Error::other)?;
            Ok((head, state))
        })
        .await?;
        for (member, progress) in &head.proposers {
            self.check_own(*member, progress.incarnation);
        }
        let own = head
            .proposers
            .get(&self.own.member)
            .filter(|p| p.incarnation == self.own.incarnation);
        let skipped = own.map_or(0, |p| p.last);
        long_work::run(true, || self.take(head, state));
        self.own.window.skipped(skipped);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        let snapshots = Arc::clone(&self.snapshots);
        blocking(move || snapshots.read().map_err(io::Error::other)).await
    }
}

/// Builds a snapshot from a point-in-time copy of the state.
pub struct StateSnapshotBuilder {
    /// On an arbiter, the snapshot that a leader has sent, which takes the place of a new one.
    kept: Option<SnapshotMeta>,
    head: SnapshotHeader,
    state: SnapshotSource,
    snapshots: Arc<SnapshotManager>,
}

impl RaftSnapshotBuilder<TypeConfig> for StateSnapshotBuilder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        if let Some(meta) = self.kept.clone() {
            // Raft reads only the metadata from here, and the bytes from the store.
            let snapshot = Bytes::new();
            return Ok(Snapshot { meta, snapshot });
        }
        let head = self.head.clone();
        let state = std::mem::take(&mut self.state);
        let snapshots = Arc::clone(&self.snapshots);
        blocking(move || {
            let (meta, snapshot) = snapshots.seal(&head, state)?;
            snapshots
                .write(&meta, &snapshot)
                .map_err(io::Error::other)?;
            Ok(Snapshot { meta, snapshot })
        })
        .await
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    Task::contained("snapshot-work")
        .spawn_blocking(work)
        .await
        .map_err(io::Error::other)?
}

pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;
