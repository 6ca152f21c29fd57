//! A table of the policy that may have many thousands of entries: an ordered list with an index.
//!
//! A copy shares its entries and its index with the original, and a [`Change`] unshares only what
//! it touches. Two versions of a table are compared without reading what they share.

use super::chunked_map::ChunkedMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::{
    collections::BTreeMap,
    fmt,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash},
    iter, ops,
    sync::{Arc, OnceLock},
};

/// The place of an entry in the order. Ranks are local to a process, and leave room in between.
type Rank = u64;

/// The distance between the ranks of entries that were appended.
const SPACING: Rank = 1 << 40;

/// The longest distance between the rank of an inserted entry and that of its predecessor. Most of
/// a gap stays free for the entries that follow the inserted one.
const STEP: Rank = 1 << 16;

/// The digest of a value by which entries are looked up.
///
/// Different values may have the same digest, so the caller of a lookup checks what it finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndexKey(pub(super) u64);

impl IndexKey {
    pub(super) fn of(value: &impl Hash) -> Self {
        Self(BuildHasherDefault::<DefaultHasher>::new().hash_one(value))
    }
}

/// An entry of [`Resources`].
pub trait Resource: Clone + Eq {
    /// The name, which is unique in the table.
    fn name(&self) -> &str;

    /// The keys by which the entry is found besides its name. Each has the number of a group, which
    /// is 0 unless the key serves to find one entry of each group, or a range of groups.
    fn keys(&self) -> Vec<(IndexKey, u64)>;
}

/// A change of one entry of [`Resources`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change<T> {
    /// Replaces the entry of the same name, or else adds the entry at the end.
    Put(Arc<T>),
    /// Removes the entry of this name.
    Remove(String),
    /// Changes the order.
    Move {
        /// The entry that moves.
        name: String,
        /// The entry that it will follow; `None` if it will be the first.
        after: Option<String>,
    },
}

/// The entries in which two versions of [`Resources`] differ.
#[derive(Debug)]
pub struct Difference<'a, T> {
    /// The entries that were changed or removed, as they were, in their former order.
    pub old: Vec<&'a T>,
    /// The entries that were changed or added, as they are, in their new order.
    pub new: Vec<&'a T>,
    /// Whether the entries that both versions have are in another order.
    pub is_reordered: bool,
}

impl<'a, T> Difference<'a, T> {
    /// The old entries, and then the new ones.
    pub fn entries(&self) -> impl Iterator<Item = &'a T> {
        self.old.iter().chain(&self.new).copied()
    }
}

/// Key, group and rank.
type Index = ChunkedMap<(IndexKey, u64, Rank), ()>;

/// The entries of a table, in order. It is encoded as a sequence of its entries.
#[derive(Clone)]
pub struct Resources<T> {
    entries: ChunkedMap<Rank, Arc<T>>,
    /// Built at the first lookup, and then kept up to date.
    index: OnceLock<Index>,
}

fn index_entries<T: Resource>(
    rank: Rank,
    entry: &T,
) -> impl Iterator<Item = (IndexKey, u64, Rank)> {
    let keys = entry.keys().into_iter();
    let keys = keys.chain([(IndexKey::of(&entry.name()), 0)]);
    keys.map(move |(key, group)| (key, group, rank))
}

impl<T> Resources<T> {
    /// The number of entries.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All entries, in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &T> + Clone {
        self.entries.iter().map(|(_, entry)| &**entry)
    }

    fn ranked(entries: impl Iterator<Item = Arc<T>>) -> Self {
        let ranks = (1..).map(|position: Rank| position * SPACING);
        Self {
            entries: ChunkedMap::from_sorted(ranks.zip(entries)),
            index: OnceLock::new(),
        }
    }

    /// The same entries with the ranks that their positions give them.
    fn renumbered(&self) -> Self {
        Self::ranked(self.entries.iter().map(|(_, entry)| Arc::clone(entry)))
    }
}

impl<T: Resource> Resources<T> {
    fn lookup(&self) -> &Index {
        self.index.get_or_init(|| {
            let entries = self.entries.iter();
            let all = entries.flat_map(|(rank, entry)| index_entries(*rank, &**entry));
            let mut all = Vec::from_iter(all.map(|key| (key, ())));
            all.sort_unstable();
            all.dedup();
            ChunkedMap::from_sorted(all)
        })
    }

    /// The first rank from `from` on that has this key.
    fn next_rank(&self, key: IndexKey, from: Rank) -> Option<Rank> {
        let ((found, group, rank), ()) = *self.lookup().at_or_after(&(key, 0, from))?;
        ((found, group) == (key, 0)).then_some(rank)
    }

    fn ranked_entry(&self, name: &str) -> Option<(Rank, &Arc<T>)> {
        let key = IndexKey::of(&name);
        let ranks = iter::successors(self.next_rank(key, 0), |rank| self.next_rank(key, rank + 1));
        let mut found = ranks.filter_map(|rank| Some((rank, self.entries.get(&rank)?)));
        found.find(|(_, entry)| entry.name() == name)
    }

    fn rank(&self, name: &str) -> Option<Rank> {
        self.ranked_entry(name).map(|(rank, _)| rank)
    }

    /// The entry of this name.
    pub fn get(&self, name: &str) -> Option<&T> {
        self.ranked_entry(name).map(|(_, entry)| &**entry)
    }

    /// Whether both entries exist, and the first comes before the second.
    pub fn precedes(&self, first: &str, second: &str) -> bool {
        let ranks = self.rank(first).zip(self.rank(second));
        ranks.is_some_and(|(first, second)| first < second)
    }

    /// The entry just before the entry of this name.
    pub fn predecessor(&self, name: &str) -> Option<&T> {
        let (_, entry) = self.entries.before(&self.rank(name)?)?;
        Some(entry)
    }

    /// The entries that have one of these keys, in order.
    pub(super) fn with_any(&self, keys: Vec<IndexKey>) -> impl Iterator<Item = &T> {
        let mut from = 0;
        iter::from_fn(move || {
            let ranks = keys.iter().filter_map(|key| self.next_rank(*key, from));
            let rank = ranks.min()?;
            from = rank + 1;
            self.entries.get(&rank).map(|entry| &**entry)
        })
    }

    /// Each group under a key, with the rank of its first entry.
    fn first_ranks(&self, key: IndexKey) -> impl Iterator<Item = (u64, Rank)> {
        let first_from = move |group: u64| {
            let ((found, group, rank), ()) = *self.lookup().at_or_after(&(key, group, 0))?;
            (found == key).then_some((group, rank))
        };
        iter::successors(first_from(0), move |(group, _)| {
            first_from(group.checked_add(1)?)
        })
    }

    /// The groups under a key.
    pub(super) fn groups(&self, key: IndexKey) -> impl Iterator<Item = u64> {
        self.first_ranks(key).map(|(group, _)| group)
    }

    /// The first entry of each group under each of these keys, in order.
    pub(super) fn first_of_groups(&self, keys: &[IndexKey]) -> Vec<&T> {
        let firsts = keys.iter().flat_map(|key| self.first_ranks(*key));
        self.at_ranks(firsts.map(|(_, rank)| rank).collect())
    }

    /// The entries of those groups under a key whose first entry meets a condition, in order.
    pub(super) fn in_groups(&self, key: IndexKey, is_meant: impl Fn(&T) -> bool) -> Vec<&T> {
        let mut ranks = Vec::new();
        for (group, first) in self.first_ranks(key) {
            if self
                .entries
                .get(&first)
                .is_some_and(|entry| is_meant(entry))
            {
                let later = self.lookup().range((key, group, first)..);
                let own =
                    later.map_while(|(&(k, g, rank), ())| ((k, g) == (key, group)).then_some(rank));
                ranks.extend(own);
            }
        }
        self.at_ranks(ranks)
    }

    /// The entries of a range of groups under a key, group by group.
    pub(super) fn in_range(
        &self,
        key: IndexKey,
        groups: ops::RangeInclusive<u64>,
    ) -> impl Iterator<Item = &T> {
        let range = (key, *groups.start(), 0)..=(key, *groups.end(), Rank::MAX);
        let found = self.lookup().range(range);
        found.filter_map(|((.., rank), ())| self.entries.get(rank).map(|entry| &**entry))
    }

    /// The entries of these ranks, each once and in order.
    fn at_ranks(&self, mut ranks: Vec<Rank>) -> Vec<&T> {
        ranks.sort_unstable();
        ranks.dedup();
        let entries = ranks.iter().filter_map(|rank| self.entries.get(rank));
        entries.map(|entry| &**entry).collect()
    }

    /// A table with the entries of these names only, in the same order.
    #[must_use]
    pub fn selected<'n>(&self, names: impl IntoIterator<Item = &'n str>) -> Self {
        let found = names.into_iter().filter_map(|name| self.ranked_entry(name));
        Self::ranked(BTreeMap::from_iter(found).into_values().cloned())
    }

    fn add_at(&mut self, rank: Rank, entry: Arc<T>) {
        if let Some(index) = self.index.get_mut() {
            for key in index_entries(rank, &*entry) {
                index.insert(key, ());
            }
        }
        self.entries.insert(rank, entry);
    }

    fn take_at(&mut self, rank: Rank) -> Option<Arc<T>> {
        let entry = self.entries.remove(&rank)?;
        if let Some(index) = self.index.get_mut() {
            for key in index_entries(rank, &*entry) {
                index.remove(&key);
            }
        }
        Some(entry)
    }

    /// Adds an entry after that of a rank, or first if the rank is 0.
    fn add_after(&mut self, previous: Rank, entry: Arc<T>) {
        let step = match self.entries.at_or_after(&(previous + 1)) {
            Some((next, _)) => STEP.min((next - previous) / 2),
            None => SPACING.min((Rank::MAX - previous) / 2),
        };
        if step > 0 {
            return self.add_at(previous + step, entry);
        }
        let ranks = self.entries.iter().map(|(rank, _)| *rank);
        let earlier = ranks.take_while(|rank| *rank <= previous).count();
        *self = self.renumbered();
        self.add_after(earlier as Rank * SPACING, entry);
    }

    fn append(&mut self, entry: Arc<T>) {
        let last = self.entries.before(&Rank::MAX);
        self.add_after(last.map_or(0, |(rank, _)| *rank), entry);
    }

    /// Adds an entry at the end. Its name must be new.
    pub fn push(&mut self, entry: T) {
        self.append(Arc::new(entry));
    }

    /// Adds an entry at a position, or at the end if there are fewer entries. Its name must be new.
    pub fn insert(&mut self, position: usize, entry: T) {
        let previous = self.entries.iter().take(position).next_back();
        self.add_after(previous.map_or(0, |(rank, _)| *rank), Arc::new(entry));
    }

    /// Removes the entry at a position.
    ///
    /// # Panics
    /// If there is no such entry.
    pub fn remove(&mut self, position: usize) -> T {
        let entry = self.take_at(self.rank_at(position));
        Arc::unwrap_or_clone(entry.expect("the rank is that of an entry"))
    }

    fn rank_at(&self, position: usize) -> Rank {
        self.entries.nth(position).expect("no such position").0
    }

    /// Makes a change. One that names a missing entry has no effect.
    pub fn apply(&mut self, change: &Change<T>) {
        match change {
            Change::Put(entry) => match self.rank(entry.name()) {
                Some(rank) => {
                    self.take_at(rank);
                    self.add_at(rank, Arc::clone(entry));
                }
                None => self.append(Arc::clone(entry)),
            },
            Change::Remove(name) => drop(self.rank(name).and_then(|rank| self.take_at(rank))),
            Change::Move { name, after } => {
                let previous = after.as_ref().map_or(Some(0), |after| self.rank(after));
                if let Some((rank, previous)) = self.rank(name).zip(previous)
                    && rank != previous
                    && let Some(entry) = self.take_at(rank)
                {
                    self.add_after(previous, entry);
                }
            }
        }
    }

    /// Changes the entries of these names. Those that stay as they are stay shared.
    pub(super) fn change_each(&mut self, names: &[String], mut change: impl FnMut(&mut T)) {
        for name in names {
            let Some(old) = self.get(name) else { continue };
            let mut new = old.clone();
            change(&mut new);
            if new != *old {
                self.apply(&Change::Put(Arc::new(new)));
            }
        }
    }

    /// All entries, to be changed. This copies every shared entry and discards the index.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.index.take();
        self.entries.values_mut().map(Arc::make_mut)
    }

    /// The name of the last entry before a rank that `other` has too.
    fn common_before(&self, rank: Rank, other: &Self) -> Option<&str> {
        let before = |(rank, _): &&(Rank, Arc<T>)| self.entries.before(rank);
        let earlier = iter::successors(self.entries.before(&rank), before);
        let mut names = earlier.map(|(_, entry)| entry.name());
        names.find(|name| other.get(name).is_some())
    }

    /// Compares this table with a later version. If that is a changed copy, the time depends on the
    /// changes, and hardly on the number of entries.
    pub fn difference<'a>(&'a self, later: &'a Self) -> Difference<'a, T> {
        let differing = |own: &'a Self, other: &'a Self| {
            let entries = own.entries.difference(&other.entries);
            let entries = entries.map(|(_, entry)| &**entry);
            Vec::from_iter(entries.filter(|entry| other.get(entry.name()) != Some(*entry)))
        };
        // Entries that have kept their ranks have kept their order.
        let has_moved = |(rank, entry): (&Rank, &Arc<T>)| {
            self.rank(entry.name()).is_some_and(|former| {
                self.common_before(former, later) != later.common_before(*rank, self)
            })
        };
        Difference {
            old: differing(self, later),
            new: differing(later, self),
            is_reordered: later.entries.difference(&self.entries).any(has_moved),
        }
    }

    /// The changes that turn these entries into `wanted`. If `wanted` is a changed copy of this
    /// table, the time depends on the changes, and hardly on the number of entries.
    pub fn changes_to(&self, wanted: &Self) -> Vec<Change<T>> {
        let mut changes = Vec::new();
        // A copy of a table without an index would build one of its own.
        self.lookup();
        let mut current = self.clone();
        let mut make = |current: &mut Self, change| {
            current.apply(&change);
            changes.push(change);
        };
        for (_, entry) in self.entries.difference(&wanted.entries) {
            if wanted.get(entry.name()).is_none() {
                make(&mut current, Change::Remove(entry.name().to_owned()));
            }
        }
        for (rank, entry) in wanted.entries.difference(&self.entries) {
            let name = entry.name();
            if current.get(name) != Some(entry) {
                make(&mut current, Change::Put(Arc::clone(entry)));
            }
            let after = wanted.entries.before(rank).map(|(_, entry)| entry.name());
            if current.predecessor(name).map(T::name) != after {
                let name = name.to_owned();
                let after = after.map(str::to_owned);
                make(&mut current, Change::Move { name, after });
            }
        }
        changes
    }

    /// Like [`Self::changes_to`], but equal tables give equal changes, however they came about.
    pub fn canonical_changes_to(&self, wanted: &Self) -> Vec<Change<T>> {
        let changes = self.changes_to(wanted);
        // Ranks only decide which entries move if the order of the common entries differs.
        let reorders = |change: &Change<T>| match change {
            Change::Move { name, .. } => self.get(name).is_some(),
            Change::Put(_) | Change::Remove(_) => false,
        };
        match changes.iter().any(reorders) {
            true => self.renumbered().changes_to(&wanted.renumbered()),
            false => changes,
        }
    }
}

impl<T> Default for Resources<T> {
    fn default() -> Self {
        Self::ranked(iter::empty())
    }
}

impl<T> FromIterator<T> for Resources<T> {
    fn from_iter<I: IntoIterator<Item = T>>(entries: I) -> Self {
        Self::ranked(entries.into_iter().map(Arc::new))
    }
}

impl<T> From<Vec<T>> for Resources<T> {
    fn from(entries: Vec<T>) -> Self {
        Self::from_iter(entries)
    }
}

impl<'a, T> IntoIterator for &'a Resources<T> {
    type Item = &'a T;
    type IntoIter = Box<dyn Iterator<Item = &'a T> + 'a>;

    fn into_iter(self) -> Self::IntoIter {
        Box::new(self.iter())
    }
}

impl<T> ops::Index<usize> for Resources<T> {
    type Output = T;

    fn index(&self, position: usize) -> &T {
        &self.entries.nth(position).expect("no such position").1
    }
}

/// Discards the index.
impl<T: Resource> ops::IndexMut<usize> for Resources<T> {
    fn index_mut(&mut self, position: usize) -> &mut T {
        self.index.take();
        let entry = self.entries.get_mut(&self.rank_at(position));
        Arc::make_mut(entry.expect("the rank is that of an entry"))
    }
}

impl<T: Eq> PartialEq for Resources<T> {
    fn eq(&self, other: &Self) -> bool {
        self.entries.has_values_of(&other.entries)
    }
}

impl<T: Eq> Eq for Resources<T> {}

impl<T: fmt::Debug> fmt::Debug for Resources<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl<T: Serialize> Serialize for Resources<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        // The earlier encoding, that of a `Vec`, begins with the length.
        Vec::from_iter(self.iter()).serialize(to)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Resources<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Vec::<Arc<T>>::deserialize(from).map(|entries| Self::ranked(entries.into_iter()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A name and a colour.
    impl Resource for (String, u8) {
        fn name(&self) -> &str {
            &self.0
        }

        fn keys(&self) -> Vec<(IndexKey, u64)> {
            vec![(IndexKey::of(&self.1), 0)]
        }
    }

    type Table = Resources<(String, u8)>;

    fn changes() -> impl Strategy<Value = Vec<Change<(String, u8)>>> {
        let name = || (0..12u8).prop_map(|n| n.to_string());
        let change = prop_oneof![
            3 => (name(), 0..3u8).prop_map(|entry| Change::Put(Arc::new(entry))),
            1 => name().prop_map(Change::Remove),
            2 => (name(), prop::option::of(name()))
                .prop_map(|(name, after)| Change::Move { name, after }),
        ];
        prop::collection::vec(change, 0..40)
    }

    fn changed(table: &Table, changes: &[Change<(String, u8)>]) -> Table {
        let mut table = table.clone();
        changes.iter().for_each(|change| table.apply(change));
        table
    }

    proptest! {
        #[test]
        fn the_changes_between_two_tables_lead_from_one_to_the_other(
            first in changes(),
            second in changes(),
        ) {
            let before = changed(&Table::default(), &first);
            let after = changed(&before, &second);
            let canonical = before.canonical_changes_to(&after);
            for old in [before.clone(), before.renumbered()] {
                for new in [after.clone(), after.renumbered()] {
                    prop_assert_eq!(&changed(&before, &old.changes_to(&new)), &after);
                    prop_assert_eq!(&old.canonical_changes_to(&new), &canonical);
                    let found = old.difference(&new);
                    let lacking = |own: &Table, other: &Table| {
                        Vec::from_iter(own.iter().filter(|e| other.get(&e.0) != Some(e)).cloned())
                    };
                    prop_assert!(found.old.into_iter().eq(&lacking(&old, &new)));
                    prop_assert!(found.new.into_iter().eq(&lacking(&new, &old)));
                    let common = |own: &Table, other: &Table| {
                        let names = own.iter().map(|entry| entry.0.clone());
                        Vec::from_iter(names.filter(|name| other.get(name).is_some()))
                    };
                    prop_assert_eq!(found.is_reordered, common(&old, &new) != common(&new, &old));
                }
            }
            for colour in 0..3u8 {
                let found = after.with_any(vec![IndexKey::of(&colour)]);
                prop_assert!(found.eq(after.iter().filter(|entry| entry.1 == colour)));
            }
        }
    }

    #[test]
    fn the_order_holds_when_a_gap_is_used_up() {
        let entry = |n: usize| (n.to_string(), 0);
        let mut table = Table::from(vec![entry(0), entry(100)]);
        for n in (1..100).rev() {
            table.insert(1, entry(n));
            assert!(table.precedes(&n.to_string(), &(n + 1).to_string()));
        }
        assert!(table.iter().cloned().eq((0..=100).map(entry)));
    }

    #[test]
    fn a_copy_shares_what_has_not_changed() {
        let before = Table::from_iter((0..1000).map(|n| (n.to_string(), 0)));
        let mut after = before.clone();
        let names = ["499", "500"].map(str::to_owned);
        after.change_each(&names, |entry| entry.1 = u8::from(entry.0 == "500"));
        after.insert(0, ("new".to_owned(), 0));
        assert_eq!(before.changes_to(&after).len(), 3);
        let is_shared =
            |old: &&(String, u8)| after.get(&old.0).is_some_and(|e| std::ptr::eq(*old, e));
        assert_eq!(before.iter().filter(is_shared).count(), 999);
    }
}
