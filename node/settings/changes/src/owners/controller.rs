//! The controller's changes. Its document replaces the managed entries, and no others.

use super::{Key, described, keys};
use crate::{Change, Fault, Guard, ReadState, Refused, added_faults};
use evergate_config::{PolicyTable, keep_entries};
use evergate_ike::policy::{Connection, EapServer, Managed, ManagedEntries, Policy};
use evergate_state::State;
use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

pub(super) fn resulting(
    state: &impl ReadState,
    change: &Change,
) -> Result<(Policy, Vec<String>), Refused> {
    let (before, listed) = (&*change.before, &change.given.managed);
    let document = change.merged();
    // Until the upgrade is finalised, the state cannot say who owns what.
    let format = state.read(State::format_version);
    if format.check_policy(&change.given).is_err() {
        return Ok((document, Vec::new()));
    }
    let is_listed = |(table, name): &Key<'_>| listed.has(table.key(), name);
    let mut given = keys(&change.given);
    // An object may set a table to its defaults.
    let nameless = PolicyTable::ALL.iter().filter(|table| !table.has_names());
    given.extend(nameless.map(|table| (*table, "")).filter(is_listed));

    let last = last_before_adoption(state, change);
    let adopted = last.as_deref().map(keys).unwrap_or_default();
    let is_own = |key: &Key<'_>| match before.managed.is_empty() {
        true => adopted.contains(key) || given.contains(key),
        false => before.managed.has(key.0.key(), key.1),
    };
    // What a pending trial has removed comes back unless it is confirmed.
    let fallback = state.read(|state| Some(Arc::clone(&state.policy_trial()?.fallback.policy)));
    let fallback = fallback.filter(|_| change.keeps_trial());
    let rolled_back = |present: &Policy| {
        let mut policy = Policy::clone(fallback.as_ref()?);
        policy.keep_managed(present);
        Some(policy)
    };
    let former = rolled_back(before);
    let mut present = keys(before);
    present.extend(former.iter().flat_map(keys));
    let is_taken = |key @ (table, name): &Key<'_>| match present.contains(key) {
        true => !is_own(key),
        false => *table == PolicyTable::Users && state.read(|s| s.added_user(name).is_some()),
    };
    let mut taken = Vec::from_iter(given.iter().filter(|key| is_taken(key)));
    taken.sort();
    if !taken.is_empty() {
        return Err(Refused::Faults(taken.into_iter().map(taken_name).collect()));
    }

    let mut needed = needed_by_operator(before, is_own);
    needed.retain(|key, _| !given.contains(key));
    let mut after = keep_entries(&document, before, |table, name| {
        let key = (table, name);
        needed.contains_key(&key) || !(is_own(&key) || given.contains(&key))
    });
    after.managed = records(change, &given);
    let mut warnings = Vec::new();
    for (key @ (table, name), connection) in needed {
        if let Some(record) = before.managed.get(table.key(), name) {
            after.managed.insert(table.key(), name, record.clone());
        }
        warnings.push(format!(
            "warning: the {} stays while the operator's connection {connection:?} needs it",
            described(key)
        ));
    }
    for (table, name, record) in before.managed.iter() {
        if record.operator_disables {
            after.hold_down(table, name, true);
        }
    }
    let faults = former.as_ref().zip(rolled_back(&after));
    let faults = faults.map_or(Vec::new(), |(former, coming)| added_faults(former, &coming));
    faults.is_empty().ok_or(Refused::Faults(faults))?;
    Ok((after, warnings))
}

/// The last version that the controller has applied while it replaced the whole policy. Its entries
/// are the controller's; what has been added since is the operator's.
fn last_before_adoption(state: &impl ReadState, change: &Change) -> Option<Arc<Policy>> {
    let signature = change.signature();
    let last = state.read(|state| {
        let mut own = state
            .revisions()
            .filter(|r| [&change.author, &signature].contains(&&r.author));
        own.next().map(|revision| Arc::clone(&revision.policy))
    });
    last.filter(|_| change.before.managed.is_empty())
}

fn taken_name(key @ (table, name): &Key<'_>) -> Fault {
    let text = format!(
        "the {} belongs to the operator, who has made it by a file, the API or the console: \
         remove it there, or choose another name",
        described(*key)
    );
    Fault::new(Guard::Owner, *table, name, &[], text)
}

/// The records of the entries that the controller lists. One that the operator has disabled stays
/// on record while its object is invalid, so that it comes back disabled.
fn records(change: &Change, given: &HashSet<Key<'_>>) -> ManagedEntries {
    let mut all = ManagedEntries::default();
    for (table, name, listed) in change.given.managed.iter() {
        let former = change.before.managed.get(table, name);
        let is_given = table.parse().is_ok_and(|own| given.contains(&(own, name)));
        if is_given || former.is_some_and(|record| record.operator_disables) {
            let record = Managed {
                object: listed.object.clone(),
                object_disables: change.given.is_disabled(table, name) == Some(true),
                operator_disables: false,
                secret_keys: listed.secret_keys.clone(),
            };
            all.insert(table, name, record);
        }
    }
    all
}

/// The controller's entries without which a connection of the operator would be invalid, each with
/// such a connection. They admit nobody, so keeping them delays no withdrawal.
fn needed_by_operator<'a>(
    policy: &'a Policy,
    is_own: impl Fn(&Key<'a>) -> bool,
) -> BTreeMap<Key<'a>, &'a str> {
    let mut all = BTreeMap::new();
    for connection in &policy.connections {
        if !is_own(&(PolicyTable::Connections, &connection.name)) {
            let needed = needs(connection).into_iter().filter(&is_own);
            all.extend(needed.map(|key| (key, &connection.name[..])));
        }
    }
    all
}

/// The entries that a connection names.
fn needs(connection: &Connection) -> Vec<Key<'_>> {
    let mut all = Vec::new();
    let pools = connection.pools.iter();
    all.extend(pools.map(|name| (PolicyTable::Pools, &name[..])));
    let interfaces = connection.children.iter().flat_map(|c| &c.interface);
    all.extend(interfaces.map(|name| (PolicyTable::Interfaces, &name[..])));
    let server = connection.remote_eap().and_then(|eap| match &eap.server {
        EapServer::Radius(name) => Some(name),
        EapServer::Local { .. } => None,
    });
    let groups = server.into_iter().chain(&connection.accounting);
    all.extend(groups.map(|name| (PolicyTable::Radius, &name[..])));
    for round in 0..connection.rounds().0 {
        let auth = connection.local_auth(round);
        let keys = auth.credentials().iter();
        all.extend(keys.map(|own| (PolicyTable::Secrets, &own.private_key[..])));
        all.extend(auth.acme().map(|name| (PolicyTable::Acme, name)));
    }
    all
}
