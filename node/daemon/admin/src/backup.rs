//! Backups of the cluster.

use crate::keys;
use evergate_api::{AdminError, blocking};
use evergate_catalog::log;
use evergate_cluster::ProposeError;
use evergate_gateway::clock;
use evergate_member::cluster::MemberContext;
use evergate_model::UnixMillis;
use evergate_proto::admin::{self, BackupChunk, ConfirmBackupRequest};
use evergate_state::{BackupRecord, Command, State};
use evergate_store::Backup;
use futures::{StreamExt, stream::BoxStream};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

evergate_catalog::limits! {
    /// Time that a backup waits for earlier commits. With a quorum this takes milliseconds.
    const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);
    /// Age of the last backup at which the doctor warns. The packages make one each day.
    const MAX_BACKUP_AGE: Duration = Duration::from_secs(7 * 86_400);
}

/// Size of one backup chunk, in bytes.
const CHUNK_LEN: usize = 64 << 10;

/// Waits until everything that is committed has been applied here.
pub(crate) async fn catch_up(node: &MemberContext) -> Result<(), AdminError> {
    let proposed = timeout(BARRIER_TIMEOUT, node.log.propose(Command::nothing())).await;
    proposed
        .map_err(|_| AdminError::Unavailable("no quorum: this member's state may be stale".into()))?
        .map_err(|e| AdminError::Unavailable(e.to_string()))?;
    Ok(())
}

/// Takes a backup of everything committed before the request.
///
/// # Errors
/// If there is no majority.
pub(super) async fn take(
    node: &Arc<MemberContext>,
) -> Result<BoxStream<'static, Result<BackupChunk, AdminError>>, AdminError> {
    catch_up(node).await?;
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
    let key = Backup::key_of(&file).map_err(|e| AdminError::Internal(e.to_string()))?;
    let mut record = Some(record_to_proto(&BackupRecord {
        key,
        taken: backup.taken,
        member: node.name.clone(),
        file: String::new(),
        clear_of: blocking(move || clear_of(&backup.state)).await?,
    }));
    let parts: Vec<_> = file
        .chunks(CHUNK_LEN)
        .map(|part| {
            Ok(BackupChunk {
                data: part.to_vec(),
                record: record.take(),
            })
        })
        .collect();
    Ok(futures::stream::iter(parts).boxed())
}

/// The date of the latest compromise, if a backup's state has none of the exposed secrets.
fn clear_of(state: &State) -> Option<UnixMillis> {
    let secrets = state.secrets_in_use()?;
    let is_clear = secrets.exposed().is_empty();
    is_clear.then_some(secrets.exposure.date)
}

pub(crate) fn record_to_proto(record: &BackupRecord) -> admin::BackupRecord {
    admin::BackupRecord {
        key: record.key.to_string(),
        taken_ms: record.taken.0,
        member: record.member.clone(),
        file: record.file.clone(),
        clear_of_ms: record.clear_of.map(|date| date.0),
    }
}

fn record_from_proto(record: &admin::BackupRecord) -> Result<BackupRecord, AdminError> {
    Ok(BackupRecord {
        key: keys::parse_id("record.key", &record.key)?,
        taken: UnixMillis(record.taken_ms),
        member: record.member.clone(),
        file: record.file.clone(),
        clear_of: record.clear_of_ms.map(UnixMillis),
    })
}

/// Notes that a backup was stored. Until an upgrade is finalised, only its time can be noted.
pub(super) async fn confirm(
    node: &MemberContext,
    request: &ConfirmBackupRequest,
) -> Result<(), AdminError> {
    if let Some(record) = &request.record {
        let command = Command::RecordBackup(Box::new(record_from_proto(record)?));
        match timeout(BARRIER_TIMEOUT, node.replica.propose(vec![command])).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(ProposeError::NotYet(_))) => {}
            Ok(Err(failed)) => return Err(AdminError::Unavailable(failed.to_string())),
            Err(_) => return Err(AdminError::TimedOut("no quorum".into())),
        }
    }
    evergate_api::commit(node, Command::NoteBackup(clock::calendar())).await
}

/// Says why the newest backup would not do for a restore.
pub(crate) fn fault(node: &MemberContext) -> Option<String> {
    let Some(age) = age(node) else {
        return Some("there is no usable backup: none is on record".to_owned());
    };
    let unusable = node.replica.read(why_unusable);
    let unusable = unusable.map(|why| format!("there is no usable backup: the newest {why}"));
    let days = age.as_secs() / 86_400;
    unusable.or((age > MAX_BACKUP_AGE).then(|| format!("the last backup is {days} days old")))
}

fn why_unusable(state: &State) -> Option<String> {
    let key = state.newest_backup().map(|backup| backup.key);
    let held = state.held_keys();
    // A member that has just started has not announced its keys.
    if let Some(key) = key.filter(|key| !held.is_empty() && !held.contains(key)) {
        return Some(format!("needs cluster key {key}, which no member has"));
    }
    state.is_newest_backup_compromised().then(|| {
        "has a key or a secret that a compromised member knows. First replace all that `ctl exposure` lists".to_owned()
    })
}

/// The age of the last backup.
pub(crate) fn age(node: &MemberContext) -> Option<Duration> {
    let now = node.clock.now();
    node.replica
        .read(|state| state.backup_age(now, clock::calendar()))
}
