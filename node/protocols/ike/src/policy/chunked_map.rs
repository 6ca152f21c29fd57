//! A sorted map whose copies share all chunks of entries that neither has changed.
//!
//! The libraries of persistent maps that can also skip the shared parts in a comparison have a
//! licence that this project does not accept.

use serde::{Deserialize, Deserializer, Serialize, Serializer, ser::SerializeMap};
use std::{
    borrow::Borrow,
    collections::BTreeMap,
    fmt, mem,
    ops::{self, Bound, RangeBounds},
    sync::Arc,
};

type Chunk<K, V> = Arc<Vec<(K, V)>>;

/// A sorted map, of which a copy costs one pointer. It is encoded like a [`BTreeMap`].
#[derive(Clone)]
pub struct ChunkedMap<K, V> {
    /// In the order of the keys. No chunk is empty.
    chunks: Arc<Vec<Chunk<K, V>>>,
    len: usize,
}

fn borrowed<K, V>((key, value): &(K, V)) -> (&K, &V) {
    (key, value)
}

/// An iterator whose length is known.
#[derive(Clone)]
struct Counted<I> {
    items: I,
    left: usize,
}

impl<I: Iterator> Iterator for Counted<I> {
    type Item = I::Item;

    fn next(&mut self) -> Option<I::Item> {
        self.items.next().inspect(|_| self.left -= 1)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<I: DoubleEndedIterator> DoubleEndedIterator for Counted<I> {
    fn next_back(&mut self) -> Option<I::Item> {
        self.items.next_back().inspect(|_| self.left -= 1)
    }
}

impl<I: Iterator> ExactSizeIterator for Counted<I> {}

impl<K, V> ChunkedMap<K, V> {
    /// Entries in a chunk. A change copies one chunk, and a counted pointer for each other chunk.
    /// Plain data is far cheaper to copy than such pointers.
    const CHUNK: usize = match (cfg!(test), mem::needs_drop::<(K, V)>()) {
        (true, _) => 4,
        (false, true) => 256,
        (false, false) => 1024,
    };

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// All entries, in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> + ExactSizeIterator + Clone {
        let entries = self.chunks.iter().flat_map(|chunk| chunk.iter());
        Counted {
            items: entries.map(borrowed),
            left: self.len,
        }
    }

    /// All keys, in order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// All values, in the order of their keys.
    pub fn values(&self) -> impl ExactSizeIterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// Whether both maps have the same values in the same order, under whatever keys. The leading
    /// chunks that they share are not read.
    pub(super) fn has_values_of(&self, other: &Self) -> bool
    where
        V: PartialEq,
    {
        let pairs = self.chunks.iter().zip(other.chunks.iter());
        let shared = pairs.take_while(|(own, its)| Arc::ptr_eq(own, its)).count();
        let [own, its] = [self, other].map(|map| {
            let entries = map.chunks[shared..].iter().flat_map(|chunk| chunk.iter());
            entries.map(|(_, value)| value)
        });
        self.len == other.len && own.eq(its)
    }

    /// A map of entries whose keys ascend strictly.
    pub(super) fn from_sorted(entries: impl IntoIterator<Item = (K, V)>) -> Self {
        let mut entries = entries.into_iter();
        let chunks = std::iter::from_fn(|| {
            let mut chunk = Vec::from_iter(entries.by_ref().take(Self::CHUNK));
            chunk.shrink_to_fit();
            (!chunk.is_empty()).then(|| Arc::new(chunk))
        });
        let chunks = Vec::from_iter(chunks);
        Self {
            len: chunks.iter().map(|chunk| chunk.len()).sum(),
            chunks: Arc::new(chunks),
        }
    }
}

impl<K: Clone + Ord, V: Clone> ChunkedMap<K, V> {
    /// The chunk and the position in it of the first entry whose key is not less than `key`.
    fn locate<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(usize, usize)>
    where
        K: Borrow<Q>,
    {
        self.first_not(|own| own.borrow() < key)
    }

    /// The chunk and the position in it of the first entry after those for which `is_before` holds.
    fn first_not(&self, is_before: impl Fn(&K) -> bool) -> Option<(usize, usize)> {
        let is_before = |(key, _): &(K, V)| is_before(key);
        let ends_before = |chunk: &Chunk<K, V>| is_before(&chunk[chunk.len() - 1]);
        let chunk = self.chunks.partition_point(ends_before);
        Some((chunk, self.chunks.get(chunk)?.partition_point(is_before)))
    }

    /// The chunk and the position in it of a key.
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(usize, usize)>
    where
        K: Borrow<Q>,
    {
        self.locate(key)
            .filter(|&(chunk, at)| self.chunks[chunk][at].0.borrow() == key)
    }

    /// The value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.find(key).map(|(chunk, at)| &self.chunks[chunk][at].1)
    }

    /// The key as the map has it, and its value.
    pub fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        self.find(key)
            .map(|(chunk, at)| borrowed(&self.chunks[chunk][at]))
    }

    /// Whether a key has a value.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.find(key).is_some()
    }

    /// The value of a key, to be changed.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let (chunk, at) = self.find(key)?;
        Some(&mut self.chunk_mut(chunk)[at].1)
    }

    /// The value of a key, to be changed. If there is none, `new` makes it.
    pub fn get_or_insert_with(&mut self, key: K, new: impl FnOnce() -> V) -> &mut V {
        let (chunk, at) = self.find(&key).unwrap_or_else(|| self.add(key, new()));
        &mut self.chunk_mut(chunk)[at].1
    }

    /// The entries whose keys are in a range, in order.
    pub fn range<'a, Q: Ord + ?Sized, R: RangeBounds<Q>>(
        &'a self,
        range: R,
    ) -> impl DoubleEndedIterator<Item = (&'a K, &'a V)> + use<'a, K, V, Q, R>
    where
        K: Borrow<Q>,
    {
        let beyond = (self.chunks.len(), 0);
        let before = |key: &Q| self.locate(key).unwrap_or(beyond);
        let behind = |key: &Q| self.first_not(|own| own.borrow() <= key).unwrap_or(beyond);
        let start = match range.start_bound() {
            Bound::Included(key) => before(key),
            Bound::Excluded(key) => behind(key),
            Bound::Unbounded => (0, 0),
        };
        let end = match range.end_bound() {
            Bound::Included(key) => behind(key),
            Bound::Excluded(key) => before(key),
            Bound::Unbounded => beyond,
        };
        let entries = (start.0..beyond.0.min(end.0 + 1)).flat_map(move |n| {
            let chunk = &self.chunks[n];
            let from = if n == start.0 { start.1 } else { 0 };
            let to = if n == end.0 { end.1 } else { chunk.len() };
            chunk.get(from..to).unwrap_or_default()
        });
        entries.map(borrowed)
    }

    /// The first entry whose key is not less than `key`.
    pub(super) fn at_or_after(&self, key: &K) -> Option<&(K, V)> {
        self.locate(key).map(|(chunk, at)| &self.chunks[chunk][at])
    }

    /// The last entry whose key is less than `key`.
    pub(super) fn before(&self, key: &K) -> Option<&(K, V)> {
        match self.locate(key).unwrap_or((self.chunks.len(), 0)) {
            (chunk, 0) => self.chunks[chunk.checked_sub(1)?].last(),
            (chunk, at) => Some(&self.chunks[chunk][at - 1]),
        }
    }

    /// The entry at a position, counted from 0.
    pub(super) fn nth(&self, mut position: usize) -> Option<&(K, V)> {
        for chunk in self.chunks.iter() {
            match position.checked_sub(chunk.len()) {
                Some(rest) => position = rest,
                None => return chunk.get(position),
            }
        }
        None
    }

    fn chunk_mut(&mut self, chunk: usize) -> &mut Vec<(K, V)> {
        Arc::make_mut(&mut Arc::make_mut(&mut self.chunks)[chunk])
    }

    /// Adds an entry, or replaces its value and returns the former one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        if let Some(own) = self.get_mut(&key) {
            return Some(mem::replace(own, value));
        }
        self.add(key, value);
        None
    }

    /// Adds an entry with a new key. Returns its chunk and its position in it.
    fn add(&mut self, key: K, value: V) -> (usize, usize) {
        let Some(last) = self.chunks.len().checked_sub(1) else {
            *self = Self::from_sorted([(key, value)]);
            return (0, 0);
        };
        let end = (last, self.chunks[last].len());
        let (chunk, at) = self.locate(&key).unwrap_or(end);
        self.len += 1;
        let entries = self.chunk_mut(chunk);
        if entries.len() == entries.capacity() {
            entries.reserve_exact(1 + entries.len() / 8);
        }
        entries.insert(at, (key, value));
        if entries.len() <= Self::CHUNK {
            return (chunk, at);
        }
        let upper = Arc::new(entries.split_off(Self::CHUNK / 2));
        entries.shrink_to_fit();
        Arc::make_mut(&mut self.chunks).insert(chunk + 1, upper);
        let in_upper = at.checked_sub(Self::CHUNK / 2);
        in_upper.map_or((chunk, at), |at| (chunk + 1, at))
    }

    /// Removes an entry, and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let (chunk, at) = self.find(key)?;
        self.len -= 1;
        let entries = self.chunk_mut(chunk);
        let (_, value) = entries.remove(at);
        if entries.is_empty() {
            Arc::make_mut(&mut self.chunks).remove(chunk);
        } else if entries.len() <= entries.capacity() / 2 {
            entries.shrink_to_fit();
        }
        Some(value)
    }

    /// Removes the entries for which `keep` is false.
    pub fn retain(&mut self, keep: impl Fn(&K, &V) -> bool) {
        let others = self.iter().filter(|(key, value)| !keep(key, value));
        for key in Vec::from_iter(others.map(|(key, _)| key.clone())) {
            self.remove(&key);
        }
    }

    /// All values, after which the map shares nothing.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        let chunks = Arc::make_mut(&mut self.chunks).iter_mut();
        chunks.flat_map(Arc::make_mut).map(|(_, value)| value)
    }

    /// The entries that `other` lacks, or has with another value, in order. Chunks that the maps
    /// share are not read.
    pub fn difference<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (&'a K, &'a V)>
    where
        V: PartialEq,
    {
        // Where `other` has the next shared chunk, unless one was added or removed in between.
        let mut next = 0;
        let mut is_shared = move |chunk: &Chunk<K, V>| {
            let is_at = |at: usize| other.chunks.get(at).is_some_and(|c| Arc::ptr_eq(c, chunk));
            if !is_at(next) {
                next = other.find(&chunk[0].0).map_or(next, |(at, _)| at);
            }
            next += 1;
            is_at(next - 1)
        };
        let own = self.chunks.iter().filter(move |chunk| !is_shared(chunk));
        own.flat_map(move |chunk| {
            // A changed chunk has few changes, so both maps are read side by side.
            let mut theirs = other.range(&chunk[0].0..).peekable();
            chunk.iter().map(borrowed).filter(move |&(key, value)| {
                while theirs.next_if(|(its, _)| *its < key).is_some() {}
                theirs.next_if(|(its, _)| *its == key) != Some((key, value))
            })
        })
    }
}

impl<K, V> Default for ChunkedMap<K, V> {
    fn default() -> Self {
        Self::from_sorted([])
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for ChunkedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        Self::from_sorted(BTreeMap::from_iter(entries))
    }
}

/// Panics if the key has no value.
impl<K: Borrow<Q> + Clone + Ord, V: Clone, Q: Ord + ?Sized> ops::Index<&Q> for ChunkedMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("no such key")
    }
}

impl<K: Clone + Ord, V: Clone + PartialEq> PartialEq for ChunkedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.difference(other).next().is_none()
    }
}

impl<K: Clone + Ord, V: Clone + Eq> Eq for ChunkedMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for ChunkedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Serialize, V: Serialize> Serialize for ChunkedMap<K, V> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut map = to.serialize_map(Some(self.len))?;
        self.iter()
            .try_for_each(|(key, value)| map.serialize_entry(key, value))?;
        map.end()
    }
}

impl<'de, K: Deserialize<'de> + Ord, V: Deserialize<'de>> Deserialize<'de> for ChunkedMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        BTreeMap::deserialize(from).map(Self::from_sorted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn it_agrees_with_a_btree_and_leaves_its_copies_alone(
            steps in prop::collection::vec((0..40u8, any::<Option<bool>>()), 0..120),
        ) {
            let mut map = ChunkedMap::default();
            let mut model = BTreeMap::new();
            for (key, value) in steps {
                let copy = map.clone();
                let earlier = model.clone();
                match value {
                    Some(value) if key % 2 == 0 => {
                        prop_assert_eq!(map.insert(key, value), model.insert(key, value));
                    }
                    Some(value) => {
                        *map.get_or_insert_with(key, || true) ^= value;
                        *model.entry(key).or_insert(true) ^= value;
                    }
                    None if key == 0 => {
                        map.retain(|_, value| *value);
                        model.retain(|_, value| *value);
                    }
                    None => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                }
                prop_assert!(map.iter().eq(&model));
                prop_assert!(copy.iter().eq(&earlier));
                prop_assert_eq!((map.len(), map.iter().len()), (model.len(), model.len()));
                let pair = |(key, value): (&u8, &bool)| (*key, *value);
                let after = model.range(key..).next().map(pair);
                prop_assert_eq!(map.at_or_after(&key).copied(), after);
                let bounds = |key| [Bound::Included(key), Bound::Excluded(key), Bound::Unbounded];
                for start in bounds(key / 2) {
                    for range in bounds(key + 1).map(|end| (start, end)) {
                        prop_assert!(map.range(range).rev().eq(model.range(range).rev()));
                    }
                }
                let before = model.range(..key).next_back().map(pair);
                prop_assert_eq!(map.before(&key).copied(), before);
                let nth = model.iter().nth(key.into()).map(pair);
                prop_assert_eq!(map.nth(key.into()).copied(), nth);
                let new = model.iter().filter(|(key, value)| earlier.get(key) != Some(value));
                prop_assert!(map.difference(&copy).eq(new));
                prop_assert_eq!(map == copy, model == earlier);
            }
        }
    }
}
