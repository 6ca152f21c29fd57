//! A sorted map whose copies share all chunks of entries that neither has changed.
//!
//! The libraries of persistent maps that can also skip the shared parts in a comparison have a
//! licence that this project does not accept.

use std::sync::Arc;

/// Entries in a chunk. A change copies one chunk, and a pointer for each other chunk.
const CHUNK: usize = if cfg!(test) { 4 } else { 256 };

type Chunk<K, V> = Arc<Vec<(K, V)>>;

/// The map. A copy costs one pointer.
#[derive(Clone)]
pub(super) struct ChunkedMap<K, V> {
    /// In the order of the keys. No chunk is empty.
    chunks: Arc<Vec<Chunk<K, V>>>,
    len: usize,
}

impl<K, V> Default for ChunkedMap<K, V> {
    fn default() -> Self {
        Self {
            chunks: Arc::default(),
            len: 0,
        }
    }
}

impl<K, V> ChunkedMap<K, V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &(K, V)> + Clone {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }
}

impl<K: Copy + Ord, V: Clone> ChunkedMap<K, V> {
    /// A map of entries whose keys ascend strictly.
    pub(super) fn from_sorted(entries: &[(K, V)]) -> Self {
        let chunks = entries.chunks(CHUNK).map(|chunk| Arc::new(chunk.to_vec()));
        Self {
            chunks: Arc::new(chunks.collect()),
            len: entries.len(),
        }
    }

    /// The chunk and the position in it of the first entry whose key is not less than `key`.
    fn locate(&self, key: K) -> Option<(usize, usize)> {
        let is_before = |chunk: &Chunk<K, V>| chunk[chunk.len() - 1].0 < key;
        let chunk = self.chunks.partition_point(is_before);
        let entries = self.chunks.get(chunk)?;
        Some((chunk, entries.partition_point(|(own, _)| *own < key)))
    }

    /// The chunk and the position in it of a key.
    fn find(&self, key: K) -> Option<(usize, usize)> {
        self.locate(key)
            .filter(|&(chunk, at)| self.chunks[chunk][at].0 == key)
    }

    pub(super) fn get(&self, key: K) -> Option<&V> {
        self.find(key).map(|(chunk, at)| &self.chunks[chunk][at].1)
    }

    pub(super) fn get_mut(&mut self, key: K) -> Option<&mut V> {
        let (chunk, at) = self.find(key)?;
        Some(&mut self.chunk_mut(chunk)[at].1)
    }

    /// The first entry whose key is not less than `key`.
    pub(super) fn at_or_after(&self, key: K) -> Option<&(K, V)> {
        self.locate(key).map(|(chunk, at)| &self.chunks[chunk][at])
    }

    /// The last entry whose key is less than `key`.
    pub(super) fn before(&self, key: K) -> Option<&(K, V)> {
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
    pub(super) fn insert(&mut self, key: K, value: V) {
        if let Some(own) = self.get_mut(key) {
            *own = value;
            return;
        }
        let Some(last) = self.chunks.len().checked_sub(1) else {
            *self = Self::from_sorted(&[(key, value)]);
            return;
        };
        let end = (last, self.chunks[last].len());
        let (chunk, at) = self.locate(key).unwrap_or(end);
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

    pub(super) fn remove(&mut self, key: K) -> Option<V> {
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

    /// The entries that `other` lacks, or has with another value. Shared chunks are not read.
    pub(super) fn difference<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a (K, V)>
    where
        V: PartialEq,
    {
        let is_shared = |chunk: &Chunk<K, V>| {
            let found = other.find(chunk[0].0);
            found.is_some_and(|(its, _)| Arc::ptr_eq(chunk, &other.chunks[its]))
        };
        let own = self.chunks.iter().filter(move |chunk| !is_shared(chunk));
        own.flat_map(|chunk| chunk.iter())
            .filter(|(key, value)| other.get(*key) != Some(value))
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
                    None => prop_assert_eq!(map.remove(key), model.remove(&key)),
                }
                prop_assert!(map.iter().copied().eq(model.clone()));
                prop_assert!(copy.iter().copied().eq(earlier.clone()));
                prop_assert_eq!(map.len(), model.len());
                let pair = |(key, value): (&u8, &bool)| (*key, *value);
                let after = model.range(key..).next().map(pair);
                prop_assert_eq!(map.at_or_after(key).copied(), after);
                let before = model.range(..key).next_back().map(pair);
                prop_assert_eq!(map.before(key).copied(), before);
                let nth = model.iter().nth(key.into()).map(pair);
                prop_assert_eq!(map.nth(key.into()).copied(), nth);
                let new = model.iter().filter(|(key, value)| earlier.get(key) != Some(value));
                prop_assert!(map.difference(&copy).copied().eq(new.map(pair)));
            }
        }
    }
}
