//! The difference between two policies, as the log and the history hold it.

use crate::document;
use evergate_ike::policy::{
    Change, Connection, Managed, Policy, Resource, Resources, SharedSecret, User,
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The steps that turn one policy into another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Patch(#[serde(with = "document")] pub(crate) Vec<Step>);

/// A change of one resource, or of the tables that are replicated as a whole.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Step {
    Connection(Change<Connection>),
    Secret(Change<SharedSecret>),
    /// Sets or removes the user of a name.
    User(String, Option<User>),
    /// Replaces all other tables. This policy has nothing that another step changes.
    Rest(Arc<Policy>),
    /// Sets or removes the record of a managed entry.
    Managed(String, Option<Managed>),
}

/// The choice among the patches that lead to the same order of resources.
#[derive(Clone, Copy)]
pub(crate) enum Form {
    /// The patch that is found fastest, and that is shortest for an edited copy.
    Quick,
    /// The same patch on every member, as a snapshot needs.
    Canonical,
}

impl Form {
    fn changes<T: Resource>(self, before: &Resources<T>, after: &Resources<T>) -> Vec<Change<T>> {
        match self {
            Self::Quick => before.changes_to(after),
            Self::Canonical => before.canonical_changes_to(after),
        }
    }
}

impl Patch {
    /// The patch that turns `before` into `after`.
    pub(crate) fn between(before: &Policy, after: &Policy, form: Form) -> Self {
        let connections = form.changes(&before.connections, &after.connections);
        let secrets = form.changes(&before.secrets, &after.secrets);
        let mut steps = Vec::from_iter(connections.into_iter().map(Step::Connection));
        steps.extend(secrets.into_iter().map(Step::Secret));
        for (name, _) in before.users.difference(&after.users) {
            if !after.users.contains_key(name) {
                steps.push(Step::User(name.clone(), None));
            }
        }
        for (name, user) in after.users.difference(&before.users) {
            steps.push(Step::User(name.clone(), Some(user.clone())));
        }
        let (former, coming) = (&before.managed.0, &after.managed.0);
        for (key, _) in former.difference(coming) {
            if !coming.contains_key(key) {
                steps.push(Step::Managed(key.clone(), None));
            }
        }
        for (key, record) in coming.difference(former) {
            steps.push(Step::Managed(key.clone(), Some(record.clone())));
        }
        let rest = after.other_tables();
        if rest != before.other_tables() {
            steps.push(Step::Rest(Arc::new(rest)));
        }
        Self(steps)
    }

    /// Splits the patch into successive patches of up to `bytes` each, or of one longer step. There
    /// is always at least one.
    pub(crate) fn split(self, bytes: usize) -> Vec<Self> {
        let mut parts = Vec::new();
        let mut part = Vec::new();
        let mut used = 0;
        for step in self.0 {
            let len = document::encoded_len(&step);
            if used > 0 && used + len > bytes {
                parts.push(Self(std::mem::take(&mut part)));
                used = 0;
            }
            used += len;
            part.push(step);
        }
        parts.push(Self(part));
        parts
    }

    /// Makes the steps. The result shares with `policy` the resources that they leave alone.
    pub(crate) fn applied_to(&self, mut policy: Policy) -> Policy {
        for step in &self.0 {
            match step {
                Step::Connection(change) => policy.connections.apply(&copy_of(change)),
                Step::Secret(change) => policy.secrets.apply(&copy_of(change)),
                Step::User(name, Some(user)) => {
                    drop(policy.users.insert(name.clone(), user.clone()))
                }
                Step::User(name, None) => drop(policy.users.remove(name)),
                Step::Managed(key, Some(record)) => {
                    drop(policy.managed.0.insert(key.clone(), record.clone()))
                }
                Step::Managed(key, None) => drop(policy.managed.0.remove(key)),
                Step::Rest(rest) => {
                    policy = Policy {
                        connections: policy.connections,
                        secrets: policy.secrets,
                        users: policy.users,
                        managed: policy.managed,
                        ..Policy::clone(rest)
                    };
                }
            }
        }
        policy
    }
}

/// A change that shares no memory with the original. A parsed resource has spare capacity, and lies
/// scattered in the memory that parsing has freed, which could otherwise not go back to the system.
fn copy_of<T: Clone>(change: &Change<T>) -> Change<T> {
    match change {
        Change::Put(resource) => Change::Put(Arc::new(T::clone(resource))),
        other => other.clone(),
    }
}
