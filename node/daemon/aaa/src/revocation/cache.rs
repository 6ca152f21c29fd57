//! A bounded cache of fetched data. A fetch holds the lock of its entry, so that concurrent
//! requests for one key share the fetch.

use evergate_model::UnixMillis;
use evergate_sync::Mutex;
use std::{collections::HashMap, hash::Hash, sync::Arc};

/// The data of one key.
#[derive(Default)]
pub(super) struct Entry<V> {
    pub(super) value: V,
    /// Time of the next fetch.
    pub(super) due: UnixMillis,
}

/// An entry, which is never evicted while another task holds this pointer.
pub(super) type SharedEntry<V> = Arc<tokio::sync::Mutex<Entry<V>>>;

/// At most `CAPACITY` entries.
pub(super) struct FetchCache<K, V, const CAPACITY: usize>(Mutex<HashMap<K, SharedEntry<V>>>);

impl<K, V, const CAPACITY: usize> Default for FetchCache<K, V, CAPACITY> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Clone + Eq + Hash, V: Default, const CAPACITY: usize> FetchCache<K, V, CAPACITY> {
    /// Returns or creates the entry of a key. A full cache evicts the unused entry that is due
    /// first, and passes its key to `evicted`. Returns `None` if all entries are in use.
    pub(super) fn entry(&self, key: &K, evicted: impl FnOnce(&K)) -> Option<SharedEntry<V>> {
        let mut entries = self.0.lock();
        if entries.len() >= CAPACITY && !entries.contains_key(key) {
            let unused = entries.iter().filter(|(_, e)| Arc::strong_count(e) == 1);
            let due =
                |entry: &SharedEntry<V>| entry.try_lock().map_or(UnixMillis(u64::MAX), |e| e.due);
            let first = unused.min_by_key(|(_, entry)| due(entry))?.0.clone();
            entries.remove(&first);
            evicted(&first);
        }
        Some(Arc::clone(entries.entry(key.clone()).or_default()))
    }

    /// All entries, with their keys.
    pub(super) fn all(&self) -> Vec<(K, SharedEntry<V>)> {
        let entries = self.0.lock();
        entries
            .iter()
            .map(|(key, entry)| (key.clone(), Arc::clone(entry)))
            .collect()
    }

    /// Makes every entry due.
    pub(super) async fn expire_all(&self) {
        for (_, entry) in self.all() {
            entry.lock().await.due = UnixMillis::default();
        }
    }
}
