//! The users of the cluster. Users of the policy are listed here too, but can be changed only in
//! the policy.

use evergate_api::{
    AdminError,
    changes::{self, ChangeError},
    commit,
    search::Search,
    walk,
};
use evergate_changes::{Change, Origin, Refused, Review, UserChange};
use evergate_handle::MemberHandle;
use evergate_ike::{
    certificate::KnownCrls,
    policy::{Policy, User, is_device_name, user_name},
};
use evergate_model::{Secret, UnixMillis};
use evergate_proto::admin::{
    self, AddUserRequest, ApplyConfigResponse, ListUsersRequest, RemoveUserRequest,
    RemoveUserResponse, UpdateUserRequest,
};
use evergate_state::{Bar, Command, State};
use futures::{Stream, StreamExt, future::ready, stream};
use std::net::IpAddr;
use zeroize::Zeroizing;

/// Longest password in UTF-16 code units (RFC 2759 §8.3).
const MAX_PASSWORD: usize = 256;

evergate_catalog::limits! {
    /// Shortest password that the API accepts, in characters. Guessing is slowed down, not stopped.
    const MIN_PASSWORD: usize = 8;

    /// Groups of a user that the API adds, and bytes in the name of a group. They are part of each
    /// of the user's SAs.
    const MAX_GROUPS: usize = 32;
}
const MAX_GROUP_NAME: usize = 253;

/// Adds a user.
pub async fn add(node: &MemberHandle, request: AddUserRequest) -> Result<admin::User, AdminError> {
    let nt_hash = new_hash(node, request.password)?;
    let name = new_name(&request.name)?;
    let user = User {
        nt_hash,
        groups: groups(request.groups)?,
        addresses: addresses(&request.addresses)?,
        disabled: false,
    };
    if node.replica.read(|state| state.user_entry(&name).is_some()) {
        let what = format!("there is a user {name:?} already");
        return Err(AdminError::Refused(what));
    }
    put(node, &name, None, user, request.expires_at_ms).await
}

/// Changes the parts of a user that the request names.
pub async fn update(
    node: &MemberHandle,
    request: UpdateUserRequest,
) -> Result<admin::User, AdminError> {
    let nt_hash = new_hash(node, request.password)?;
    let name = name(&request.name)?;
    let read = |state: &State| (state.user_entry(&name).cloned(), state.bar(&name));
    let (entry, bar) = node.replica.read(read);
    let is_switch = nt_hash.is_none() && request.groups.is_none() && request.addresses.is_none();
    if let (Some(at_ms), Some(user), None) = (request.expires_at_ms, &entry, request.disabled)
        && is_switch
    {
        commit(node, Command::set_expiry(name.clone(), expiry(at_ms))).await?;
        return Ok(changed(node, &name, user, false));
    }
    let is_switch = is_switch && request.expires_at_ms.is_none();
    match (request.disabled.filter(|_| is_switch), entry) {
        // A user who is both disabled and suspended needs two calls, so that no suspension ends
        // unnoticed.
        (Some(false), Some(user)) if bar == Some(Bar::Suspended) && !user.disabled => {
            commit(node, Command::LiftBar(name.clone())).await?;
            return Ok(changed(node, &name, &user, false));
        }
        (Some(true), _) if request.in_policy => return disable_in_policy(node, &name).await,
        (Some(true), Some(user)) if is_configured(node, &name) => {
            commit(node, Command::SuspendUser(name.clone())).await?;
            return Ok(changed(node, &name, &user, false));
        }
        _ => {}
    }
    let before = added(node, &name)?;
    // A certificate, a key or a RADIUS server may vouch for a name that has no entry.
    if before.is_none() && (request.disabled != Some(true) || bar.is_some()) {
        let why = bar.map_or(
            "",
            |_| ": the user was removed; `ctl user forget` frees the name",
        );
        return Err(AdminError::NotFound(format!(
            "there is no user {name:?}{why}"
        )));
    }
    let mut user = before.clone().unwrap_or_default();
    user.nt_hash = nt_hash.or(user.nt_hash);
    user.disabled = request.disabled.unwrap_or(user.disabled);
    if let Some(new) = request.groups {
        user.groups = groups(new.items)?;
    }
    if let Some(new) = request.addresses {
        user.addresses = addresses(&new.items)?;
    }
    if before.is_none() {
        new_name(&name)?;
    }
    put(node, &name, before, user, request.expires_at_ms).await
}

/// The hash of a password that a user is to get.
fn new_hash(node: &MemberHandle, password: Option<String>) -> Result<Option<Secret>, AdminError> {
    let Some(hash) = password.map(hash).transpose()? else {
        return Ok(None);
    };
    if node.replica.read(|state| state.is_exposed(&hash)) {
        let why = "a compromised member knows that password: choose another";
        return Err(AdminError::field("password", why));
    }
    Ok(Some(hash))
}

fn is_configured(node: &MemberHandle, name: &str) -> bool {
    node.replica
        .read(|state| state.policy().users.contains_key(name))
}

/// Disables a user of the policy by a new version.
async fn disable_in_policy(node: &MemberHandle, name: &str) -> Result<admin::User, AdminError> {
    let (version, before) = node.versioned_policy();
    let unknown = || AdminError::NotFound(format!("the policy has no user {name:?}"));
    let mut policy = Policy::clone(&before);
    let user = policy.users.get_mut(name).ok_or_else(unknown)?;
    user.disabled = true;
    let user = user.clone();
    let change = Change::whole((version, before), policy, Origin::Edit, "UpdateUser");
    let admitted = changes::admit(&node.replica, change, KnownCrls::default()).await?;
    changes::commit(&node.replica, &admitted, None).await?;
    let applied = Some(applied(node, admitted.into_review()));
    let shown = changed(node, name, &user, false);
    Ok(admin::User { applied, ..shown })
}

/// Removes a user and bars the name, or lifts that bar.
pub async fn remove(
    node: &MemberHandle,
    request: RemoveUserRequest,
) -> Result<RemoveUserResponse, AdminError> {
    let name = name(&request.name)?;
    let read = |state: &State| (state.user(&name).is_some(), state.bar(&name));
    let (known, bar) = node.replica.read(read);
    let applied = match (request.forget, bar) {
        (false, _) => {
            let removal = UserChange {
                before: added(node, &name)?,
                name,
                after: None,
                expiry: None,
            };
            Some(set(node, removal).await?)
        }
        (true, Some(Bar::Removed)) => {
            commit(node, Command::LiftBar(name)).await?;
            None
        }
        (true, _) => {
            let what = format!("there is no removed user {name:?}");
            return Err(AdminError::NotFound(what));
        }
    };
    Ok(RemoveUserResponse { known, applied })
}

/// The users that a request asks for.
pub fn list(
    node: &MemberHandle,
    request: ListUsersRequest,
) -> Result<impl Stream<Item = admin::User> + Send + use<>, AdminError> {
    let search = Search::new(&request.search)?;
    let only = request.name.map(|name| name.to_lowercase());
    let read = move |state: &State, after: Option<String>| -> Vec<admin::User> {
        if let Some(name) = &only {
            let is_ahead = after.is_none_or(|after| after < *name);
            let expired = state.user_entry(name).filter(|_| state.has_expired(name));
            let user = expired.or_else(|| state.user(name)).filter(|_| is_ahead);
            return Vec::from_iter(user.map(|user| shown(state, name, user)));
        }
        let piece = state.users_after(after.as_deref()).take(walk::PIECE);
        piece.map(|(name, user)| shown(state, name, user)).collect()
    };
    let name = |user: &admin::User| user.name.clone();
    let group = request.group;
    let page = walk::page(request.page_size);
    let after = request.after.map(|after| after.to_lowercase());
    let is_wanted = move |user: &admin::User| {
        group.as_ref().is_none_or(|g| user.groups.contains(g))
            && (search.finds(&user.name) || user.groups.iter().any(|g| search.finds(g)))
    };
    let all = walk::pieces(node.replica.clone(), after, read, name).flat_map(stream::iter);
    Ok(all.filter(move |user| ready(is_wanted(user))).take(page))
}

/// A user whom this call has changed.
fn changed(node: &MemberHandle, name: &str, user: &User, added: bool) -> admin::User {
    let shown = node.replica.read(|state| shown(state, name, user));
    admin::User { added, ..shown }
}

fn shown(state: &State, name: &str, user: &User) -> admin::User {
    admin::User {
        name: name.to_owned(),
        groups: user.groups.clone(),
        addresses: user.addresses.iter().map(ToString::to_string).collect(),
        disabled: user.disabled,
        has_password: user
            .nt_hash
            .as_ref()
            .is_some_and(|hash| !state.is_exposed(hash)),
        configured: state.policy().users.contains_key(name),
        removed: state.bar(name) == Some(Bar::Removed),
        suspended: state.bar(name) == Some(Bar::Suspended),
        added: false,
        expires_at_ms: state.expiry_date(name).map(|at| at.0),
        last_login_ms: state.last_login(name).map(|at| at.0),
        applied: None,
    }
}

/// The user that the API may change. A change to one that the policy hides would have no effect.
fn added(node: &MemberHandle, name: &str) -> Result<Option<User>, AdminError> {
    node.replica.read(|state| {
        if let Some(record) = state.policy().managed.get("users", name) {
            let remedy = match record.operator_disables {
                true => format!("`ctl set user {name} disabled=false` enables the user again"),
                false => "`ctl user disable` blocks the user meanwhile".to_owned(),
            };
            let object = &record.object;
            return Err(AdminError::Refused(format!(
                "user {name:?} belongs to the Kubernetes {object}: change it there; {remedy}"
            )));
        }
        if state.policy().users.contains_key(name) {
            return Err(AdminError::Refused(format!(
                "user {name:?} is part of the configuration: change it there, and apply that; \
                 `ctl user disable` blocks the user meanwhile"
            )));
        }
        Ok(state.added_user(name).cloned())
    })
}

/// Takes a change through the door, and commits it.
async fn set(node: &MemberHandle, change: UserChange) -> Result<ApplyConfigResponse, AdminError> {
    let admitted = changes::admit_user(&node.replica, change).await;
    let admitted = admitted.map_err(|error| match error {
        ChangeError::Refused(Refused::NoGroup { problem, .. }) => {
            AdminError::field("groups", problem)
        }
        ChangeError::Refused(Refused::Faults(_)) => AdminError::field("addresses", error),
        other => other.into(),
    })?;
    let (command, review) = admitted.into_parts();
    commit(node, command).await?;
    Ok(applied(node, review))
}

/// What a change has done that has just been committed.
fn applied(node: &MemberHandle, review: Review) -> ApplyConfigResponse {
    // Each part is named, so that none is lost on the way to the caller.
    let Review {
        after: _,
        changes,
        losses,
        loss_count,
        effects,
        warnings,
    } = review;
    ApplyConfigResponse {
        version: node.replica.read(State::policy_version),
        changed: !changes.is_empty(),
        losses,
        loss_count,
        effects,
        warnings,
        ..ApplyConfigResponse::default()
    }
}

/// Replaces the entry of a user who has had the one `before`, and perhaps sets an expiry.
async fn put(
    node: &MemberHandle,
    name: &str,
    before: Option<User>,
    user: User,
    expires_at_ms: Option<u64>,
) -> Result<admin::User, AdminError> {
    let is_new = before.is_none();
    let change = UserChange {
        name: name.to_owned(),
        before,
        after: Some(user.clone()),
        expiry: expires_at_ms.map(expiry),
    };
    let applied = Some(set(node, change).await?);
    let shown = changed(node, name, &user, is_new);
    Ok(admin::User { applied, ..shown })
}

/// The expiry in a request, in which 0 stands for never.
fn expiry(at_ms: u64) -> Option<UnixMillis> {
    (at_ms != 0).then_some(UnixMillis(at_ms))
}

pub(crate) fn name(text: &str) -> Result<String, AdminError> {
    let expected =
        "expected a short name of printable characters, without a backslash or blanks around it";
    user_name(text).ok_or_else(|| AdminError::field("name", expected))
}

/// The name for a new entry. An entry of an earlier release may have the form of a device's name.
fn new_name(text: &str) -> Result<String, AdminError> {
    let name = name(text)?;
    let reserved = "names of this form are reserved for the devices of the portal";
    match is_device_name(&name) {
        true => Err(AdminError::field("name", reserved)),
        false => Ok(name),
    }
}

fn hash(password: String) -> Result<Secret, AdminError> {
    let password = Zeroizing::new(password);
    if password.chars().count() < MIN_PASSWORD || password.encode_utf16().count() > MAX_PASSWORD {
        let expected = format!("expected {MIN_PASSWORD} to {MAX_PASSWORD} characters");
        return Err(AdminError::field("password", expected));
    }
    let hash = Zeroizing::new(evergate_eap::nt_hash(&password));
    Ok(Secret::new(hash.to_vec()))
}

/// Checks the form of the names of groups.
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

/// Parses the fixed addresses of a user.
fn addresses(texts: &[String]) -> Result<Vec<IpAddr>, AdminError> {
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
    Ok(all)
}

#[cfg(test)]
mod name_tests {
    use super::*;

    #[test]
    fn no_new_user_has_the_name_of_a_device() {
        assert!(new_name("Device-ABCDE12345").is_err());
        assert!(name("device-abcde12345").is_ok() && new_name("device-1").is_ok());
    }
}
