//! Disaster recovery: starts a new generation of a cluster, offline, from one member's disk.
//!
//! The log is replaced by a snapshot that lists only this member, under a fresh node ID. Messages
//! from the old generation are therefore never addressed to it, and no member can miss earlier
//! state. Writes are ordered so that a crash leaves a disk from which no member starts and on which
//! recovery can be rerun.

use super::{
    JoinError,
    bootstrap::new_node,
    log::decode,
    machine::{LocalProposer, StateMachine},
    meta::log_id,
    migration::inspect,
    types::{LogEntry, LogId, NodeId, RaftNode},
    window::ProposalWindow,
};
use crate::{ReplicaConfig, context::ReplicaContext};
use evergate_catalog::log;
use evergate_model::UnixMillis;
use evergate_state::State;
use evergate_store::{
    Generation, KEPT, KeyRing, Meta, OpenedStore, Storage, Store, StoreError, Successor,
    seal::Sealer,
};
use futures::stream;
use openraft::{Membership, StoredMembership, storage::RaftStateMachine};
use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

/// The on-disk data of a stopped member.
pub struct OfflineStore {
    opened: OpenedStore,
    machine: StateMachine,
    shared: Arc<ReplicaContext>,
    last: Option<LogId>,
    storage: Storage,
    /// The learners with which a new generation begins.
    learners: BTreeMap<NodeId, RaftNode>,
}

/// Initial contents of a new generation.
pub struct NewGeneration {
    /// The new generation.
    pub generation: Generation,
    /// The new generation's state: [`State::next_generation`].
    pub state: State,
    /// The new generation's only member.
    pub member: RaftNode,
}

impl OfflineStore {
    /// Loads the applied state and replays the rest of the log, whether known to be committed or
    /// not. No other member is left to confirm those entries, and they may have been acknowledged.
    ///
    /// # Errors
    /// If the store is in use by a process, is damaged, or is sealed with another key.
    pub async fn open(storage: &Storage, ring: &KeyRing) -> Result<Self, JoinError> {
        Self::load(storage.open()?, storage, ring).await
    }

    /// Like [`Self::open`], for a storage that is open already.
    pub(super) async fn load(
        mut opened: OpenedStore,
        storage: &Storage,
        ring: &KeyRing,
    ) -> Result<Self, JoinError> {
        let migration = inspect(&opened, ring).and_then(|found| found.migration);
        let entries = std::mem::take(&mut opened.entries);
        let purged = opened.store.meta().purged.map(log_id);
        let mut shared = ReplicaContext::new(&ReplicaConfig::new(ring.clone(), || UnixMillis(0)));
        if let Some(migration) = migration {
            shared.migration = Some(migration);
            shared.apply = Arc::new(move |state, entry, term| migration.replay(state, entry, term));
        }
        let shared = Arc::new(shared);
        let sealer = || Sealer::new(ring.clone());
        let nobody = LocalProposer {
            member: 0,
            incarnation: 0,
            window: Arc::new(ProposalWindow::default()),
        };
        let (mut machine, _) = StateMachine::open(
            Arc::clone(&opened.snapshots),
            Arc::clone(&shared),
            (sealer()?, sealer()?),
            nobody,
            purged.map(|id| id.index),
            u64::MAX,
        )?;
        let last = replay(&mut machine, entries, storage).await?;
        Ok(Self {
            opened,
            machine,
            shared,
            last: last.max(purged),
            storage: storage.clone(),
            learners: BTreeMap::new(),
        })
    }

    fn meta(&self) -> Meta {
        self.opened.store.meta()
    }

    /// Whether no member has ever used this disk. A restore that was interrupted does not count.
    pub fn is_empty(&self) -> bool {
        let meta = self.meta();
        (self.last.is_none() || meta.superseded.is_some()) && meta.vote.is_none() && meta.node == 0
    }

    /// The generation of the stored data.
    pub fn generation(&self) -> Generation {
        self.meta().generation
    }

    /// A later generation that the member learned of, or whose recovery was started here.
    pub fn superseded(&self) -> Option<Generation> {
        self.meta().superseded
    }

    /// Term and index of the last log entry. Within a generation, the member with the greater value
    /// is more up to date.
    pub fn end(&self) -> Option<(u64, u64)> {
        self.last.map(|id| (id.leader_id.term, id.index))
    }

    /// The member's node ID.
    pub fn node(&self) -> u64 {
        self.meta().node
    }

    /// The members of the stored cluster, and whether each is a voter.
    pub fn members(&self) -> Vec<(RaftNode, bool)> {
        let membership = self.machine.membership();
        let voters: Vec<u64> = membership.voter_ids().collect();
        let all = membership.nodes();
        all.map(|(id, node)| (node.clone(), voters.contains(id)))
            .collect()
    }

    /// Reads the state.
    pub fn read<R>(&self, read: impl FnOnce(&State) -> R) -> R {
        self.shared.read(read)
    }

    /// Whether the state is from a release before 0.2.0, and so needs [`Self::migrate`].
    pub fn needs_migration(&self) -> bool {
        self.shared.migration.is_some()
    }

    /// Starts a generation with all of an old release's state but its SAs, and with `own` as the
    /// only voter. The other members can rejoin it. The old files are kept.
    ///
    /// # Errors
    /// If the state needs no migration, or the disk cannot be written. The call can then be
    /// repeated.
    pub async fn migrate(self, generation: Generation, own: &RaftNode) -> Result<(), JoinError> {
        let (Some(migration), Storage::Directory(dir)) = (self.shared.migration, &self.storage)
        else {
            return Err(JoinError::Config("there is nothing to migrate".into()));
        };
        let membership = self.machine.membership();
        let stays = |(id, node): &(&NodeId, &RaftNode)| {
            node.name != own.name && self.read(|state| state.dismissed(**id).is_none())
        };
        let others = membership.nodes().filter(stays);
        let others: BTreeMap<NodeId, RaftNode> = others.map(|(id, n)| (*id, n.clone())).collect();
        let voters = membership.voter_ids().filter_map(|id| others.get(&id));
        let voters: Vec<(&str, &str)> = voters.map(|n| (&*n.name, &*n.address)).collect();
        let seed = NewGeneration {
            generation,
            state: self.read(|state| migration.finish(state, &voters)),
            member: own.clone(),
        };
        let successor = Successor::begin(dir)?;
        let mut new = Self::open(&Storage::Directory(successor.path()), &self.shared.ring).await?;
        new.learners = others;
        new.start_generation(&seed)?;
        successor.commit()?;
        log!(
            StateMigrated,
            "the state is migrated to {}, without its SAs; the former state is kept in {}",
            seed.state.format_version(),
            dir.join(KEPT).display()
        );
        Ok(())
    }

    /// Starts the new generation on this disk, replacing its contents.
    ///
    /// # Errors
    /// If the disk cannot be written. The call can then be repeated, and no member starts from the
    /// disk meanwhile.
    pub fn start_generation(self, new_generation: &NewGeneration) -> Result<(), JoinError> {
        let prepared = self.prepare(new_generation)?;
        let PreparedRecovery {
            mut store,
            node,
            at,
        } = prepared;
        store.purge(at)?;
        let purged = store.meta();
        store.set_meta(Meta {
            node,
            vote: Some((at.0, node, false)),
            generation: new_generation.generation,
            superseded: None,
            ..purged
        })?;
        Ok(())
    }

    /// Writes the new generation's first snapshot. After this, no member starts from the old data.
    pub(super) fn prepare(
        mut self,
        new_generation: &NewGeneration,
    ) -> Result<PreparedRecovery, JoinError> {
        let meta = self.meta();
        let (last_term, last_index) = self.end().unzip();
        let voted = meta.vote.map(|(term, ..)| term);
        let at = (
            voted.max(last_term).unwrap_or(0) + 1,
            last_index.map_or(0, |index| index + 1),
        );
        let node = new_node()?;
        let mut nodes = std::mem::take(&mut self.learners);
        nodes.insert(node, new_generation.member.clone());
        let members = Membership::new(vec![[node].into()], nodes)
            .map_err(|e| JoinError::Config(e.to_string()))?;
        let members = StoredMembership::new(Some(log_id(at)), members);
        let snapshot = self
            .machine
            .first_snapshot(log_id(at), members, &new_generation.state)
            .map_err(|e| JoinError::System("snapshot", e))?;
        self.opened.store.set_meta(Meta {
            superseded: Some(new_generation.generation),
            ..meta
        })?;
        self.opened.snapshots.write(at.1 + 1, &snapshot)?;
        let store = self.opened.store;
        Ok(PreparedRecovery { store, node, at })
    }
}

/// A store that holds a generation's first snapshot, but whose metadata is not updated yet.
pub(super) struct PreparedRecovery {
    store: Box<dyn Store>,
    /// The member's new node ID.
    node: NodeId,
    /// Term and index of the last entry that counts as being in the snapshot.
    at: (u64, u64),
}

/// Applies the log and returns its last log ID.
async fn replay(
    machine: &mut StateMachine,
    entries: Vec<(u64, Vec<u8>)>,
    storage: &Storage,
) -> Result<Option<LogId>, JoinError> {
    let failed = |e: std::io::Error| JoinError::Log(e.to_string().into());
    let (applied, _) = machine.applied_state().await.map_err(failed)?;
    let mut all: Vec<LogEntry> = Vec::new();
    for (index, bytes) in entries {
        let entry = decode(index, &bytes).ok_or_else(|| StoreError::Damaged {
            path: PathBuf::from(storage.to_string()),
            what: format!("entry {index} cannot be decoded"),
        })?;
        if Some(entry.log_id) > applied {
            all.push(entry);
        }
    }
    let last = all.last().map(|entry| entry.log_id).max(applied);
    let entries = all.into_iter().map(|entry| Ok((entry, None)));
    machine.apply(stream::iter(entries)).await.map_err(failed)?;
    Ok(last)
}
