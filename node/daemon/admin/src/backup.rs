//! Backups of the cluster.

use evergate_api::AdminError;
use evergate_catalog::log;
use evergate_gateway::clock;
use evergate_member::cluster::MemberContext;
use evergate_proto::admin::BackupChunk;
use evergate_state::{Command, State};
use evergate_store::Backup;
use futures::{StreamExt, stream::BoxStream};
use std::{sync::Arc, time::Duration};

evergate_catalog::limits! {
    /// Time that a backup waits for earlier commits. With a quorum this takes milliseconds.
    const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);
    /// Age of the last backup at which the doctor warns. The packages make one each day.
    pub(crate) const MAX_BACKUP_AGE: Duration = Duration::from_secs(7 * 86_400);
}

/// Size of one backup chunk, in bytes.
const CHUNK_LEN: usize = 64 << 10;

/// Takes a backup of everything committed before the request.
///
/// # Errors
/// If there is no majority.
pub(super) async fn take(
    node: &Arc<MemberContext>,
) -> Result<BoxStream<'static, Result<BackupChunk, AdminError>>, AdminError> {
    // A no-op entry: once it is applied here, so is everything committed before it.
    let nothing = Command::PutSas {
        epoch: 0,
        records: Vec::new(),
    };
    let proposed = tokio::time::timeout(BARRIER_TIMEOUT, node.log.propose(nothing)).await;
    proposed
        .map_err(|_| AdminError::Unavailable("no quorum: this member's state may be stale".into()))?
        .map_err(|e| AdminError::Unavailable(e.to_string()))?;
    let cluster = node.replica.cluster();
    let members = cluster
        .members()
        .into_iter()
        .map(|m| (m.name, m.address))
        .collect();
    let backup = Backup {
        generation: cluster.generation(),
        taken: clock::calendar(),
        members,
        state: node.replica.read(State::next_generation),
    };
    let (ring, _) = node.replica.keys();
    let file = backup
        .seal(&ring)
        .map_err(|e| AdminError::Internal(e.to_string()))?;
    log!(
        BackupTaken,
        policy = backup.state.policy_version(),
        bytes = file.len(),
        "a backup was taken, with policy version {}",
        backup.state.policy_version()
    );
    let parts: Vec<_> = file
        .chunks(CHUNK_LEN)
        .map(|part| {
            Ok(BackupChunk {
                data: part.to_vec(),
            })
        })
        .collect();
    Ok(futures::stream::iter(parts).boxed())
}

/// Notes that a backup was stored.
pub(super) async fn confirm(node: &MemberContext) -> Result<(), AdminError> {
    evergate_api::commit(node, Command::NoteBackup(clock::calendar())).await
}

/// The age of the last backup.
pub(crate) fn age(node: &MemberContext) -> Option<Duration> {
    let now = node.clock.now();
    node.replica
        .read(|state| state.backup_age(now, clock::calendar()))
}
