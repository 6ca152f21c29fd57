//! Takes a state directory of a release before 0.2.0 across, or refuses to start from it.
//!
//! One member's copy becomes the first snapshot of a new generation: by itself if there is no other
//! member, and otherwise by `evergate recover`. That generation lists the other members as
//! learners. Each of them finds that out when it starts, sets its own copy aside, and rejoins like
//! a member that has lost its disk. So does a second migrated copy that finds the first
//! running. A copy that has changes which the migrated one lacks is not set aside, and does not
//! start. [`Migration`] knows the old formats.

use super::{
    JoinConfig, JoinError, OfflineStore, RaftConfig,
    bootstrap::key_check,
    config::InterconnectSource,
    generation_guard::{OwnGeneration, from_proto, others},
    lease_heartbeat::LeaseHeartbeats,
    log::decode,
    machine::split_header,
    measurements::Measurements,
    member::open_transport,
    member_list::{KnownMembers, MemberList},
    rollback,
    transport::{self, MemberClients},
    types::{Membership, RaftNode, SnapshotMeta, is_arbiter},
};
use crate::plaintext::Plaintext;
use bytes::Bytes;
use evergate_catalog::log;
use evergate_files::{Readers, write_anew};
use evergate_model::UnixMillis;
use evergate_proto::cluster::HelloRequest;
use evergate_state::{Migration, State};
use evergate_store::{
    Generation, KEPT, KeyRing, Meta, OpenedStore, Storage, Successor,
    seal::{BlobKind, Sealer},
};
use futures::future::join_all;
use openraft::{EntryPayload, StoredMembership};
use std::{
    fs, io,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{runtime::Handle, sync::watch, time::sleep};

/// The file with the other members' addresses, from the time when a member sets its copy aside
/// until it has rejoined. A founder's configuration names none, and would found another cluster.
const CONTACTS: &str = "rejoin";

/// Pause before an arbiter asks the others again.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// How far a state has come in what operators have changed. The length of a log does not tell: with
/// traffic, members that are stopped one after the other always differ in that.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    pub(crate) policy_version: u64,
    pub(crate) audit_number: u64,
}

impl Progress {
    pub(crate) fn of(state: &State) -> Self {
        Self {
            policy_version: state.policy_version(),
            audit_number: state
                .audit_log()
                .next_back()
                .map_or(0, |(number, _)| number),
        }
    }

    /// Whether this state has a change that another lacks. An arbiter has no state to compare.
    fn is_ahead_of(self, other: Self) -> bool {
        other.policy_version > 0
            && (self.policy_version > other.policy_version
                || self.audit_number > other.audit_number)
    }
}

/// The other members that answer, and that list this member.
#[derive(Default)]
struct Running {
    /// The latest of their generations.
    generation: Option<Generation>,
    /// The furthest that any has come.
    progress: Progress,
}

/// What a store has, as far as that can be told without applying its log.
pub(super) struct Inspection {
    pub(super) migration: Option<Migration>,
    pub(super) membership: Membership,
}

impl Inspection {
    /// Whether this is an arbiter's store that a release before 0.2.0 may have written. An arbiter
    /// cannot read its state, but no such release has listed keys.
    pub(super) fn is_of_older_arbiter(&self, meta: Meta) -> bool {
        let listed = MemberList::of(&self.membership);
        is_arbiter(meta.node) && !listed.nodes.is_empty() && !listed.has_keys()
    }

    /// The store's own node, if it needs a migration and no other member can have a better copy.
    pub(super) fn migrates_alone(&self, meta: Meta) -> Option<&RaftNode> {
        let is_alone = self.membership.nodes().count() == 1 && meta.superseded.is_none();
        let own = self.membership.get_node(&meta.node);
        own.filter(|_| is_alone && self.migration.is_some())
    }
}

/// Looks at a store. Whatever is damaged is left for the caller to find, and to explain.
pub(super) fn inspect(opened: &OpenedStore, ring: &KeyRing) -> Option<Inspection> {
    let is_keyless = is_arbiter(opened.store.meta().node);
    let mut sealer = Sealer::new(ring.clone()).ok()?;
    let mut described = SnapshotMeta::default();
    let mut snapshot = None;
    if let Some(number) = opened.snapshots.list().ok()?.pop() {
        let mut blob = Plaintext(opened.snapshots.read(number).ok()?);
        if is_keyless {
            (described, _) = postcard::take_from_bytes(&blob.0).ok()?;
        } else {
            let plain = sealer.open(BlobKind::Snapshot, number, &mut blob.0).ok()?;
            let (header, state) = split_header(plain).ok()?;
            described = header.meta();
            snapshot = Migration::is_needed_by(state).then(|| Plaintext(state.to_vec()));
            if snapshot.is_none() {
                let membership = described.last_membership;
                return Some(Inspection {
                    membership,
                    migration: None,
                });
            }
        }
    }
    let mut membership = described.last_membership;
    let mut entries = Vec::new();
    for (index, bytes) in &opened.entries {
        let entry = decode(*index, bytes)?;
        match entry.payload {
            _ if Some(entry.log_id) <= described.last_log_id => {}
            EntryPayload::Membership(new) => {
                membership = StoredMembership::new(Some(entry.log_id), new);
            }
            EntryPayload::Normal(batch) if !is_keyless => {
                let mut blob = Plaintext(batch.sealed.to_vec());
                let plain = sealer.open(BlobKind::Entry, batch.position(), &mut blob.0);
                entries.push(Plaintext(plain.ok()?.to_vec()));
            }
            EntryPayload::Normal(_) | EntryPayload::Blank => {}
        }
    }
    let entries: Vec<&[u8]> = entries.iter().map(|entry| &entry.0[..]).collect();
    let snapshot = snapshot.as_ref().map(|state| &state.0[..]);
    let lists_keys = MemberList::of(&membership).has_keys();
    Some(Inspection {
        migration: Migration::needed_by(snapshot, &entries, lists_keys),
        membership,
    })
}

/// Opens a member's storage for its start, after any migration that it can make by itself.
///
/// # Errors
/// If the storage cannot be used, or an operator must migrate the cluster first.
pub(super) async fn open(config: &mut RaftConfig) -> Result<OpenedStore, JoinError> {
    let opened = rollback::open_storage(&config.storage)?;
    let Storage::Directory(dir) = config.storage.clone() else {
        return Ok(opened);
    };
    let ring = config.replica.keys.clone();
    let Some(found) = inspect(&opened, &ring) else {
        return Ok(opened);
    };
    let meta = opened.store.meta();
    let listed = MemberList::of(&found.membership);
    if listed.nodes.is_empty() {
        use_contacts(config, &dir)?;
        return Ok(opened);
    }
    if dir.join(CONTACTS).exists() {
        fs::remove_file(dir.join(CONTACTS)).map_err(|e| JoinError::System(CONTACTS, e))?;
    }
    if let Some(own) = found.migrates_alone(meta) {
        let stored = OfflineStore::load(opened, &config.storage, &ring).await?;
        stored.migrate(meta.generation.next(now()), own).await?;
        return Ok(config.storage.open()?);
    }
    let own = meta.generation;
    let later = if found.migration.is_some() {
        let running = ask_others(config, &listed).await?;
        (running.generation > Some(own)).then_some(running.progress)
    } else if found.is_of_older_arbiter(meta) {
        (await_generation(config, &listed).await? > own).then(Progress::default)
    } else if meta.starts == 0 && listed.nodes.len() > 1 {
        // This copy is migrated and has never run. It must not supersede one that has.
        let running = ask_others(config, &listed).await?;
        let supersedes = |other: Generation| other != own && other.number >= own.number;
        running
            .generation
            .is_some_and(supersedes)
            .then_some(running.progress)
    } else {
        None
    };
    if let Some(theirs) = later {
        if is_arbiter(meta.node) {
            set_aside(config, &dir, &listed)?;
            drop(opened);
        } else {
            let stored = OfflineStore::load(opened, &config.storage, &ring).await?;
            if stored.read(Progress::of).is_ahead_of(theirs) {
                return Err(JoinError::AheadOfMigration);
            }
            set_aside(config, &dir, &listed)?;
        }
        let opened = config.storage.open()?;
        use_contacts(config, &dir)?;
        return Ok(opened);
    }
    match found.migration {
        Some(_) => Err(JoinError::NotMigrated),
        None => Ok(opened),
    }
}

fn now() -> UnixMillis {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    UnixMillis(since.map_or(0, |since| since.as_millis().try_into().unwrap_or(0)))
}

/// Repeats [`ask_others`] until there is an answer. Only the others can tell an arbiter
/// whether its copy is out of date, and until one of them runs it has nothing to vote on.
async fn await_generation(
    config: &mut RaftConfig,
    listed: &MemberList,
) -> Result<Generation, JoinError> {
    let mut is_said = false;
    loop {
        if let Some(latest) = ask_others(config, listed).await?.generation {
            return Ok(latest);
        }
        if !std::mem::replace(&mut is_said, true) {
            log!(
                JoinWaiting,
                "this arbiter's state may be from a release before 0.2.0: waiting for a member that has been migrated"
            );
        }
        sleep(ASK_AGAIN).await;
    }
}

async fn ask_others(config: &mut RaftConfig, listed: &MemberList) -> Result<Running, JoinError> {
    let Some((tls, interconnect)) = open_transport(config)? else {
        return Ok(Running::default());
    };
    config.interconnect = Some(InterconnectSource::Other(Arc::clone(&interconnect)));
    let others = others(&config.members, listed, &config.name);
    let (_no_raft, raft) = watch::channel(None);
    let known = KnownMembers::new(others.clone(), raft);
    let runtime = Handle::current();
    let idle = LeaseHeartbeats::new(runtime.clone(), config.timing, 0, Measurements::default());
    let unknown = OwnGeneration::default();
    let peers = MemberClients::new((tls, known), interconnect, &unknown, &idle, &runtime);
    // A caller without a generation gets an answer from any, if it is listed there.
    let request = HelloRequest {
        key_check: key_check(&config.replica.keys),
        members: Bytes::new(),
        node: 0,
        generation: None,
    };
    let asked = others.iter().map(|other| {
        let mut peer = peers.member(other);
        let request = request.clone();
        async move { peer.hello(request).await.ok() }
    });
    let mut running = Running::default();
    for reply in join_all(asked).await.into_iter().flatten() {
        ensure_compatible(&reply.members)?;
        // A member that has set its own copy aside has no generation yet.
        let generation = reply.generation.is_some();
        let generation = generation.then(|| from_proto(reply.generation));
        running.generation = running.generation.max(generation);
        let furthest = &mut running.progress;
        furthest.policy_version = furthest.policy_version.max(reply.policy_version);
        furthest.audit_number = furthest.audit_number.max(reply.audit_number);
    }
    Ok(running)
}

/// Refuses to work with the member that has sent this list, if its release is before 0.2.0.
pub(super) fn ensure_compatible(member_list: &[u8]) -> Result<(), JoinError> {
    match transport::decode::<MemberList>(member_list) {
        Ok(list) if list.lacks_term() => Err(JoinError::OlderMembers),
        _ => Ok(()),
    }
}

/// Makes an empty store the successor of this member's copy.
fn set_aside(config: &RaftConfig, dir: &Path, listed: &MemberList) -> Result<(), JoinError> {
    let successor = Successor::begin(dir)?;
    drop(Storage::Directory(successor.path()).open()?);
    let others = others(&config.members, listed, &config.name);
    let text: String = others.iter().map(|n| format!("{}\n", n.address)).collect();
    let path = successor.path().join(CONTACTS);
    write_anew(&path, text.as_bytes(), Readers::Owner)
        .map_err(|e| JoinError::System(CONTACTS, e))?;
    successor.commit()?;
    log!(
        StateMigrated,
        "another member has migrated the cluster: rejoining it, and keeping the former state in {}",
        dir.join(KEPT).display()
    );
    Ok(())
}

/// Makes a member that has set its copy aside join the others.
fn use_contacts(config: &mut RaftConfig, dir: &Path) -> Result<(), JoinError> {
    let text = match fs::read_to_string(dir.join(CONTACTS)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => read.map_err(|e| JoinError::System(CONTACTS, e))?,
    };
    config.members.clear();
    config.join = Some(JoinConfig {
        addresses: text.lines().map(str::to_owned).collect(),
        token: None,
        pins: Vec::new(),
    });
    Ok(())
}
