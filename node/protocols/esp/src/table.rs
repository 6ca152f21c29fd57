//! A hash table that is read without a lock.
//!
//! A bucket is a chain of immutable nodes. A writer copies the nodes before the change and then
//! swaps the chain's head, so a reader sees either the old chain or the new one. A full table is
//! rebuilt with twice as many buckets, so insertion takes amortised constant time.

use arc_swap::{ArcSwap, ArcSwapOption};
use evergate_crypto::prefetch;
use evergate_sync::{Mutex, MutexGuard};
use std::sync::Arc;

/// Buckets of an empty table.
const FIRST: usize = 64;

/// Items indexed by a hash that the caller computes. One thread at a time changes the table; the
/// others read.
pub(crate) struct RcuTable<T> {
    buckets: ArcSwap<Buckets<T>>,
    /// The number of items. Also serves as the writer lock.
    count: Mutex<usize>,
}

/// The buckets. Their number is a power of two.
type Buckets<T> = Box<[ArcSwapOption<ChainNode<T>>]>;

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
            count: Mutex::new(0),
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
        let mut count = self.write_lock();
        if *count >= self.buckets.load().len() {
            self.grow();
        }
        let (ahead, behind) = self.split(hash, before);
        self.put(hash, &ahead, Some(node(hash, item, behind)));
        *count += 1;
    }

    /// Replaces the item that satisfies `is` and returns it. Does nothing if there is none.
    pub(crate) fn replace(&self, hash: u32, item: T, is: impl Fn(&T) -> bool) -> Option<T> {
        let _count = self.write_lock();
        let (ahead, found) = self.split(hash, is);
        let found = found?;
        self.put(hash, &ahead, Some(node(hash, item, found.next.clone())));
        Some(found.item.clone())
    }

    /// Removes and returns the item that satisfies `is`.
    pub(crate) fn remove(&self, hash: u32, is: impl Fn(&T) -> bool) -> Option<T> {
        let mut count = self.write_lock();
        let (ahead, found) = self.split(hash, is);
        let found = found?;
        self.put(hash, &ahead, found.next.clone());
        *count -= 1;
        Some(found.item.clone())
    }

    /// Returns the number of items.
    pub(crate) fn len(&self) -> usize {
        *self.write_lock()
    }

    fn write_lock(&self) -> MutexGuard<'_, usize> {
        self.count.lock()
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

    /// Doubles the buckets. Readers of the old ones still see the table as it was when they
    /// started.
    fn grow(&self) {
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
        self.buckets.store(Arc::new(new));
    }
}

fn node<T>(hash: u32, item: T, next: Chain<T>) -> Arc<ChainNode<T>> {
    Arc::new(ChainNode { hash, item, next })
}

#[cfg(test)]
mod tests;
