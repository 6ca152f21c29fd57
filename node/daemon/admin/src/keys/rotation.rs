//! The steps of a rotation of the cluster key. Each follows from the state and the key files alone,
//! so any member can resume a rotation.
//!
//! The new key travels only in calls between members. In the log it would be sealed with the key
//! that it replaces, and be on the arbiters' disks.

use super::files::{self, REPLY_TIMEOUT};
use crate::forward::unexpected_reply;
use evergate_api::{AdminError, blocking};
use evergate_member::{cluster::MemberContext, running::RunningMember};
use evergate_proto::{
    admin::{AdvanceKeyRotationRequest, BeginKeyRotationResponse, KeyRotation},
    forward::{call_reply::Result as Answer, call_request::Call},
};
use evergate_state::{Command, KeyId, State};
use evergate_store::ClusterKey;
use futures::future::join_all;

/// Answers BeginKeyRotation.
pub(crate) async fn begin(node: &MemberContext) -> Result<BeginKeyRotationResponse, AdminError> {
    evergate_api::commit(node, Command::BeginKeyRotation).await?;
    Ok(BeginKeyRotationResponse {})
}

/// Answers AdvanceKeyRotation.
pub(crate) async fn advance(node: &RunningMember) -> Result<KeyRotation, AdminError> {
    // An operator may have just added the new key, and a second one would be in its way.
    let file = node.key_file.clone();
    blocking(move || file.reload()).await?;
    if !node.replica.read(State::is_rotating) || new_key_here(node).is_some() {
        return Ok(spread(node).await);
    }
    match node.replica.read(holder_of_new_key) {
        Some(holder) => advance_at(node, &holder).await,
        None => make_key(node).await,
    }
}

/// Gives the new key, if this member has one, to all that do not prefer it yet.
pub(crate) async fn spread(node: &RunningMember) -> KeyRotation {
    let Some(key) = new_key_here(node) else {
        return node.replica.read(resealing);
    };
    let mut members = node.replica.cluster().serving_members();
    node.replica.read(|state| {
        members.retain(|member| first_key(state, &member.name) != Some(key.id()));
    });
    if members.is_empty() {
        return node.replica.read(resealing);
    }
    let changes = join_all(members.iter().map(|m| files::add(node, &m.name, &key))).await;
    let mut progress = KeyRotation::default();
    for (member, change) in members.iter().zip(changes) {
        let name = &member.name;
        progress.waiting.push(match &change {
            Ok(_) => format!("{name} has not announced the new key"),
            Err(error) => format!("{name} lacks the new key: {error}"),
        });
        if let Some(why) = change.ok().and_then(|change| change.unwritable) {
            let own = &node.name;
            let step = format!("{name} {why}: give it the contents of the key file of {own}");
            progress.steps.push(step);
        }
    }
    progress
}

/// The new key in this member's ring. If two commands have each made one, all members come to
/// choose the same.
fn new_key_here(node: &RunningMember) -> Option<ClusterKey> {
    let (ring, _) = node.replica.keys();
    let ids = ring.ids();
    let chosen = node.replica.read(|state| {
        let new = ids.into_iter().filter(|id| state.is_new_key(*id));
        new.min_by_key(|id| (state.sealing_key() != Some(*id), *id))
    });
    ring.get(chosen?)
}

fn first_key(state: &State, member: &str) -> Option<KeyId> {
    state.keys_of(member)?.has.first().copied()
}

fn holder_of_new_key(state: &State) -> Option<String> {
    let mut names = state.members().map(|(name, _)| name);
    let has_it = |name: &&str| first_key(state, name).is_some_and(|key| state.is_new_key(key));
    names.find(has_it).map(str::to_owned)
}

async fn advance_at(node: &RunningMember, holder: &str) -> Result<KeyRotation, AdminError> {
    let call = Call::AdvanceKeyRotation(AdvanceKeyRotationRequest {});
    match files::ask(node, holder, call, REPLY_TIMEOUT * 2).await {
        Ok(Answer::AdvanceKeyRotation(progress)) => Ok(progress),
        Ok(_) => Err(unexpected_reply(holder)),
        Err(error) => Ok(waiting(format!("{holder} has the new key, but {error}"))),
    }
}

async fn make_key(node: &RunningMember) -> Result<KeyRotation, AdminError> {
    // A member that is joining has only the present keys, and the others would switch without it.
    if let Some(name) = unannounced(node) {
        return Ok(waiting(format!("{name} has not announced its keys")));
    }
    let key = ClusterKey::generate().map_err(|error| AdminError::Internal(error.to_string()))?;
    let Some(why) = files::add(node, &node.name, &key).await?.unwritable else {
        return Ok(spread(node).await);
    };
    Ok(KeyRotation {
        steps: vec![format!(
            "{} {why}: run `evergate keygen --rotate` on that file. If it comes from a Secret, add the output of `evergate keygen --out -` there as the first line, and keep the others",
            node.name
        )],
        ..waiting("no member has a new key".to_owned())
    })
}

fn unannounced(node: &RunningMember) -> Option<String> {
    let members = node.replica.cluster().serving_members().into_iter();
    let mut names = members.map(|member| member.name);
    node.replica
        .read(|state| names.find(|name| state.keys_of(name).is_none()))
}

/// The progress once there is no key to pass on.
fn resealing(state: &State) -> KeyRotation {
    let key = state.sealing_key();
    let Some(key) = key.filter(|key| !state.is_rotating() || state.is_new_key(*key)) else {
        return waiting("the members do not seal with a new key yet".to_owned());
    };
    let members = state.members_with_former_key();
    let waiting = Vec::from_iter(members.map(|name| format!("{name} still needs a former key")));
    KeyRotation {
        key: String::from_iter(waiting.is_empty().then(|| key.to_string())),
        waiting,
        steps: Vec::new(),
    }
}

fn waiting(reason: String) -> KeyRotation {
    KeyRotation {
        waiting: vec![reason],
        ..KeyRotation::default()
    }
}
