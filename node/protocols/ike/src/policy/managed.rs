//! The entries that the Kubernetes controller manages. All other entries are the operator's.
//!
//! An entry is known by the key of its table, as a file spells it, and by its name. A table without
//! named entries is its own only entry, with an empty name.

use super::{AccessPolicy, ChunkedMap, Connection, Policy, Resource, Resources};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// What is known of a managed entry beside its settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Managed {
    /// The Kubernetes object that defines the entry: `VpnConnection branch`.
    pub object: String,
    /// Whether the object disables the entry.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub object_disables: bool,
    /// Whether the operator has disabled the entry, which no change of the object undoes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub operator_disables: bool,
    /// The keys of the entry that name Secrets with peers' credentials, in TOML. By them, the
    /// controller follows those Secrets while it cannot read the object.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub secret_keys: String,
}

/// The managed entries, by `TABLE.NAME`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ManagedEntries(pub ChunkedMap<String, Managed>);

impl ManagedEntries {
    /// Whether no entry is managed.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The record of an entry, if it is managed.
    pub fn get(&self, table: &str, name: &str) -> Option<&Managed> {
        self.0.get(&format!("{table}.{name}"))
    }

    /// Whether an entry is managed.
    pub fn has(&self, table: &str, name: &str) -> bool {
        self.get(table, name).is_some()
    }

    /// Sets the record of an entry.
    pub fn insert(&mut self, table: &str, name: &str, record: Managed) {
        self.0.insert(format!("{table}.{name}"), record);
    }

    /// The table and the name of each entry that the operator has disabled, if its record differs
    /// from an `earlier` one.
    pub fn held_down_since<'a>(
        &'a self,
        earlier: &'a Self,
    ) -> impl Iterator<Item = (&'a str, &'a str)> {
        let changed = self.0.difference(&earlier.0);
        let held = changed.filter(|(_, record)| record.operator_disables);
        held.filter_map(|(key, _)| key.split_once('.'))
    }

    /// The table, the name and the record of each entry.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str, &Managed)> {
        self.0.iter().filter_map(|(key, record)| {
            let (table, name) = key.split_once('.')?;
            Some((table, name, record))
        })
    }
}

impl Policy {
    /// Whether an entry is disabled; `None` unless it is a connection or a user.
    pub fn is_disabled(&self, table: &str, name: &str) -> Option<bool> {
        match table {
            "connections" => self.connection(name).map(|found| found.disabled),
            "users" => self.users.get(name).map(|found| found.disabled),
            _ => None,
        }
    }

    /// Disables a managed entry in the operator's name, or leaves that to its object again.
    pub fn hold_down(&mut self, table: &str, name: &str, operator_disables: bool) {
        let Some(record) = self.managed.get(table, name) else {
            return;
        };
        let is_disabled = operator_disables || record.object_disables;
        let record = Managed {
            operator_disables,
            ..record.clone()
        };
        self.managed.insert(table, name, record);
        if table == "connections" {
            let names = [name.to_owned()];
            self.connections
                .change_each(&names, |connection| connection.disabled = is_disabled);
        } else if let ("users", Some(user)) = (table, self.users.get_mut(name)) {
            user.disabled = is_disabled;
        }
    }

    /// Makes an earlier version fit to follow the `present` one: a rollback undoes what the
    /// operator has done, and nothing that the controller has.
    pub fn keep_managed(&mut self, present: &Self) {
        if present.managed.is_empty() {
            return;
        }
        let version = std::mem::replace(self, present.clone());
        let earlier = &version.managed;
        self.take_entries(&version, |table, name| {
            !earlier.has(table, name) && !present.managed.has(table, name)
        });
        for (table, name, now) in present.managed.iter() {
            let then = earlier.get(table, name);
            let was_held = then.is_some_and(|then| then.operator_disables);
            if was_held != now.operator_disables {
                self.hold_down(table, name, was_held);
            }
        }
    }

    /// Makes the entries that `is_taken` selects those of `other`: each is added, replaced or
    /// removed. It keeps its place between its neighbours there.
    pub fn take_entries(&mut self, other: &Self, is_taken: impl Fn(&str, &str) -> bool) {
        // Each table is named, so that nobody adds one and forgets this list.
        let Self {
            connections,
            secrets,
            ppks,
            private_keys,
            acme,
            authorities,
            former_authorities: _,
            pools,
            interfaces,
            retransmit,
            radius,
            gateways,
            users,
            access:
                AccessPolicy {
                    rules,
                    quotas,
                    portal,
                    providers,
                },
            alerts,
            algorithms,
            managed: _,
        } = self;
        macro_rules! lists {
            ($($table:literal: $own:ident from $theirs:expr;)*) => {$(
                let is_taken_here = |name: &str| is_taken($table, name);
                let all = interleaved($own.iter(), $theirs.iter(), |it| &it.name, is_taken_here, |_| false);
                *$own = all.into();
            )*};
        }
        lists! {
            "ppks": ppks from other.ppks;
            "secrets": private_keys from other.private_keys;
            "acme": acme from other.acme;
            "authorities": authorities from other.authorities;
            "pools": pools from other.pools;
            "interfaces": interfaces from other.interfaces;
            "radius": radius from other.radius;
            "gateways": gateways from other.gateways;
            "access": rules from other.access.rules;
            "quotas": quotas from other.access.quotas;
            "oidc": providers from other.access.providers;
        }
        let is_for_many =
            |c: &Connection| c.remote_id.exact().is_none() && c.only_hosts().is_none();
        connections.take_from(
            &other.connections,
            |name| is_taken("connections", name),
            is_for_many,
        );
        secrets.take_from(&other.secrets, |name| is_taken("secrets", name), |_| false);
        users.retain(|name, _| !is_taken("users", name));
        for (name, user) in other.users.iter() {
            if is_taken("users", name) {
                users.insert(name.clone(), user.clone());
            }
        }
        if is_taken("retransmit", "") {
            *retransmit = other.retransmit;
        }
        if is_taken("portal", "") {
            portal.clone_from(&other.access.portal);
        }
        if is_taken("alerts", "") {
            alerts.clone_from(&other.alerts);
        }
        if is_taken("algorithms", "") {
            *algorithms = other.algorithms;
        }
    }
}

impl<T: Resource> Resources<T> {
    fn take_from(
        &mut self,
        other: &Self,
        is_taken: impl Fn(&str) -> bool,
        is_for_many: fn(&T) -> bool,
    ) {
        // Copying would cost time, and the sharing that makes comparisons cheap.
        if self.iter().chain(other).any(|it| is_taken(it.name())) {
            *self = interleaved(self.iter(), other.iter(), T::name, is_taken, is_for_many).into();
        }
    }
}

/// The `own` entries that are not taken, and the `other` ones that are.
///
/// Entries are tried in order. One that is taken stays before all own entries that it precedes
/// among the others, and as far as possible behind the rest. Own entries that are new come after
/// it, unless it `is_for_many` peers, and would hide them.
fn interleaved<'a, T: Clone + 'a>(
    own: impl Iterator<Item = &'a T>,
    other: impl Iterator<Item = &'a T>,
    name_of: impl Fn(&'a T) -> &'a str,
    is_taken: impl Fn(&str) -> bool,
    is_for_many: fn(&T) -> bool,
) -> Vec<T> {
    let own = Vec::from_iter(own.filter(|entry| !is_taken(name_of(entry))));
    // The authorities of one file have one name.
    let own = Vec::from_iter(own.chunk_by(|a, b| name_of(a) == name_of(b)));
    let positions =
        HashMap::<&str, usize>::from_iter(own.iter().map(|same| name_of(same[0])).zip(0..));
    let other = Vec::from_iter(other.map(|entry| (entry, positions.get(name_of(entry)))));
    let mut first_later = vec![own.len(); other.len() + 1];
    for (at, (_, position)) in other.iter().enumerate().rev() {
        first_later[at] = first_later[at + 1].min(*position.unwrap_or(&own.len()));
    }
    let mut all: Vec<&T> = Vec::new();
    // The number of own entries that are in `all`, and of those that the next one should follow.
    let (mut placed, mut earlier) = (0, 0);
    for ((entry, position), latest) in other.into_iter().zip(first_later) {
        if let Some(position) = position {
            earlier = earlier.max(position + 1);
        } else if is_taken(name_of(entry)) {
            let wanted = if is_for_many(entry) {
                latest
            } else {
                earlier.min(latest)
            };
            let end = wanted.max(placed);
            all.extend(own[placed..end].concat());
            placed = end;
            all.push(entry);
        }
    }
    all.extend(own[placed..].concat());
    all.into_iter().cloned().collect()
}
