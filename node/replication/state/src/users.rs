//! The users of the policy and of the administration API, and the bars that outlast their entries.

use crate::{
    RecordCommand,
    command::{Command, Outcome, Refusal},
    limits::{MAX_NAME, MAX_REMOVED_USERS, MAX_USERS},
    state::State,
};
use evergate_ike::policy::{AccessChange, AccessShift, Policy, User};
use evergate_model::UnixMillis;
use evergate_permit::Permit;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
    ops::Bound,
    sync::Arc,
};

/// The entry that stands for a user who was removed, or has expired.
static REMOVED: User = User {
    nt_hash: None,
    groups: Vec::new(),
    addresses: Vec::new(),
    disabled: true,
};

/// The reason why a user cannot log in, other than `disabled` in its entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bar {
    /// The user was removed. A certificate, a key or a RADIUS server may still vouch for the name.
    Removed,
    /// The user has lost access to a connection, and would match a connection with other networks;
    /// or an operator has disabled a user of the policy.
    Suspended,
}

/// The users who have a [`Bar`].
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bars {
    /// Names that have no entry.
    pub(crate) removed: BTreeSet<String>,
    /// The suspended users, each with a disabled copy of its entry.
    suspended: BTreeMap<String, User>,
    /// The names that an operator has suspended. No change of the policy ends such a suspension.
    by_operator: BTreeSet<String>,
}

impl Bars {
    /// Follows a change of a user's entry, and of the connections that admit the user.
    fn follow(&mut self, name: &str, user: &User, shift: AccessShift<'_>) {
        self.removed.remove(name);
        let was_suspended = self.suspended.remove(name).is_some();
        let is_suspended = match shift {
            AccessShift::Harmless => was_suspended,
            AccessShift::Granted => false,
            AccessShift::Widened { .. } => true,
        };
        if is_suspended || self.by_operator.contains(name) {
            let disabled = User {
                disabled: true,
                ..user.clone()
            };
            self.suspended.insert(name.to_owned(), disabled);
        }
    }

    fn remove(&mut self, name: &str) {
        self.suspended.remove(name);
        self.removed.insert(name.to_owned());
    }

    /// Whether no further names are accepted. The removal of a user is never refused, and no name
    /// is forgotten to make room: either would let a removed user log in.
    fn is_full(&self) -> bool {
        self.removed.len() >= MAX_REMOVED_USERS
    }
}

impl Command {
    /// The command that replaces the `expected` entry of a user, or removes it. A user who stays
    /// may get a new `expiry` in the same step; the inner `None` stands for never.
    pub fn set_user(
        _: Permit,
        name: String,
        expected: Option<User>,
        user: Option<User>,
        expiry: Option<Option<UnixMillis>>,
    ) -> Self {
        match (user, expiry) {
            (Some(user), Some(at)) => {
                let entry = Some((expected, user));
                Self::ChangeRecords(Box::new(RecordCommand::SetExpiry { name, at, entry }))
            }
            (user, _) => Self::SetUser {
                name,
                expected: expected.map(Box::new),
                user: user.map(Box::new),
            },
        }
    }

    /// The command that changes nothing of a user but the expiry.
    pub fn set_expiry(name: String, at: Option<UnixMillis>) -> Self {
        let entry = None;
        Self::ChangeRecords(Box::new(RecordCommand::SetExpiry { name, at, entry }))
    }
}

impl State {
    /// The user of this name, as logins see it: disabled if it has a [`Bar`], has expired or is
    /// [shut out](Self::is_shut_out).
    pub fn user(&self, name: &str) -> Option<&User> {
        match self.is_shut_out(name, self.clock()) {
            true => Some(&REMOVED),
            false => self.barred_or_entry(name),
        }
    }

    /// The user of this name, as a sign-in sees it: disabled if it has a [`Bar`] or has expired.
    pub fn barred_or_entry(&self, name: &str) -> Option<&User> {
        if self.has_expired(name) {
            return Some(&REMOVED);
        }
        let Bars {
            removed, suspended, ..
        } = &self.body.bars;
        let entry = suspended.get(name).or_else(|| self.user_entry(name));
        entry.or_else(|| removed.contains(name).then_some(&REMOVED))
    }

    /// The entry of this name. An entry in the policy hides an entry that the API has added.
    pub fn user_entry(&self, name: &str) -> Option<&User> {
        let configured = self.policy().users.get(name);
        configured.or_else(|| self.body.users.get(name))
    }

    /// The bar on this name.
    pub fn bar(&self, name: &str) -> Option<Bar> {
        let Bars {
            removed, suspended, ..
        } = &self.body.bars;
        let suspended = suspended.contains_key(name).then_some(Bar::Suspended);
        suspended.or_else(|| removed.contains(name).then_some(Bar::Removed))
    }

    /// Whether the user of this name is disabled, suspended, expired or removed.
    pub fn is_barred(&self, name: &str) -> bool {
        self.user(name).is_some_and(|user| user.disabled)
    }

    /// A value that changes whenever a user may have changed.
    pub fn users_version(&self) -> (u64, u64) {
        (self.policy_version(), self.body.user_changes)
    }

    /// The user of this name that the API has added, even if the policy hides it.
    pub fn added_user(&self, name: &str) -> Option<&User> {
        self.body.users.get(name)
    }

    /// The entries after a name, in order, and among them the users who were removed.
    pub fn users_after(&self, name: Option<&str>) -> impl Iterator<Item = (&String, &User)> {
        let range = (
            name.map_or(Bound::Unbounded, Bound::Excluded),
            Bound::Unbounded,
        );
        let configured = self.policy().users.range::<str, _>(range);
        let added = self.body.users.range::<str, _>(range);
        let removed = self.body.bars.removed.range::<str, _>(range);
        let removed = removed.map(|name| (name, &REMOVED));
        merged(merged(configured, added), removed)
    }

    /// The effect of a new policy on the users who have an entry under it. Users on whom it has no
    /// effect may be missing.
    pub fn access_under<'a>(
        &'a self,
        policy: &'a Policy,
    ) -> impl Iterator<Item = (&'a String, &'a User, AccessShift<'a>)> {
        let present = self.policy();
        let change = AccessChange::new(present, policy);
        let users: Vec<_> = match change.is_empty() {
            true => policy.users.difference(&present.users).collect(),
            false => {
                let added = self.body.users.iter();
                let added = added.filter(|(name, _)| !present.users.contains_key(*name));
                merged(policy.users.iter(), added).collect()
            }
        };
        users.into_iter().map(move |(name, user)| {
            let had = self.user_entry(name).unwrap_or(user);
            (name, user, change.of_user(name, &had.groups, &user.groups))
        })
    }

    /// The present `bars` under a new policy: including bars on the users that the policy removes,
    /// and on users that would gain access because something was removed.
    fn bars_under(&self, mut bars: Bars, policy: &Policy) -> Bars {
        for (name, user, shift) in self.access_under(policy) {
            bars.follow(name, user, shift);
        }
        for name in only_in(self.policy(), policy) {
            bars.remove(name);
        }
        bars
    }

    /// The names that have a [`Bar`] once this policy is in force.
    pub fn barred_under(&self, policy: &Policy) -> BTreeSet<String> {
        let Bars {
            mut removed,
            suspended,
            ..
        } = self.bars_under(self.body.bars.clone(), policy);
        removed.extend(suspended.into_keys());
        removed
    }

    /// Makes the users and their bars ready for a new policy.
    pub(crate) fn bar_users_for(&mut self, policy: &Policy) -> Result<(), Refusal> {
        let present = Arc::clone(self.policy());
        if self.body.bars.is_full() && only_in(policy, &present).any(|n| self.user(n).is_none()) {
            return Err(Refusal::Limit("removed users"));
        }
        for name in only_in(policy, &present) {
            self.release_removed(name);
        }
        self.body.people.follow_policy(&policy.access);
        let bars = std::mem::take(&mut self.body.bars);
        self.body.bars = self.bars_under(bars, policy);
        for name in only_in(&present, policy) {
            // The entry that was hidden would otherwise admit the user again.
            let hidden = self.body.users.remove(name);
            self.body.people.close(name);
            self.body.leases.change_user(hidden.as_ref(), None)?;
        }
        Ok(())
    }

    /// Replaces a user, provided that the entry is still as the proposer saw it, so that no
    /// concurrent change is lost.
    pub(crate) fn set_user(
        &mut self,
        name: &str,
        expected: Option<&User>,
        user: Option<&User>,
    ) -> Result<Outcome, Refusal> {
        let policy = &self.body.revisions.current.policy;
        let users = &mut self.body.users;
        let bars = &mut self.body.bars;
        if users.get(name) != expected || policy.users.contains_key(name) {
            return Err(Refusal::StaleUser(name.to_owned()));
        }
        let is_full = expected.is_none() && user.is_some() && users.len() >= MAX_USERS;
        if is_full || name.len() > MAX_NAME {
            return Err(Refusal::Limit("users"));
        }
        if expected.is_none() && bars.is_full() && !bars.removed.contains(name) {
            return Err(Refusal::Limit("removed users"));
        }
        self.body.leases.change_user(expected, user)?;
        match user {
            Some(_) if bars.removed.contains(name) => self.body.people.release_name(name),
            Some(_) => {}
            None => self.body.people.close(name),
        }
        if let Some(user) = user {
            let had = &expected.unwrap_or(user).groups;
            let shift = AccessChange::new(policy, policy).of_user(name, had, &user.groups);
            bars.follow(name, user, shift);
            users.insert(name.to_owned(), user.clone());
        } else {
            bars.remove(name);
            users.remove(name);
        }
        self.body.user_changes += 1;
        Ok(Outcome::Applied)
    }

    /// Blocks a user's logins, regardless of the policy, until the bar is lifted.
    pub(crate) fn suspend_user(&mut self, name: &str) -> Result<Outcome, Refusal> {
        let user = self.user_entry(name).cloned();
        let user = user.ok_or_else(|| Refusal::StaleUser(name.to_owned()))?;
        self.body.bars.by_operator.insert(name.to_owned());
        self.body.bars.follow(name, &user, AccessShift::Harmless);
        self.body.user_changes += 1;
        Ok(Outcome::Applied)
    }

    /// Takes a removed user's name from the person at a provider who had it.
    fn release_removed(&mut self, name: &str) {
        if self.body.bars.removed.contains(name) {
            self.body.people.release_name(name);
        }
    }

    /// Forgets that a user was removed or suspended.
    pub(crate) fn lift_bar(&mut self, name: &str) -> Outcome {
        self.release_removed(name);
        self.body.bars.by_operator.remove(name);
        self.body.bars.removed.remove(name);
        self.body.bars.suspended.remove(name);
        self.body.user_changes += 1;
        Outcome::Applied
    }
}

/// The names of the users that one policy has, and the other lacks.
fn only_in<'a>(policy: &'a Policy, other: &'a Policy) -> impl Iterator<Item = &'a String> {
    let names = policy.users.difference(&other.users).map(|(name, _)| name);
    names.filter(|name| !other.users.contains_key(*name))
}

/// Merges two sequences that are ordered by name. If both have a name, the item of the first
/// sequence is kept.
fn merged<'a>(
    first: impl Iterator<Item = (&'a String, &'a User)>,
    second: impl Iterator<Item = (&'a String, &'a User)>,
) -> impl Iterator<Item = (&'a String, &'a User)> {
    let mut first = first.peekable();
    let mut second = second.peekable();
    iter::from_fn(move || {
        let next = first.peek().map(|(name, _)| *name);
        second.next_if(|(name, _)| next == Some(*name));
        let earlier = second.next_if(|(name, _)| next.is_none_or(|next| *name < next));
        earlier.or_else(|| first.next())
    })
}
