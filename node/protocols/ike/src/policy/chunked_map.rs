//! A sorted map whose copies share all chunks of entries that neither has changed.
//!
//! The libraries of persistent maps that can also skip the shared parts in a comparison have a
//! licence that this project does not accept.

use serde::{Deserialize, Deserializer, Serialize, Serializer, ser::SerializeMap};
use std::{borrow::Borrow, collections::BTreeMap, fmt, ops, sync::Arc};

/// Entries in a chunk. A change copies one chunk, and a pointer for each other chunk.
const CHUNK: usize = if cfg!(test) { 4 } else { 256 };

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

impl<K, V> ChunkedMap<K, V> {
    /// The number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// All entries, in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> + Clone {
        let entries = self.chunks.iter().flat_map(|chunk| chunk.iter());
        entries.map(borrowed)
    }

    /// All keys, in order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// A map of entries whose keys ascend strictly.
    pub(super) fn from_sorted(entries: impl IntoIterator<Item = (K, V)>) -> Self {
        let mut entries = entries.into_iter();
        let chunks = std::iter::from_fn(|| {
            let mut chunk = Vec::from_iter(entries.by_ref().take(CHUNK));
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
        let is_before = |(own, _): &(K, V)| own.borrow() < key;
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

    /// The entries whose keys are not less than `key`, in order.
    pub fn iter_from<'a, Q: Ord + ?Sized>(
        &'a self,
        key: &Q,
    ) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V, Q>
    where
        K: Borrow<Q>,
    {
        let (chunk, at) = self.locate(key).unwrap_or((self.chunks.len(), 0));
        let entries = self.chunks[chunk..].iter().flat_map(|chunk| chunk.iter());
        entries.skip(at).map(borrowed)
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

    /// Adds an entry, or replaces its value.
    pub fn insert(&mut self, key: K, value: V) {
        if let Some(own) = self.get_mut(&key) {
            *own = value;
            return;
        }
        let Some(last) = self.chunks.len().checked_sub(1) else {
            *self = Self::from_sorted([(key, value)]);
            return;
        };
        let end = (last, self.chunks[last].len());
        let (chunk, at) = self.locate(&key).unwrap_or(end);
        self.len += 1;
        let entries = self.chunk_mut(chunk);
        entries.reserve_exact(1);
        entries.insert(at, (key, value));
        if entries.len() > CHUNK {
            let upper = Arc::new(entries.split_off(CHUNK / 2));
            entries.shrink_to_fit();
            Arc::make_mut(&mut self.chunks).insert(chunk + 1, upper);
        }
    }

    /// Removes an entry, and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let (chunk, at) = self.find(key)?;
        self.len -= 1;
        let (_, value) = self.chunk_mut(chunk).remove(at);
        if self.chunks[chunk].is_empty() {
            Arc::make_mut(&mut self.chunks).remove(chunk);
        }
        Some(value)
    }

    /// All values, after which the map shares nothing.
    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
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
        let entries = own.flat_map(|chunk| chunk.iter()).map(borrowed);
        entries.filter(|(key, value)| other.get(*key) != Some(*value))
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
                    Some(value) => {
                        map.insert(key, value);
                        model.insert(key, value);
                    }
                    None => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                }
                prop_assert!(map.iter().eq(&model));
                prop_assert!(copy.iter().eq(&earlier));
                prop_assert_eq!(map.len(), model.len());
                let pair = |(key, value): (&u8, &bool)| (*key, *value);
                let after = model.range(key..).next().map(pair);
                prop_assert_eq!(map.at_or_after(&key).copied(), after);
                prop_assert!(map.iter_from(&key).eq(model.range(key..)));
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
