//! Finds out whether this program can start from a state directory, and which voters it lists. The
//! directory is only read, so a member may be running.

use super::{
    JoinError,
    generation_guard::superseded,
    machine::split_header,
    migration::inspect,
    types::{RaftNode, is_arbiter},
};
use crate::plaintext::Plaintext;
use evergate_state::{FormatVersion, SnapshotError, State};
use evergate_store::{
    KeyRing, OpenedStore, Peeked, peek,
    seal::{BlobKind, Sealer},
    with_copy,
};
use std::path::Path;

/// What a state directory has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoredFormat {
    /// There is no state.
    Empty,
    /// There is a snapshot in this format, which a member starts from.
    Snapshot(FormatVersion),
    /// There is only a log, which needs no migration.
    OnlyLog,
    /// The state is an arbiter's, and needs no migration.
    OfArbiter,
    /// The state is that of an old release's only member.
    MigratesAtStart,
    /// The answer is in the log, which cannot be read for this reason.
    Unknown(String),
}

/// Examines a state directory. For an arbiter's, any key will do.
///
/// # Errors
/// If the state is damaged, is sealed with another key, is from a later release, must be
/// migrated by an operator, or belongs to a generation that has ended.
pub fn stored_format(dir: &Path, ring: &KeyRing) -> Result<StoredFormat, JoinError> {
    let Some(Peeked { meta, snapshot }) = peek(dir)? else {
        return Ok(StoredFormat::Empty);
    };
    let format = match snapshot.filter(|_| !is_arbiter(meta.node)) {
        Some((number, blob)) => by_snapshot(dir, ring, number, Plaintext(blob)),
        None => by_log(dir, ring),
    }?;
    match meta.superseded {
        Some(later) => Err(superseded(meta.generation, later)),
        None => Ok(format),
    }
}

fn by_snapshot(
    dir: &Path,
    ring: &KeyRing,
    number: u64,
    mut blob: Plaintext,
) -> Result<StoredFormat, JoinError> {
    let mut sealer = Sealer::new(ring.clone())?;
    let plain = sealer
        .open(BlobKind::Snapshot, number, &mut blob.0)
        .map_err(|source| JoinError::Snapshot { number, source })?;
    match split_header(plain).and_then(|(_, state)| State::from_snapshot(state)) {
        Ok(state) => Ok(StoredFormat::Snapshot(state.format_version())),
        // Members may have joined or left since the snapshot.
        Err(SnapshotError::NotMigrated) => by_log(dir, ring),
        Err(source) => Err(JoinError::SnapshotContent { number, source }),
    }
}

fn by_log(dir: &Path, ring: &KeyRing) -> Result<StoredFormat, JoinError> {
    let judge = |copy: &OpenedStore| match inspect(copy, ring) {
        None => Ok(StoredFormat::Unknown(
            "its log is damaged, or sealed with another cluster key".into(),
        )),
        Some(found) if found.is_of_older_arbiter(copy.store.meta()) => Err(JoinError::NotMigrated),
        Some(_) if is_arbiter(copy.store.meta().node) => Ok(StoredFormat::OfArbiter),
        Some(found) if found.migration.is_none() => Ok(StoredFormat::OnlyLog),
        Some(found) => match found.migrates_alone(copy.store.meta()) {
            Some(_) => Ok(StoredFormat::MigratesAtStart),
            None => Err(JoinError::NotMigrated),
        },
    };
    with_copy(dir, judge).unwrap_or_else(|error| {
        let why = format!("a copy of its log cannot be read: {error}");
        Ok(StoredFormat::Unknown(why))
    })
}

/// The voters that a state directory lists; `None` if it cannot be read, as may happen for a moment
/// while its member runs.
pub fn stored_voters(dir: &Path, ring: &KeyRing) -> Option<Vec<RaftNode>> {
    let membership = with_copy(dir, |copy| inspect(copy, ring)).ok()??.membership;
    let voters = membership.voter_ids();
    voters.map(|id| membership.get_node(&id).cloned()).collect()
}
