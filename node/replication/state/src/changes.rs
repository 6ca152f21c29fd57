//! Journals of recently changed IKE SAs and users, so that observers need not scan them all.

use crate::state::State;
use evergate_model::SaId;
use std::collections::VecDeque;

evergate_catalog::limits! {
    /// IKE SA changes tracked individually, and changes of users likewise. One second's worth of a
    /// connection storm; a reader that missed more rescans all IKE SAs.
    const KEPT: usize = 4096;
}

/// The latest changes. Not replicated: a member that started from a snapshot knows fewer.
#[derive(Clone, Debug)]
pub(crate) struct ChangeJournal<T> {
    /// Number of changes dropped from the journal.
    forgotten: u64,
    latest: VecDeque<T>,
}

impl<T> Default for ChangeJournal<T> {
    fn default() -> Self {
        Self::after(0)
    }
}

impl<T> PartialEq for ChangeJournal<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<T> Eq for ChangeJournal<T> {}

impl<T> ChangeJournal<T> {
    fn after(forgotten: u64) -> Self {
        let latest = VecDeque::new();
        Self { forgotten, latest }
    }

    pub(crate) fn note(&mut self, change: T) {
        if self.latest.len() >= KEPT {
            self.latest.pop_front();
            self.forgotten += 1;
        }
        self.latest.push_back(change);
    }

    /// Makes every observer rescan.
    pub(crate) fn note_all(&mut self) {
        *self = Self::after(self.end() + 1);
    }

    fn end(&self) -> u64 {
        self.forgotten + self.latest.len() as u64
    }

    fn since(&self, cursor: u64) -> Option<impl Iterator<Item = &T>> {
        let known = usize::try_from(cursor.checked_sub(self.forgotten)?).ok()?;
        (known <= self.latest.len()).then(|| self.latest.range(known..))
    }
}

impl State {
    /// Total number of IKE SA changes so far, for use as a cursor.
    pub fn changes(&self) -> u64 {
        self.changes.end()
    }

    /// The IKE SAs changed, created or removed since this cursor, possibly with duplicates. `None`
    /// if unknown, in which case any may have changed.
    pub fn changed_since(&self, changes: u64) -> Option<impl Iterator<Item = SaId> + '_> {
        Some(self.changes.since(changes)?.copied())
    }

    /// A cursor that moves whenever [`Self::access_of`] may have changed for an unchanged record of
    /// an unchanged connection at an unchanged time.
    pub fn access_changes(&self) -> u64 {
        self.access_changes.end()
    }

    /// The users whose access may have changed since this cursor; `None` if that of any may have.
    pub fn access_changed_since(&self, changes: u64) -> Option<impl Iterator<Item = &String>> {
        self.access_changes.since(changes)
    }

    /// Makes a change, and notes if it has altered anybody's access. It can alter only that of
    /// `user`, if there is one.
    pub(crate) fn watching_access<T>(
        &mut self,
        user: Option<&String>,
        change: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let version = |state: &Self| (state.users_version(), state.body.people.changes);
        let before = version(self);
        let policy_version = self.policy_version();
        let outcome = change(self);
        match user {
            _ if version(self) == before => {}
            _ if self.policy_version() != policy_version => self.note_access_under_new_policy(),
            Some(user) => self.access_changes.note(user.clone()),
            None => self.access_changes.note_all(),
        }
        outcome
    }

    /// Notes the users whose entries the latest version of the policy has changed, or everybody if
    /// it has changed what decides about all users.
    fn note_access_under_new_policy(&mut self) {
        let former = self.revisions().nth(1).map(|revision| &revision.policy);
        let users = former.and_then(|former| former.users_affected_by(self.policy()));
        match users {
            Some(users) => users.into_iter().for_each(|u| self.access_changes.note(u)),
            None => self.access_changes.note_all(),
        }
    }

    /// Marks this state as replacing another, forcing that state's observers to rescan.
    pub fn replace(&mut self, before: &Self) {
        self.changes = ChangeJournal::after(before.changes() + 1);
        self.access_changes = ChangeJournal::after(before.access_changes() + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn since(state: &State, changes: u64) -> Option<Vec<u64>> {
        Some(state.changed_since(changes)?.map(|id| id.0).collect())
    }

    #[test]
    fn whoever_missed_too_much_looks_at_all() {
        let mut state = State::new();
        assert_eq!(since(&state, 0), Some(vec![]));
        (1..=3).for_each(|n| state.changes.note(SaId(n)));
        assert_eq!(since(&state, 0), Some(vec![1, 2, 3]));
        assert_eq!(since(&state, 2), Some(vec![3]));
        assert_eq!(since(&state, 3), Some(vec![]));
        assert_eq!(since(&state, 4), None);
        for n in 0..KEPT as u64 {
            state.changes.note(SaId(n));
        }
        assert_eq!(since(&state, 2), None);
        assert_eq!(since(&state, 3).map(|all| all.len()), Some(KEPT));
        // A snapshot may bring anything, however many changes follow it.
        let mut other = State::new();
        other.replace(&state);
        assert_eq!(since(&other, state.changes()), None);
        other.changes.note(SaId(1));
        assert_eq!(since(&other, state.changes()), None);
        assert_eq!(since(&other, other.changes()), Some(vec![]));
        assert!(state == State::new(), "members agree on what there is");
    }
}
