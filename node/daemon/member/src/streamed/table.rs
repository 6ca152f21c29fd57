//! The entries of one topic for one gateway.

use evergate_model::GatewayId;
use std::{
    collections::{BTreeMap, btree_map::Entry},
    ops::Bound,
};

/// The tables of a topic. A gateway has one from the time it is owned here or first heard of.
pub(super) type Tables<K, V> = BTreeMap<GatewayId, Table<K, V>>;

/// A key with its new value, or with `None` if the entry is gone.
pub(super) type Change<K, V> = (K, Option<V>);

/// A gateway's entries: the original on its owner, and a copy on the other members.
#[derive(Debug)]
pub(super) struct Table<K, V> {
    /// The epoch of the owner that the entries come from.
    pub(super) epoch: u32,
    /// Whether this process owns the gateway. The topic then writes the table, and the changes are
    /// sent. Otherwise the owner's stream writes the table, and the topic may take the changes.
    pub(super) is_owned: bool,
    /// Each value with the round in which it was last set.
    entries: BTreeMap<K, (V, u32)>,
    round: u32,
    /// The keys whose changes were not taken yet, each with whether it had a value before.
    changed: BTreeMap<K, bool>,
}

impl<K, V> Default for Table<K, V> {
    fn default() -> Self {
        Self {
            epoch: 0,
            is_owned: false,
            entries: BTreeMap::new(),
            round: 0,
            changed: BTreeMap::new(),
        }
    }
}

impl<K: Ord + Clone, V: Clone + PartialEq> Table<K, V> {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.entries.get(key).map(|(value, _)| value)
    }

    /// All entries, in the order of their keys.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.after(None)
    }

    /// The entries after this key, or all.
    pub(super) fn after(&self, key: Option<&K>) -> impl Iterator<Item = (&K, &V)> + use<'_, K, V> {
        let from = key.map_or(Bound::Unbounded, Bound::Excluded);
        let rest = self.entries.range((from, Bound::Unbounded));
        rest.map(|(key, (value, _))| (key, value))
    }

    /// Sets an entry. Setting the present value is no change.
    pub(super) fn insert(&mut self, key: K, value: V) {
        let before = self.entries.get(&key).map(|(old, _)| *old == value);
        if before != Some(true) {
            self.changed.entry(key.clone()).or_insert(before.is_some());
        }
        self.entries.insert(key, (value, self.round));
    }

    /// Removes an entry. An entry that comes and goes between two takings of changes is no change.
    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let (value, _) = self.entries.remove(key)?;
        match self.changed.entry(key.clone()) {
            Entry::Vacant(place) => drop(place.insert(true)),
            Entry::Occupied(known) if !known.get() => drop(known.remove()),
            Entry::Occupied(_) => {}
        }
        Some(value)
    }

    /// Begins a round in which all entries that still exist are set again.
    pub(super) fn begin_round(&mut self) {
        self.round = self.round.wrapping_add(1);
    }

    /// Whether an entry was set in the present round.
    pub(super) fn is_current(&self, key: &K) -> bool {
        let entry = self.entries.get(key);
        entry.is_some_and(|(_, round)| *round == self.round)
    }

    /// Removes the entries that were not set in the present round.
    pub(super) fn end_round(&mut self) {
        let old = self.entries.iter().filter(|(_, (_, r))| *r != self.round);
        for key in Vec::from_iter(old.map(|(key, _)| key.clone())) {
            self.remove(&key);
        }
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Takes up to `most` of the changes. Each key has only its latest.
    pub(super) fn take_changes(&mut self, most: usize) -> Vec<Change<K, V>> {
        let keys = std::iter::from_fn(|| self.changed.pop_first()).take(most);
        let value = |key: &K| self.entries.get(key).map(|(value, _)| value.clone());
        keys.map(|(key, _)| (value(&key), key))
            .map(|(value, key)| (key, value))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_net_change_of_a_key_is_taken() {
        let mut table = Table::default();
        table.insert(1, 'a');
        table.insert(2, 'a');
        table.insert(2, 'b');
        table.insert(3, 'a');
        table.remove(&3);
        assert_eq!(table.take_changes(9), [(1, Some('a')), (2, Some('b'))]);

        table.insert(1, 'a');
        table.insert(2, 'c');
        table.remove(&2);
        assert_eq!(table.take_changes(9), [(2, None)]);
    }

    #[test]
    fn a_round_removes_what_it_has_not_set() {
        let mut table = Table::default();
        table.insert(1, 'a');
        table.insert(2, 'a');
        table.take_changes(9);
        table.begin_round();
        table.insert(2, 'a');
        assert!(!table.is_current(&1) && table.is_current(&2));
        table.end_round();
        assert_eq!(table.take_changes(9), [(1, None)]);
        assert_eq!(Vec::from_iter(table.iter()), [(&2, &'a')]);
    }
}
