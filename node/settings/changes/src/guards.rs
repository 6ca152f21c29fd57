//! The guards of the door. A document may have only some tables, so these run on the whole policy
//! that results.

use crate::{
    Change, Origin, ReadState, Refused, added_faults, effects, faults, read::PIECE, removed_names,
};
use evergate_config::{profile_conflicts, unknown_group};
use evergate_ike::policy::{GatewayConfig, Policy, groups_in};
use evergate_model::UnixMillis;
use evergate_proto::EVERYBODY;
use evergate_state::{MemberCapabilities, Refusal, State};
use std::collections::HashMap;

/// Refuses a change of another version than the present one. That of a user is made by comparing
/// the user's entry instead.
pub(crate) fn check_version(state: &impl ReadState, change: &Change) -> Result<(), Refused> {
    let (given, current) = (change.version, state.read(State::policy_version));
    (given == current || change.origin == Origin::User)
        .ok_or(Refusal::StalePolicy { given, current }.into())
}

/// Runs all guards on the policy that results.
pub(crate) fn check(
    state: &impl ReadState,
    change: &Change,
    after: &Policy,
    now: UnixMillis,
) -> Result<(), Refused> {
    let before = &*change.before;
    check_interfaces(before, after)?;
    check_pools(before, after)?;
    let conflicts = profile_conflicts(after, after.algorithms);
    if let Some(conflict) = conflicts.into_iter().next() {
        return Err(conflict.into());
    }
    let exposure = state.read(|state| state.exposure().cloned());
    if let Some(name) = exposure.and_then(|known| known.revived(before, after)) {
        return Err(Refused::Exposed(name.to_owned()));
    }
    state.read(State::format_version).check_policy(after)?;
    state.read(|state| check_sharing(state, before, after))?;
    match change.origin {
        Origin::Edit | Origin::Addition | Origin::Document | Origin::User | Origin::Controller => {
            check_paths(before, after)?;
            state.read(|state| check_groups(state, after))?;
        }
        Origin::Reload | Origin::Start => state.read(|state| check_groups(state, after))?,
        // These paths and groups have passed the door before.
        Origin::Rollback | Origin::Upkeep => {}
    }
    // A rollback is asked for to get back what was.
    if !matches!(change.origin, Origin::Rollback | Origin::Upkeep) {
        state.read(|state| removed_names::check(state, after))?;
    }
    check_addresses(state, before, after)?;
    let mut added = added_faults(before, after);
    added.extend(faults::of_ambiguities(&change.ambiguities, before));
    if let Some(shadowed) = faults::shadowed(before, after).next()
        && let Some(fault) = added.iter_mut().find(|fault| **fault == shadowed)
        && let Some(loss) = effects::loss_without(state, (&change.before, after), EVERYBODY, now)
    {
        fault.text += &format!("; then {loss}");
    }
    added.is_empty().ok_or(Refused::Faults(added))
}

/// Without its interface, nothing would keep a child's traffic from leaving in the clear.
fn check_interfaces(before: &Policy, after: &Policy) -> Result<(), Refused> {
    let lacks = |policy: &Policy, name: &String| policy.interfaces.iter().all(|i| i.name != *name);
    for connection in after.connections.representatives() {
        let is_as_before = || before.connection(&connection.name) == Some(connection);
        let is_lost =
            |name: &&String| lacks(after, name) && !(lacks(before, name) && is_as_before());
        let children = connection.children.iter();
        let mut named = children.filter_map(|child| child.interface.as_ref());
        if let Some(interface) = named.find(is_lost) {
            return Err(Refused::NoInterface {
                interface: interface.clone(),
                connection: connection.name.clone(),
            });
        }
    }
    Ok(())
}

/// Refuses a connection whose pool is missing, unless that was so before.
fn check_pools(before: &Policy, after: &Policy) -> Result<(), Refused> {
    for connection in after.connections.representatives() {
        let former = before.connection(&connection.name);
        let was_missing = |pool: &String| {
            before.pool(pool).is_none() && former.is_some_and(|c| c.pools.contains(pool))
        };
        let is_lost = |pool: &&String| after.pool(pool).is_none() && !was_missing(pool);
        if let Some(pool) = connection.pools.iter().find(is_lost) {
            return Err(Refused::NoPool {
                pool: pool.clone(),
                connection: connection.name.clone(),
            });
        }
    }
    Ok(())
}

/// Refuses to share a gateway while a member's data plane cannot relay.
fn check_sharing(state: &State, before: &Policy, after: &Policy) -> Result<(), Refused> {
    let mut members = state.members();
    let unable = members.find(|(_, m)| !m.capabilities.has(MemberCapabilities::RELAY));
    let is_new = |new: &&GatewayConfig| !before.gateway(new.id).is_some_and(|old| old.shared);
    match after
        .gateways
        .iter()
        .filter(|g| g.shared)
        .find(is_new)
        .zip(unable)
    {
        Some((gateway, (member, _))) => Err(Refused::NoRelay {
            gateway: gateway.name.clone(),
            member: member.to_owned(),
        }),
        None => Ok(()),
    }
}

/// Refuses a CRL at a path that the policy does not have yet. Only the own file of a standalone
/// member may name one: in a cluster it would not be replicated, and a caller must not make a
/// member read a local file.
fn check_paths(before: &Policy, after: &Policy) -> Result<(), Refused> {
    let is_known = |uri: &String| before.authorities.iter().any(|a| a.crl_uris.contains(uri));
    let mut uris = after.authorities.iter().flat_map(|a| &a.crl_uris);
    match uris.find(|uri| uri.starts_with("file:") && !is_known(uri)) {
        None => Ok(()),
        Some(uri) => Err(Refused::LocalPath(uri.clone())),
    }
}

/// Refuses a fixed address that another user has, in the policy or beside it. This is a courtesy:
/// what keeps an address from being used twice is its lease (invariant 6).
fn check_addresses(state: &impl ReadState, before: &Policy, after: &Policy) -> Result<(), Refused> {
    let mut wanted = HashMap::new();
    for (name, user) in after.users.difference(&before.users) {
        let had = before.users.get(name).map_or(&[][..], |old| &old.addresses);
        let new = user.addresses.iter().filter(|a| !had.contains(a));
        wanted.extend(new.map(|address| (*address, name)));
    }
    let mut last: Option<String> = None;
    while !wanted.is_empty() {
        let piece = state.read(|state| {
            let later = state.users_after(last.as_deref()).take(PIECE);
            Vec::from_iter(later.map(|(name, user)| (name.clone(), user.addresses.clone())))
        });
        for (name, present) in &piece {
            let kept = match after.users.get(name) {
                Some(user) => &user.addresses,
                None if before.users.contains_key(name) => continue,
                None => present,
            };
            let is_taken = |address: &&_| wanted.get(*address).is_some_and(|by| *by != name);
            if let Some(&address) = kept.iter().find(is_taken) {
                let user = name.clone();
                return Err(Refused::TakenAddress { address, user });
            }
        }
        let Some((name, _)) = piece.into_iter().next_back() else {
            break;
        };
        last = Some(name);
    }
    Ok(())
}

/// Refuses to give a user a group that nothing names, which is probably misspelt.
fn check_groups(state: &State, policy: &Policy) -> Result<(), Refused> {
    let known = groups_in(&policy.connections, &policy.pools, &policy.access);
    for (name, user) in policy.users.difference(&state.policy().users) {
        let had = state.user_entry(name).map_or(&[][..], |user| &user.groups);
        let new = user.groups.iter().filter(|group| !had.contains(group));
        if let Some(problem) = unknown_group(new, &known) {
            let user = name.clone();
            return Err(Refused::NoGroup { user, problem });
        }
    }
    Ok(())
}
