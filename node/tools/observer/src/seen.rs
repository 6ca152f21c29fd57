//! Detects different bytes appearing under the same name.

use std::collections::HashMap;
use std::collections::hash_map::{DefaultHasher, Entry};
use std::hash::{BuildHasherDefault, Hash, Hasher};

/// A hash of the first bytes seen under each name.
///
/// The hasher has a fixed key, so that fuzzing and simulation runs are reproducible.
#[derive(Clone, Debug)]
pub struct Seen<K>(HashMap<K, u64, BuildHasherDefault<DefaultHasher>>);

/// The result of comparing bytes with those first seen under their name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    /// The name is new.
    First,
    /// The bytes are identical.
    Again,
    /// The bytes differ.
    Other,
}

impl<K> Default for Seen<K> {
    fn default() -> Self {
        Self(HashMap::default())
    }
}

impl<K: Eq + Hash> Seen<K> {
    /// Compares `bytes` with those first seen under `name`, recording them if the name is new.
    pub fn see(&mut self, name: K, bytes: &[u8]) -> Comparison {
        let mut hasher = DefaultHasher::new();
        bytes.hash(&mut hasher);
        let digest = hasher.finish();
        match self.0.entry(name) {
            Entry::Vacant(free) => {
                free.insert(digest);
                Comparison::First
            }
            Entry::Occupied(first) if *first.get() == digest => Comparison::Again,
            Entry::Occupied(_) => Comparison::Other,
        }
    }

    /// Whether something was seen under `name`.
    #[must_use]
    pub fn knows(&self, name: &K) -> bool {
        self.0.contains_key(name)
    }

    /// Returns the number of names.
    #[must_use]
    pub fn names(&self) -> usize {
        self.0.len()
    }
}
