//! The removal of retired cluster keys from all key files.

use super::{files, parse_id};
use crate::backup;
use evergate_api::AdminError;
use evergate_member::running::RunningMember;
use evergate_proto::admin::{PruneKeysRequest, PruneKeysResponse, RetiredKey};
use evergate_state::{KeyId, State, Topic};
use futures::future::join_all;
use tokio::time::timeout;

/// Answers PruneKeys.
pub(crate) async fn prune(
    node: &RunningMember,
    request: PruneKeysRequest,
) -> Result<PruneKeysResponse, AdminError> {
    backup::catch_up(node).await?;
    let keys = node.replica.read(|state| chosen(state, &request.keys))?;
    let mut response = PruneKeysResponse {
        keys: node
            .replica
            .read(|state| keys.iter().map(|key| describe(state, *key)).collect()),
        steps: Vec::new(),
    };
    if request.dry_run || keys.is_empty() {
        return Ok(response);
    }
    let members = node.replica.cluster().serving_members();
    let changes = join_all(members.iter().map(|m| files::remove(node, &m.name, &keys))).await;
    for (member, change) in members.iter().zip(changes) {
        let name = &member.name;
        response.steps.extend(match change {
            Ok(change) => change.unwritable.map(|why| {
                let lines = node.replica.read(|state| lines_of(state, name, &keys));
                format!("{name} {why}: delete {lines} there, or in the Secret that it comes from")
            }),
            Err(error) => Some(format!(
                "{name} has kept the keys: {error}. Run this command again"
            )),
        });
    }
    if response.steps.is_empty() {
        // The keys are gone even if a member is slow to say so.
        let _ = timeout(files::REPLY_TIMEOUT, until_unlisted(node, &keys)).await;
    }
    Ok(response)
}

/// Waits until the members have announced that they no longer have these keys.
async fn until_unlisted(node: &RunningMember, keys: &[KeyId]) {
    let mut applied = node.replica.follow(Topic::Entries);
    let is_listed = |state: &State| state.held_keys().iter().any(|key| keys.contains(key));
    while node.replica.read(is_listed) && applied.changed().await.is_ok() {}
}

/// The named keys, or else all retired ones, if each may be removed.
fn chosen(state: &State, named: &[String]) -> Result<Vec<KeyId>, AdminError> {
    let mut keys = state.held_keys();
    let named = named.iter().map(|key| parse_id("keys", key));
    let named: Vec<KeyId> = named.collect::<Result<_, _>>()?;
    if let Some(unknown) = named.iter().find(|key| !keys.contains(key)) {
        let why = format!("no member has cluster key {unknown}: see `ctl keys`");
        return Err(AdminError::NotFound(why));
    }
    if named.is_empty() {
        keys.retain(|key| state.sealing_key() != Some(*key));
    } else {
        keys.retain(|key| named.contains(key));
    }
    for key in &keys {
        let checked = state.check_key_removal(*key);
        checked.map_err(|why| AdminError::Refused(format!("nothing was changed: {why}")))?;
    }
    Ok(keys.into_iter().collect())
}

fn describe(state: &State, key: KeyId) -> RetiredKey {
    let backups = state.backups().iter().filter(|backup| backup.key == key);
    RetiredKey {
        key: key.to_string(),
        backups: backups.map(backup::record_to_proto).collect(),
        earlier_backups: state.unlisted_backups(key),
    }
}

/// The places of keys in a member's file, as in "the 2nd and the 3rd key".
fn lines_of(state: &State, member: &str, keys: &[KeyId]) -> String {
    let has = state.keys_of(member).into_iter().flat_map(|keys| &keys.has);
    let places = ["the 1st", "the 2nd", "the 3rd", "the 4th"].into_iter();
    let places = places.zip(has).filter(|(_, key)| keys.contains(key));
    Vec::from_iter(places.map(|(place, _)| place)).join(" and ") + " key"
}
