//! A hash table that is read without a lock.
//!
//! A bucket is a chain of immutable nodes. A writer copies the nodes before the change and then
//! swaps the chain's head, so a reader sees either the old chain or the new one. A full table is
//! rebuilt with twice as many buckets, so insertion takes amortised constant time.

use arc_swap::{ArcSwap, ArcSwapOption};
use evergate_crypto::prefetch;
use evergate_sync::Mutex;
use std::sync::Arc;

/// Buckets of an empty table.
const FIRST: usize = 64;

/// Former buckets that one change frees. Freeing a bucket checks every reading thread, so freeing
/// all at once takes seconds with 100,000 items.
const FREED_AT_ONCE: usize = 64;

/// Items indexed by a hash that the caller computes. One thread at a time changes the table; the
/// others read.
pub(crate) struct RcuTable<T> {
    buckets: ArcSwap<Buckets<T>>,
    writer: Mutex<Writer<T>>,
}

/// What only the thread that changes the table uses.
struct Writer<T> {
    /// The number of items.
    count: usize,
    /// The rest of the buckets from before the last growth. They are kept here so that no reader
    /// has to free them.
    former: Option<Arc<Buckets<T>>>,
}

/// The buckets. Their number is a power of two.
type Buckets<T> = Vec<ArcSwapOption<ChainNode<T>>>;

struct ChainNode<T> {
    hash: u32,
    item: T,
    next: Chain<T>,
}

type Chain<T> = Option<Arc<ChainNode<T>>>;

impl<T> Drop for ChainNode<T> {
    /// Drops iteratively, so that a long chain cannot overflow the stack.
    fn drop(&mut self) {
        let mut next = self.next.take();
        while let Some(mut node) = next.and_then(Arc::into_inner) {
            next = node.next.take();
        }
    }
}

impl<T> Default for RcuTable<T> {
    fn default() -> Self {
        Self {
            buckets: ArcSwap::from_pointee(empty(FIRST)),
            writer: Mutex::new(Writer {
                count: 0,
                former: None,
            }),
        }
    }
}

fn empty<T>(count: usize) -> Buckets<T> {
    (0..count).map(|_| ArcSwapOption::empty()).collect()
}

fn of<T>(buckets: &Buckets<T>, hash: u32) -> &ArcSwapOption<ChainNode<T>> {
    &buckets[index(buckets.len(), hash)]
}

fn index(buckets: usize, hash: u32) -> usize {
    hash as usize & (buckets - 1)
}

impl<T: Clone> RcuTable<T> {
    /// Calls `look` on the items in this hash's bucket and returns its first result that is not
    /// `None`.
    pub(crate) fn find<R>(&self, hash: u32, mut look: impl FnMut(&T) -> Option<R>) -> Option<R> {
        let buckets = self.buckets.load();
        let head = of(&buckets, hash).load();
        let mut next = head.as_deref();
        while let Some(node) = next {
            let found = look(&node.item);
            if found.is_some() {
                return found;
            }
            next = node.next.as_deref();
        }
        None
    }

    /// Prefetches the buckets for all these hashes, then their first nodes. For the first item with
    /// each hash, `first` should prefetch what it points to, and `next` the level after that.
    pub(crate) fn look_ahead(&self, hashes: &[u32], first: impl Fn(&T), next: impl Fn(&T)) {
        let buckets = self.buckets.load();
        for hash in hashes {
            prefetch(of(&buckets, *hash));
        }
        for hash in hashes {
            if let Some(node) = &*of(&buckets, *hash).load() {
                prefetch(&**node);
            }
        }
        for stage in [&first as &dyn Fn(&T), &next] {
            for hash in hashes {
                let head = of(&buckets, *hash).load();
                let mut node = head.as_deref();
                while let Some(n) = node {
                    if n.hash == *hash {
                        stage(&n.item);
                        // Each further node would be a cache miss, and a lookup seldom needs one.
                        break;
                    }
                    node = n.next.as_deref();
                }
            }
        }
    }

    /// Visits all items, in no particular order.
    pub(crate) fn for_each(&self, mut look: impl FnMut(&T)) {
        for bucket in self.buckets.load().iter() {
            let head = bucket.load();
            let mut next = head.as_deref();
            while let Some(node) = next {
                look(&node.item);
                next = node.next.as_deref();
            }
        }
    }

    /// Inserts an item before the first one in its bucket that satisfies `before`, or else at the
    /// end.
    pub(crate) fn insert_before(&self, hash: u32, item: T, before: impl Fn(&T) -> bool) {
        let mut writer = self.writer.lock();
        if writer.count >= self.buckets.load().len() {
            writer.former = Some(self.grow());
        }
        let (ahead, behind) = self.split(hash, before);
        self.put(hash, &ahead, Some(node(hash, item, behind)));
        writer.count += 1;
        self.free_former(&mut writer, None);
    }

    /// Replaces the item that satisfies `is` and returns it. Does nothing if there is none.
    pub(crate) fn replace(&self, hash: u32, item: T, is: impl Fn(&T) -> bool) -> Option<T> {
        let mut writer = self.writer.lock();
        let (ahead, found) = self.split(hash, is);
        let found = found?;
        self.put(hash, &ahead, Some(node(hash, item, found.next.clone())));
        self.free_former(&mut writer, Some(hash));
        Some(found.item.clone())
    }

    /// Removes and returns the item that satisfies `is`.
    pub(crate) fn remove(&self, hash: u32, is: impl Fn(&T) -> bool) -> Option<T> {
        let mut writer = self.writer.lock();
        let (ahead, found) = self.split(hash, is);
        let found = found?;
        self.put(hash, &ahead, found.next.clone());
        writer.count -= 1;
        self.free_former(&mut writer, Some(hash));
        Some(found.item.clone())
    }

    /// Returns the number of items.
    pub(crate) fn len(&self) -> usize {
        self.writer.lock().count
    }

    /// Frees some former buckets. That includes the bucket of a `removed` item's hash, because the
    /// item has keys.
    fn free_former(&self, writer: &mut Writer<T>, removed: Option<u32>) {
        let is_done = match writer.former.as_mut().map(Arc::get_mut) {
            None => return,
            // A reader still uses the buckets. If they must not be kept, that reader frees them.
            Some(None) => removed.is_some(),
            Some(Some(former)) => {
                let at = removed.map(|hash| index(self.buckets.load().len() / 2, hash));
                if let Some(bucket) = at.and_then(|at| former.get(at)) {
                    bucket.store(None);
                }
                former.truncate(former.len().saturating_sub(FREED_AT_ONCE));
                former.is_empty()
            }
        };
        if is_done {
            writer.former = None;
        }
    }

    /// Splits a chain at the first item that satisfies `is`.
    fn split(&self, hash: u32, is: impl Fn(&T) -> bool) -> (Vec<Arc<ChainNode<T>>>, Chain<T>) {
        let mut ahead = Vec::new();
        let mut next = of(&self.buckets.load(), hash).load_full();
        while let Some(node) = next.take_if(|node| !is(&node.item)) {
            next.clone_from(&node.next);
            ahead.push(node);
        }
        (ahead, next)
    }

    fn put(&self, hash: u32, ahead: &[Arc<ChainNode<T>>], behind: Chain<T>) {
        let again = |behind, n: &Arc<ChainNode<T>>| Some(node(n.hash, n.item.clone(), behind));
        let chain = ahead.iter().rev().fold(behind, again);
        of(&self.buckets.load(), hash).store(chain);
    }

    /// Doubles the buckets, and returns the old ones. Their readers still see the table as it was
    /// when they started.
    fn grow(&self) -> Arc<Buckets<T>> {
        let old = self.buckets.load();
        // Plain chains, because each change of a shared bucket has to check every reading thread.
        let mut new: Vec<Chain<T>> = vec![None; old.len() * 2];
        for bucket in old.iter() {
            let mut nodes = Vec::new();
            let mut next = bucket.load_full();
            while let Some(node) = next {
                next = node.next.clone();
                nodes.push(node);
            }
            // From the last to the first, so that each chain keeps its order.
            for n in nodes.into_iter().rev() {
                let chain = &mut new[index(old.len() * 2, n.hash)];
                *chain = Some(node(n.hash, n.item.clone(), chain.take()));
            }
        }
        let new = new.into_iter().map(ArcSwapOption::new).collect();
        self.buckets.swap(Arc::new(new))
    }
}

fn node<T>(hash: u32, item: T, next: Chain<T>) -> Arc<ChainNode<T>> {
    Arc::new(ChainNode { hash, item, next })
}

#[cfg(test)]
mod tests;
