//! Synchronises packet batches with changes to the holds.
//!
//! Each thread of the plane has its own slot, which it locks for every batch. The lock is
//! uncontended unless the holds change. A change locks all slots first, which guarantees that no
//! packet is still being processed under the old holds.

use crate::hold::Holds;
use arc_swap::{ArcSwap, Guard};
use evergate_sync::{Mutex, MutexGuard};
use std::{ops::Deref, sync::Arc};

/// The slots of all threads, and the holds that they must apply.
pub(crate) struct BatchGate {
    slots: Box<[WorkerSlot]>,
    holds: ArcSwap<Holds>,
}

/// A thread's lock, on its own cache lines because the thread takes it constantly.
#[derive(Default)]
#[repr(align(128))]
struct WorkerSlot(Mutex<()>);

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
        }
    }

    /// Locks this slot for a batch. The holds cannot change while the guard lives.
    pub(crate) fn enter(&self, slot: usize) -> BatchGuard<'_> {
        let slot = self.slots[slot].0.lock();
        BatchGuard {
            // Loaded after locking the slot, since a change is stored before the slots are
            // unlocked.
            holds: self.holds.load(),
            _slot: slot,
        }
    }

    /// Waits for running batches, then changes the holds and runs `then` before any thread
    /// continues.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Holds), then: impl FnOnce()) {
        // Always lock in the same order, so that concurrent changes cannot deadlock.
        let _closed: Vec<_> = self.slots.iter().map(|slot| slot.0.lock()).collect();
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
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[test]
    fn nobody_works_under_the_old_rule_when_the_new_one_is_set() {
        let batch_gate = BatchGate::new(3);
        let address = "192.0.2.1".parse().unwrap();
        let under_old = AtomicUsize::new(0);
        let hold = Arc::new(Hold::default());
        let stop = std::sync::atomic::AtomicBool::new(false);
        std::thread::scope(|scope| {
            for slot in 0..3 {
                let batch_gate = &batch_gate;
                let under_old = &under_old;
                let stop = &stop;
                scope.spawn(move || {
                    while !stop.load(Ordering::Relaxed) {
                        let pass = batch_gate.enter(slot);
                        if pass.of(address).is_none() {
                            under_old.fetch_add(1, Ordering::SeqCst);
                            std::thread::yield_now();
                            under_old.fetch_sub(1, Ordering::SeqCst);
                        }
                    }
                });
            }
            for _ in 0..200 {
                batch_gate.change(
                    |holds| holds.insert(&crate::HoldScope::of_addresses(&[address]), &hold),
                    || {},
                );
                assert_eq!(under_old.load(Ordering::SeqCst), 0);
                let idle = || assert_eq!(under_old.load(Ordering::SeqCst), 0);
                batch_gate.change(
                    |holds| holds.remove(&crate::HoldScope::of_addresses(&[address]), &hold),
                    idle,
                );
            }
            stop.store(true, Ordering::Relaxed);
        });
    }
}
