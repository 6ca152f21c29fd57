//! Synchronises packet batches with changes to the holds.
//!
//! Each thread of the plane has its own slot, which it locks for every batch. The lock is
//! uncontended unless the holds change. A change locks all slots first, and waits for the batches
//! that helpers still have. No packet is then being processed under the old holds.
//!
//! Locks are not fair, and a busy thread takes its slot again before a waiting change has woken up.
//! So no batch begins while a change waits.

use crate::hold::Holds;
use arc_swap::{ArcSwap, Guard};
use evergate_sync::{Condvar, Mutex, MutexGuard};
use std::{
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst},
    },
};

/// The slots of all threads, and the holds that they must apply.
pub(crate) struct BatchGate {
    slots: Box<[WorkerSlot]>,
    holds: ArcSwap<Holds>,
    /// Locked for the whole of a change.
    changing: Mutex<()>,
    /// Set while a change waits for the slots, so that a batch otherwise takes no shared lock.
    is_closing: AtomicBool,
}

/// A thread's lock, on its own cache lines because the thread takes it constantly.
#[derive(Default)]
#[repr(align(128))]
struct WorkerSlot {
    lock: Mutex<()>,
    progress: Progress,
}

/// Numbers a thread's batches from 1, and lets others wait until one is written. Batches end in the
/// order in which they began.
#[derive(Default)]
pub(crate) struct Progress {
    begun: AtomicU64,
    ended: AtomicU64,
    waiters: AtomicUsize,
    lock: Mutex<()>,
    changed: Condvar,
}

impl Progress {
    /// Counts a batch that is going to be written, and returns its number.
    pub(crate) fn begin(&self) -> u64 {
        self.begun.fetch_add(1, SeqCst) + 1
    }

    /// Ends the oldest batch.
    pub(crate) fn end(&self) {
        self.ended.fetch_add(1, SeqCst);
        self.notify();
    }

    /// Ends the batches that a panic has lost.
    pub(crate) fn end_all(&self) {
        self.ended.store(self.begun.load(SeqCst), SeqCst);
        self.notify();
    }

    /// Waits until the batch with this number has ended.
    pub(crate) fn wait_for(&self, number: u64) {
        if self.ended.load(SeqCst) >= number {
            return;
        }
        self.waiters.fetch_add(1, SeqCst);
        let mut lock = self.lock.lock();
        while self.ended.load(SeqCst) < number {
            lock = self.changed.wait(lock);
        }
        self.waiters.fetch_sub(1, SeqCst);
    }

    fn notify(&self) {
        if self.waiters.load(SeqCst) > 0 {
            let _lock = self.lock.lock();
            self.changed.notify_all();
        }
    }
}

/// A guard that a thread holds while it processes a batch.
pub(crate) struct BatchGuard<'p> {
    holds: Guard<Arc<Holds>>,
    _slot: MutexGuard<'p, ()>,
}

impl Deref for BatchGuard<'_> {
    type Target = Holds;

    fn deref(&self) -> &Holds {
        &self.holds
    }
}

impl BatchGate {
    pub(crate) fn new(slots: usize) -> Self {
        Self {
            slots: (0..slots).map(|_| WorkerSlot::default()).collect(),
            holds: ArcSwap::default(),
            changing: Mutex::default(),
            is_closing: AtomicBool::new(false),
        }
    }

    /// Locks this slot for a batch. The holds cannot change while the guard lives.
    pub(crate) fn enter(&self, slot: usize) -> BatchGuard<'_> {
        if self.is_closing.load(SeqCst) {
            drop(self.changing.lock());
        }
        let slot = self.slots[slot].lock.lock();
        BatchGuard {
            // Loaded after locking the slot, since a change is stored before the slots are
            // unlocked.
            holds: self.holds.load(),
            _slot: slot,
        }
    }

    /// The batches of the thread with this slot.
    pub(crate) fn progress(&self, slot: usize) -> &Progress {
        &self.slots[slot].progress
    }

    /// Waits for running batches, then changes the holds and runs `then` before any thread
    /// continues.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Holds), then: impl FnOnce()) {
        let _changing = self.changing.lock();
        self.is_closing.store(true, SeqCst);
        let _closed: Vec<_> = self.slots.iter().map(|slot| slot.lock.lock()).collect();
        self.is_closing.store(false, SeqCst);
        for WorkerSlot { progress, .. } in &self.slots {
            progress.wait_for(progress.begun.load(SeqCst));
        }
        let mut holds = Holds::clone(&self.holds.load());
        change(&mut holds);
        self.holds.store(Arc::new(holds));
        then();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Hold;
    use std::{
        sync::atomic::Ordering,
        time::{Duration, Instant},
    };

    #[test]
    fn a_change_waits_for_the_batches_that_helpers_have() {
        let batch_gate = BatchGate::new(2);
        let progress = batch_gate.progress(1);
        let last = [progress.begin(), progress.begin()][1];
        let has_ended = || assert_eq!(progress.ended.load(SeqCst), last);
        std::thread::scope(|scope| {
            let change = scope.spawn(|| batch_gate.change(|_| has_ended(), || {}));
            while progress.waiters.load(SeqCst) == 0 && !change.is_finished() {
                std::thread::yield_now();
            }
            progress.end();
            progress.end();
        });
    }

    #[test]
    fn no_batch_begins_while_a_change_waits() {
        let batch_gate = BatchGate::new(1);
        for _ in 0..100 {
            let is_changed = AtomicBool::new(false);
            let batch = batch_gate.enter(0);
            std::thread::scope(|scope| {
                scope.spawn(|| batch_gate.change(|_| is_changed.store(true, SeqCst), || {}));
                let limit = Instant::now() + Duration::from_secs(30);
                while !batch_gate.is_closing.load(SeqCst) && Instant::now() < limit {
                    std::thread::yield_now();
                }
                drop(batch);
                let _next = batch_gate.enter(0);
                assert!(is_changed.load(SeqCst));
            });
        }
    }

    #[test]
    fn nobody_works_under_the_old_rule_when_the_new_one_is_set() {
        let batch_gate = BatchGate::new(3);
        let address = "192.0.2.1".parse().unwrap();
        let under_old = AtomicUsize::new(0);
        let hold = Arc::new(Hold::default());
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            for slot in 0..3 {
                let batch_gate = &batch_gate;
                let under_old = &under_old;
                let stop = &stop;
                scope.spawn(move || {
                    while !stop.load(Ordering::Relaxed) {
                        let pass = batch_gate.enter(slot);
                        if pass.of(address).is_none() {
                            under_old.fetch_add(1, SeqCst);
                            std::thread::yield_now();
                            under_old.fetch_sub(1, SeqCst);
                        }
                    }
                });
            }
            for _ in 0..200 {
                batch_gate.change(
                    |holds| holds.insert(&crate::HoldScope::of_addresses(&[address]), &hold),
                    || {},
                );
                assert_eq!(under_old.load(SeqCst), 0);
                let idle = || assert_eq!(under_old.load(SeqCst), 0);
                batch_gate.change(
                    |holds| holds.remove(&crate::HoldScope::of_addresses(&[address]), &hold),
                    idle,
                );
            }
            stop.store(true, Ordering::Relaxed);
        });
    }
}
