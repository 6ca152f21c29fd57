//! A decorator for the stored log.

use evergate_store::{Meta, OpenedStore, Storage, StorageBackend, Store, StoreError};
use std::{fmt, ops::Range, sync::Arc};

type StoreResult = Result<(), StoreError>;
type WriteEntries<'a> = &'a mut dyn FnMut(&[Vec<u8>]) -> StoreResult;
type AppendHook = dyn Fn(u64, &[Vec<u8>], WriteEntries<'_>) -> StoreResult + Send + Sync;

/// Routes every append through `append`, which is given the first index, the entries, and a
/// function that makes entries durable.
pub(crate) fn on_append(
    inner: Storage,
    append: impl Fn(u64, &[Vec<u8>], WriteEntries<'_>) -> StoreResult + Send + Sync + 'static,
) -> Storage {
    let append = Arc::new(append);
    Storage::Other(Arc::new(InterceptedStorage { inner, append }))
}

struct InterceptedStorage {
    inner: Storage,
    append: Arc<AppendHook>,
}

impl StorageBackend for InterceptedStorage {
    fn open(&self) -> Result<OpenedStore, StoreError> {
        let mut opened = self.inner.open()?;
        opened.store = Box::new(InterceptedStore {
            inner: opened.store,
            append: Arc::clone(&self.append),
        });
        Ok(opened)
    }
}

impl fmt::Debug for InterceptedStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.inner, f)
    }
}

impl fmt::Display for InterceptedStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.inner, f)
    }
}

struct InterceptedStore {
    inner: Box<dyn Store>,
    append: Arc<AppendHook>,
}

impl Store for InterceptedStore {
    fn append(
        &mut self,
        first: u64,
        entries: &[Vec<u8>],
        committed: Option<(u64, u64)>,
    ) -> StoreResult {
        let mut write = |entries: &[Vec<u8>]| self.inner.append(first, entries, committed);
        (self.append)(first, entries, &mut write)
    }

    fn meta(&self) -> Meta {
        self.inner.meta()
    }

    fn set_meta(&mut self, meta: Meta) -> StoreResult {
        self.inner.set_meta(meta)
    }

    fn read(&self, range: Range<u64>) -> Result<Vec<(u64, Vec<u8>)>, StoreError> {
        self.inner.read(range)
    }

    fn truncate(&mut self, from: u64) -> StoreResult {
        self.inner.truncate(from)
    }

    fn purge(&mut self, upto: (u64, u64)) -> StoreResult {
        self.inner.purge(upto)
    }

    fn settle(&mut self) -> StoreResult {
        self.inner.settle()
    }
}
