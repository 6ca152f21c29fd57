//! Journal of recently changed IKE SAs, so that observers need not scan them all.

use crate::state::State;
use evergate_model::SaId;
use std::collections::VecDeque;

evergate_catalog::limits! {
    /// IKE SA changes tracked individually. One second's worth of a connection storm; a reader that
    /// missed more rescans all IKE SAs.
    const KEPT: usize = 4096;
}

/// The latest changes. Not replicated: a member that started from a snapshot knows fewer.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChangeJournal {
    /// Number of changes dropped from the journal.
    forgotten: u64,
    latest: VecDeque<SaId>,
}

impl PartialEq for ChangeJournal {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ChangeJournal {}

impl ChangeJournal {
    pub(crate) fn note(&mut self, sa: SaId) {
        if self.latest.len() >= KEPT {
            self.latest.pop_front();
            self.forgotten += 1;
        }
        self.latest.push_back(sa);
    }

    fn end(&self) -> u64 {
        self.forgotten + self.latest.len() as u64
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
        let known = changes.checked_sub(self.changes.forgotten)?;
        let known = usize::try_from(known).ok()?;
        (known <= self.changes.latest.len()).then(|| self.changes.latest.range(known..).copied())
    }

    /// Marks this state as replacing another, forcing that state's observers to rescan.
    pub fn replace(&mut self, before: &Self) {
        self.changes = ChangeJournal {
            forgotten: before.changes() + 1,
            latest: VecDeque::new(),
        };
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
