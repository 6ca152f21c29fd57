//! Synchronises packet batches with changes to the holds.
//!
//! Each thread of the plane has its own slot, which it locks for every batch. The lock is
//! uncontended unless the holds change. A change locks all slots first, which guarantees that no
//! packet is still being processed under the old holds.

use crate::hold::Holds;
use arc_swap::{ArcSwap, Guard};
use std::{
    ops::Deref,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// The slots of all threads, and the holds that they must apply.
pub(crate) struct Passage {
    lanes: Box<[Lane]>,
    holds: ArcSwap<Holds>,
}

/// A thread's lock, on its own cache lines because the thread takes it constantly.
#[derive(Default)]
#[repr(align(128))]
struct Lane(Mutex<()>);

/// A guard that a thread holds while it processes a batch.
pub(crate) struct Pass<'p> {
    holds: Guard<Arc<Holds>>,
    _lane: MutexGuard<'p, ()>,
}

impl Deref for Pass<'_> {
    type Target = Holds;

    fn deref(&self) -> &Holds {
        &self.holds
    }
}

impl Passage {
    pub(crate) fn new(lanes: usize) -> Self {
        Self {
            lanes: (0..lanes).map(|_| Lane::default()).collect(),
            holds: ArcSwap::default(),
        }
    }

    /// Locks this slot for a batch. The holds cannot change while the guard lives.
    pub(crate) fn enter(&self, lane: usize) -> Pass<'_> {
        let lane = lock(&self.lanes[lane].0);
        Pass {
            // Loaded after locking the slot, since a change is stored before the slots are
            // unlocked.
            holds: self.holds.load(),
            _lane: lane,
        }
    }

    /// Waits for running batches, then changes the holds and runs `then` before any thread
    /// continues.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Holds), then: impl FnOnce()) {
        // Always lock in the same order, so that concurrent changes cannot deadlock.
        let _closed: Vec<_> = self.lanes.iter().map(|lane| lock(&lane.0)).collect();
        let mut holds = Holds::clone(&self.holds.load());
        change(&mut holds);
        self.holds.store(Arc::new(holds));
        then();
    }
}

fn lock(mutex: &Mutex<()>) -> MutexGuard<'_, ()> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Hold;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[test]
    fn nobody_works_under_the_old_rule_when_the_new_one_is_set() {
        let (passage, address) = (Passage::new(3), "192.0.2.1".parse().unwrap());
        let (under_old, hold) = (AtomicUsize::new(0), Arc::new(Hold::default()));
        let stop = std::sync::atomic::AtomicBool::new(false);
        std::thread::scope(|scope| {
            for lane in 0..3 {
                let (passage, under_old, stop) = (&passage, &under_old, &stop);
                scope.spawn(move || {
                    while !stop.load(Ordering::Relaxed) {
                        let pass = passage.enter(lane);
                        if pass.of(address).is_none() {
                            under_old.fetch_add(1, Ordering::SeqCst);
                            std::thread::yield_now();
                            under_old.fetch_sub(1, Ordering::SeqCst);
                        }
                    }
                });
            }
            for _ in 0..200 {
                passage.change(|holds| holds.insert(&[address], &hold), || {});
                assert_eq!(under_old.load(Ordering::SeqCst), 0);
                let idle = || assert_eq!(under_old.load(Ordering::SeqCst), 0);
                passage.change(|holds| holds.remove(&[address], &hold), idle);
            }
            stop.store(true, Ordering::Relaxed);
        });
    }
}
