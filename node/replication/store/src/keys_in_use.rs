//! Tracks which cluster keys seal a member's on-disk data, and the steps needed to retire old ones.

use crate::{keyring::KeyRing, seal};
use evergate_state::KeyId;
use evergate_sync::{Mutex, MutexGuard};
use std::collections::BTreeMap;

/// The keys in use on disk.
#[derive(Default)]
pub struct KeysInUse(Mutex<KeysInUseState>);

#[derive(Default)]
struct KeysInUseState {
    snapshot: Option<KeyId>,
    /// The last entry sealed with each key.
    entries: BTreeMap<KeyId, u64>,
}

/// The next step in retiring an old key.
#[derive(Debug, PartialEq, Eq)]
pub enum ResealStep {
    /// No old key is needed any more.
    Nothing,
    /// Take a new snapshot.
    Snapshot,
    /// Purge the log up to this entry.
    Purge(u64),
}

impl KeysInUse {
    fn lock(&self) -> MutexGuard<'_, KeysInUseState> {
        self.0.lock()
    }

    /// Records the key of the current, and only, snapshot.
    pub fn snapshot(&self, blob: &[u8], ring: &KeyRing) {
        self.lock().snapshot = seal::key_of(blob, ring);
    }

    /// Records the key of an applied entry. Entries that are never opened need no key.
    pub fn entry(&self, index: u64, blob: &[u8], ring: &KeyRing) {
        if let Some(key) = seal::key_of(blob, ring) {
            self.lock().entries.insert(key, index);
        }
    }

    /// The keys needed to open everything on disk. The log starts after `purged`.
    pub fn needed(&self, purged: Option<u64>) -> Vec<KeyId> {
        let mut inner = self.lock();
        inner.entries.retain(|_, last| Some(*last) > purged);
        let mut all: Vec<KeyId> = inner
            .entries
            .keys()
            .copied()
            .chain(inner.snapshot)
            .collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// The next step toward needing only `key`, given a snapshot that covers entries up to
    /// `snapshot`.
    pub fn next(&self, key: KeyId, snapshot: Option<u64>) -> ResealStep {
        let inner = self.lock();
        let others = inner.entries.iter().filter(|(other, _)| **other != key);
        let last = others.map(|(_, last)| *last).max();
        let resealed = inner.snapshot.is_none_or(|other| other == key);
        match last {
            None if resealed => ResealStep::Nothing,
            Some(last) if resealed && snapshot >= Some(last) => ResealStep::Purge(last),
            _ => ResealStep::Snapshot,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn former_keys_are_needed_until_a_snapshot_and_a_purge() {
        let [old, new] = [1, 2].map(|n| KeyId([n; 8]));
        let sealed = KeysInUse::default();
        sealed.lock().snapshot = Some(old);
        sealed.lock().entries = BTreeMap::from([(old, 20), (new, 22)]);
        assert_eq!(sealed.needed(Some(9)), [old, new]);
        assert_eq!(sealed.next(new, Some(10)), ResealStep::Snapshot);
        sealed.lock().snapshot = Some(new);
        assert_eq!(
            sealed.next(new, Some(19)),
            ResealStep::Snapshot,
            "one entry came late"
        );
        assert_eq!(sealed.next(new, Some(20)), ResealStep::Purge(20));
        assert_eq!(sealed.needed(Some(19)), [old, new]);
        assert_eq!(sealed.needed(Some(20)), [new]);
        assert_eq!(sealed.next(new, Some(20)), ResealStep::Nothing);
    }
}
