//! The sender lock: one worker at a time takes sequence numbers of a Child SA for its batch.
//!
//! Batches must leave in the order of their numbers, or peers with a replay window of 32 packets
//! would drop the overtaken ones. The lock therefore names the last batch that has used the SA. The
//! next worker seals its own batch meanwhile, but sends it only after that one. A worker releases
//! all locks of a batch together, so no two batches wait for each other.

use crate::userspace::child::UserspaceChild;
use evergate_sync::{Condvar, Mutex};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

/// Flag: another worker is waiting for the lock.
const WANTED: u8 = 0x80;
/// Wait timeout, which bounds the cost of a missed wake-up. Transmitting a batch takes less.
const LOOK_AGAIN: Duration = Duration::from_millis(1);

/// A batch of a worker's outbound thread; see [`Progress`](super::batch_gate::Progress).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BatchId {
    pub(crate) worker: usize,
    pub(crate) number: u64,
}

/// A Child SA's sender lock.
#[derive(Debug, Default)]
pub(crate) struct SenderLock {
    /// The holder's worker number plus one (zero if free), and whether another worker is waiting.
    state: AtomicU8,
    /// The worker and the number of the last batch. Only the holder uses them.
    last_worker: AtomicU8,
    last_number: AtomicU64,
}

impl SenderLock {
    /// Tries to take the lock and returns whether it succeeded. Waiting workers have priority.
    fn claim(&self, me: u8, waits: bool) -> bool {
        let free = |now: u8| match (now & !WANTED == 0, now & WANTED != 0) {
            (true, false) => Some(me),
            (true, true) if waits => Some(me),
            (false, _) if waits => Some(now | WANTED),
            _ => None,
        };
        let before = self
            .state
            .try_update(Ordering::AcqRel, Ordering::Acquire, free);
        before.is_ok_and(|before| before & !WANTED == 0)
    }

    fn is(&self, me: u8) -> bool {
        self.state.load(Ordering::Relaxed) & !WANTED == me
    }

    fn release(&self) {
        self.state.fetch_and(WANTED, Ordering::Release);
    }
}

/// The sender locks that a worker holds until its batch is complete.
pub(crate) struct HeldSenderLocks {
    me: u8,
    children: Vec<Arc<UserspaceChild>>,
    /// The last batch of each other worker that has used one of these Child SAs.
    earlier: Vec<BatchId>,
}

/// Lets workers wait for each other.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    count: AtomicUsize,
    lock: Mutex<()>,
    released: Condvar,
}

impl Waiters {
    /// Whether any worker is waiting for a claim.
    pub(crate) fn any(&self) -> bool {
        self.count.load(Ordering::Acquire) > 0
    }
}

impl HeldSenderLocks {
    /// Creates an empty set for this worker.
    pub(crate) fn new(worker: usize) -> Self {
        let me = u8::try_from(worker + 1).unwrap_or(!WANTED) & !WANTED;
        Self {
            me,
            children: Vec::new(),
            earlier: Vec::new(),
        }
    }

    /// Makes this worker the sender on a Child SA, unless another worker is.
    pub(crate) fn claim(&mut self, child: &Arc<UserspaceChild>) -> bool {
        // Only this worker sets and clears its own number.
        if child.sender.is(self.me) {
            return true;
        }
        let claimed = child.sender.claim(self.me, false);
        if claimed {
            self.keep(child);
        }
        claimed
    }

    /// Waits for the lock and takes it. To prevent deadlock, this worker must hold no other lock.
    pub(crate) fn wait(&mut self, child: &Arc<UserspaceChild>, waiters: &Waiters) {
        debug_assert!(self.children.is_empty());
        waiters.count.fetch_add(1, Ordering::AcqRel);
        let mut lock = waiters.lock.lock();
        // Workers that have waited longer go first.
        let mut has_waited = false;
        while !child.sender.claim(self.me, has_waited) {
            lock = waiters.released.wait_timeout(lock, LOOK_AGAIN).0;
            has_waited = true;
        }
        drop(lock);
        waiters.count.fetch_sub(1, Ordering::AcqRel);
        self.keep(child);
    }

    fn keep(&mut self, child: &Arc<UserspaceChild>) {
        self.children.push(Arc::clone(child));
        let last = child.sender.last_worker.load(Ordering::Relaxed);
        if last == 0 || last == self.me {
            return;
        }
        let worker = usize::from(last - 1);
        let number = child.sender.last_number.load(Ordering::Relaxed);
        match self.earlier.iter_mut().find(|b| b.worker == worker) {
            Some(batch) => batch.number = batch.number.max(number),
            None => self.earlier.push(BatchId { worker, number }),
        }
    }

    /// The batches that must be sent before one with these Child SAs.
    pub(crate) fn earlier(&self) -> &[BatchId] {
        &self.earlier
    }

    /// Releases all locks. `batch` is the number of the last batch with packets under these locks,
    /// if there is one.
    pub(crate) fn release(&mut self, batch: Option<u64>, waiters: &Waiters) {
        self.earlier.clear();
        for child in self.children.drain(..) {
            if let Some(number) = batch {
                child.sender.last_worker.store(self.me, Ordering::Relaxed);
                child.sender.last_number.store(number, Ordering::Relaxed);
            }
            child.sender.release();
        }
        if waiters.any() {
            let _lock = waiters.lock.lock();
            waiters.released.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::userspace::child::tests::child_sa;

    #[test]
    fn one_sends_at_a_time_and_everybody_gets_a_turn() {
        let waiters = Waiters::default();
        let child = Arc::new(UserspaceChild::new(&child_sa(0x1000)).unwrap());
        let at_it = AtomicUsize::new(0);
        std::thread::scope(|scope| {
            for worker in 0..4 {
                let waiters = &waiters;
                let child = &child;
                let at_it = &at_it;
                scope.spawn(move || {
                    let mut claims = HeldSenderLocks::new(worker);
                    for _ in 0..200 {
                        if !claims.claim(child) {
                            claims.wait(child, waiters);
                        }
                        assert!(claims.claim(child), "it is mine already");
                        assert_eq!(at_it.fetch_add(1, Ordering::SeqCst), 0);
                        std::thread::yield_now();
                        at_it.fetch_sub(1, Ordering::SeqCst);
                        claims.release(None, waiters);
                    }
                });
            }
        });
        assert!(child.sender.claim(1, true));
    }

    #[test]
    fn a_batch_follows_the_last_one_of_another_worker_with_its_child_sa() {
        let waiters = Waiters::default();
        let child = Arc::new(UserspaceChild::new(&child_sa(0x1000)).unwrap());
        let turn = |worker, batch| {
            let mut claims = HeldSenderLocks::new(worker);
            assert!(claims.claim(&child));
            let earlier = claims.earlier().iter().map(|b| (b.worker, b.number));
            let earlier: Vec<_> = earlier.collect();
            claims.release(batch, &waiters);
            earlier
        };
        assert_eq!(turn(0, Some(7)), []);
        assert_eq!(turn(0, Some(8)), [], "its own batches are in order");
        assert_eq!(turn(1, None), [(0, 8)]);
        assert_eq!(turn(2, Some(3)), [(0, 8)], "worker 1 had no packet");
        assert_eq!(turn(0, None), [(2, 3)]);
    }

    #[test]
    fn who_does_not_wait_stands_back() {
        let sender = SenderLock::default();
        assert!(sender.claim(1, false) && sender.is(1));
        assert!(!sender.claim(2, false) && !sender.claim(2, true));
        sender.release();
        assert!(!sender.claim(1, false), "2 waits");
        assert!(sender.claim(2, true) && sender.is(2));
        sender.release();
        assert!(sender.claim(1, false));
    }
}
