//! Changes of a member's key file, here or at another member.

use super::parse_id;
use crate::forward::unexpected_reply;
use evergate_api::{AdminError, blocking};
use evergate_member::{key_file::KeyFileError, running::RunningMember};
use evergate_proto::forward::{
    AddKey, CallRequest, KeyFileChange, RemoveKeys, call_reply::Result as Answer,
    call_request::Call,
};
use evergate_state::KeyId;
use evergate_store::{ClusterKey, ClusterKeyError};
use std::time::Duration;
use zeroize::Zeroizing;

/// Time for another member to write and sync its file.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Has a member make a key its first. Arbiters take no forwarded calls, and are never named.
pub(super) async fn add(
    node: &RunningMember,
    member: &str,
    key: &ClusterKey,
) -> Result<KeyFileChange, AdminError> {
    let request = AddKey {
        key: String::clone(&key.reveal()),
    };
    if member == node.name {
        return add_here(node, request).await;
    }
    change_at(node, member, Call::AddKey(request)).await
}

/// Has a member remove keys.
pub(super) async fn remove(
    node: &RunningMember,
    member: &str,
    keys: &[KeyId],
) -> Result<KeyFileChange, AdminError> {
    let request = RemoveKeys {
        keys: keys.iter().map(ToString::to_string).collect(),
    };
    if member == node.name {
        return remove_here(node, &request).await;
    }
    change_at(node, member, Call::RemoveKeys(request)).await
}

pub(crate) async fn add_here(
    node: &RunningMember,
    request: AddKey,
) -> Result<KeyFileChange, AdminError> {
    let key = ClusterKey::from_text(&Zeroizing::new(request.key));
    let key = key.ok_or_else(|| AdminError::field("key", "expected 32 bytes in hex"))?;
    if !node.replica.read(|state| state.is_new_key(key.id())) {
        let why = "it knows of no rotation that needs this key";
        return Err(AdminError::Refused(why.into()));
    }
    let file = node.key_file.clone();
    reply(blocking(move || file.add(&key)).await?)
}

pub(crate) async fn remove_here(
    node: &RunningMember,
    request: &RemoveKeys,
) -> Result<KeyFileChange, AdminError> {
    let keys = request.keys.iter().map(|key| parse_id("keys", key));
    let keys: Vec<KeyId> = keys.collect::<Result<_, _>>()?;
    let file = node.key_file.clone();
    reply(blocking(move || file.remove(&keys)).await?)
}

fn reply(changed: Result<(), KeyFileError>) -> Result<KeyFileChange, AdminError> {
    match changed {
        Ok(()) => Ok(KeyFileChange::default()),
        Err(error @ KeyFileError::Unwritable(..)) => Ok(KeyFileChange {
            unwritable: Some(error.to_string()),
        }),
        // A rotation begins only if all files have room, so another new key has taken it.
        Err(KeyFileError::Unusable(ClusterKeyError::Full { path })) => Ok(KeyFileChange {
            unwritable: Some(format!("has another new key in {}", path.display())),
        }),
        Err(error) => Err(AdminError::Refused(error.to_string())),
    }
}

async fn change_at(
    node: &RunningMember,
    member: &str,
    call: Call,
) -> Result<KeyFileChange, AdminError> {
    match ask(node, member, call, REPLY_TIMEOUT).await? {
        Answer::KeyFile(change) => Ok(change),
        _ => Err(unexpected_reply(member)),
    }
}

/// Forwards a call to another member, and returns its refusal as an error.
pub(super) async fn ask(
    node: &RunningMember,
    member: &str,
    call: Call,
    deadline: Duration,
) -> Result<Answer, AdminError> {
    let request = CallRequest { call: Some(call) };
    let reply = node.replica.cluster().forward(member, request, deadline);
    let silent = |error| AdminError::Unavailable(format!("it does not answer ({error})"));
    match reply.await.map_err(silent)?.result {
        Some(Answer::Refusal(refusal)) => Err(refusal.into()),
        answer => answer.ok_or_else(|| unexpected_reply(member)),
    }
}
