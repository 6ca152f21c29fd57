//! Whether something is what it was before.

use std::collections::HashMap;
use std::collections::hash_map::{DefaultHasher, Entry};
use std::hash::{BuildHasherDefault, Hash, Hasher};

/// What was seen first under each name: not the bytes, but enough to tell whether they are the
/// same.
///
/// The hasher has a fixed key, so that fuzzing and simulation runs are reproducible.
#[derive(Clone, Debug)]
pub struct Seen<K>(HashMap<K, u64, BuildHasherDefault<DefaultHasher>>);

/// What some bytes are to those that were seen first under their name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sight {
    /// There were none.
    First,
    /// They are the same.
    Again,
    /// They are others.
    Other,
}

impl<K> Default for Seen<K> {
    fn default() -> Self {
        Self(HashMap::default())
    }
}

impl<K: Eq + Hash> Seen<K> {
    /// Looks at `bytes` under `name`.
    pub fn see(&mut self, name: K, bytes: &[u8]) -> Sight {
        let mut hasher = DefaultHasher::new();
        bytes.hash(&mut hasher);
        let digest = hasher.finish();
        match self.0.entry(name) {
            Entry::Vacant(free) => {
                free.insert(digest);
                Sight::First
            }
            Entry::Occupied(first) if *first.get() == digest => Sight::Again,
            Entry::Occupied(_) => Sight::Other,
        }
    }

    /// Whether something was seen under `name`.
    #[must_use]
    pub fn knows(&self, name: &K) -> bool {
        self.0.contains_key(name)
    }

    /// How many names there are.
    #[must_use]
    pub fn names(&self) -> usize {
        self.0.len()
    }
}
