//! The users who log in by EAP. Those of the policy are listed here, and changed only there.

use crate::{AdminError, access::tokens::commit, walk};
use evergate_ike::policy::{User, user_name};
use evergate_member::running::RunningMember;
use evergate_model::Secret;
use evergate_proto::admin::{
    self, AddUserRequest, ListUsersRequest, RemoveUserRequest, RemoveUserResponse,
    UpdateUserRequest,
};
use evergate_state::{Command, State};
use futures::{Stream, StreamExt, future::ready, stream};
use std::{net::IpAddr, pin::pin};
use zeroize::Zeroizing;

/// Longest password in UTF-16 code units (RFC 2759 §8.3).
const MAX_PASSWORD: usize = 256;

/// Groups of one user, and the bytes in the name of one. They are part of each of the user's SAs.
const MAX_GROUPS: usize = 32;
const MAX_GROUP_NAME: usize = 253;

pub(crate) async fn add(
    node: &RunningMember,
    request: AddUserRequest,
) -> Result<admin::User, AdminError> {
    let nt_hash = request.password.map(hash).transpose()?;
    let name = name(&request.name)?;
    let user = User {
        nt_hash,
        groups: groups(request.groups)?,
        addresses: addresses(node, &name, &request.addresses).await?,
        disabled: false,
    };
    if node.replica.read(|state| state.user(&name).is_some()) {
        let what = format!("there is a user {name:?} already");
        return Err(AdminError::Refused(what));
    }
    set(node, &name, None, Some(user.clone())).await?;
    Ok(shown(&name, &user, false))
}

pub(crate) async fn update(
    node: &RunningMember,
    request: UpdateUserRequest,
) -> Result<admin::User, AdminError> {
    let nt_hash = request.password.map(hash).transpose()?;
    let name = name(&request.name)?;
    let before = added(node, &name)?;
    let mut user = before.clone();
    user.nt_hash = nt_hash.or(user.nt_hash);
    user.disabled = request.disabled.unwrap_or(user.disabled);
    if let Some(new) = request.groups {
        user.groups = groups(new.items)?;
    }
    if let Some(new) = request.addresses {
        user.addresses = addresses(node, &name, &new.items).await?;
    }
    set(node, &name, Some(before), Some(user.clone())).await?;
    Ok(shown(&name, &user, false))
}

pub(crate) async fn remove(
    node: &RunningMember,
    request: RemoveUserRequest,
) -> Result<RemoveUserResponse, AdminError> {
    let name = name(&request.name)?;
    set(node, &name, Some(added(node, &name)?), None).await?;
    Ok(RemoveUserResponse {})
}

/// The users that a request asks for.
pub(crate) fn list(
    node: &RunningMember,
    request: ListUsersRequest,
) -> impl Stream<Item = admin::User> + Send + use<> {
    let read = |state: &State, after: Option<String>| {
        let piece = state.users_after(after.as_deref()).take(walk::PIECE);
        let configured = &state.policy().users;
        piece
            .map(|(name, user)| shown(name, user, configured.contains_key(name)))
            .collect()
    };
    let name = |user: &admin::User| user.name.clone();
    let (group, page) = (request.group, walk::page(request.page_size));
    let after = request.after.map(|after| after.to_lowercase());
    walk::pieces(node.replica.clone(), after, read, name)
        .flat_map(stream::iter)
        .filter(move |user| ready(group.as_ref().is_none_or(|g| user.groups.contains(g))))
        .take(page)
}

fn shown(name: &str, user: &User, configured: bool) -> admin::User {
    admin::User {
        name: name.to_owned(),
        groups: user.groups.clone(),
        addresses: user.addresses.iter().map(ToString::to_string).collect(),
        disabled: user.disabled,
        has_password: user.nt_hash.is_some(),
        configured,
    }
}

/// The user that the API may change. A change to one that the policy hides would have no effect.
fn added(node: &RunningMember, name: &str) -> Result<User, AdminError> {
    node.replica.read(|state| {
        if state.policy().users.contains_key(name) {
            return Err(AdminError::Refused(format!(
                "user {name:?} is part of the configuration: change it there, and apply that"
            )));
        }
        let unknown = || AdminError::NotFound(format!("there is no user {name:?}"));
        state.user(name).cloned().ok_or_else(unknown)
    })
}

async fn set(
    node: &RunningMember,
    name: &str,
    expected: Option<User>,
    user: Option<User>,
) -> Result<(), AdminError> {
    let command = Command::SetUser {
        name: name.to_owned(),
        expected: expected.map(Box::new),
        user: user.map(Box::new),
    };
    commit(node, command).await
}

fn name(text: &str) -> Result<String, AdminError> {
    let expected =
        "expected a short name of printable characters, without a backslash or blanks around it";
    user_name(text).ok_or_else(|| AdminError::field("name", expected))
}

fn hash(password: String) -> Result<Secret, AdminError> {
    let password = Zeroizing::new(password);
    if !(1..=MAX_PASSWORD).contains(&password.encode_utf16().count()) {
        let expected = format!("expected 1 to {MAX_PASSWORD} characters");
        return Err(AdminError::field("password", expected));
    }
    let hash = Zeroizing::new(evergate_eap::nt_hash(&password));
    Ok(Secret::new(hash.to_vec()))
}

fn groups(names: Vec<String>) -> Result<Vec<String>, AdminError> {
    let is_name = |name: &String| {
        let is_plain = !name.contains(char::is_control) && name.trim() == name;
        (1..=MAX_GROUP_NAME).contains(&name.len()) && is_plain
    };
    if names.len() > MAX_GROUPS || !names.iter().all(is_name) {
        let expected = format!(
            "expected up to {MAX_GROUPS} names of 1 to {MAX_GROUP_NAME} bytes, without blanks around them"
        );
        return Err(AdminError::field("groups", expected));
    }
    Ok(names)
}

/// Parses the fixed addresses of a user. That no other user has them is checked as a courtesy: what
/// keeps an address from being used twice is its lease (invariant 6).
async fn addresses(
    node: &RunningMember,
    name: &str,
    texts: &[String],
) -> Result<Vec<IpAddr>, AdminError> {
    let mut all: Vec<IpAddr> = Vec::new();
    for text in texts {
        let is_usable = |a: &IpAddr| !(a.is_unspecified() || a.is_loopback() || a.is_multicast());
        let is_first = |a: &IpAddr| all.iter().all(|other| other.is_ipv4() != a.is_ipv4());
        let address = text.parse().ok().filter(is_usable).filter(is_first);
        all.push(address.ok_or_else(|| {
            let problem = format!("{text:?}: expected at most one unicast address of each family");
            AdminError::field("addresses", problem)
        })?);
    }
    if all.is_empty() {
        return Ok(all);
    }
    let wanted: Vec<String> = all.iter().map(ToString::to_string).collect();
    let mut users = pin!(list(node, ListUsersRequest::default()));
    while let Some(other) = users.next().await {
        let taken = wanted.iter().find(|a| other.addresses.contains(a));
        if let (Some(address), true) = (taken, other.name != name) {
            let what = format!("{address} is the fixed address of user {:?}", other.name);
            return Err(AdminError::Refused(what));
        }
    }
    Ok(all)
}
