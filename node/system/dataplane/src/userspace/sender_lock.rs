//! The sender lock: one worker at a time sends on a Child SA, from taking its first sequence number
//! until its packets are transmitted.
//!
//! Several workers could safely take numbers at once, but whole batches would then leave out of
//! order. Peers with a replay window of 32 packets would drop the overtaken ones.

use crate::userspace::child::UserspaceChild;
use evergate_sync::{Condvar, Mutex};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU8, AtomicUsize, Ordering},
    },
    time::Duration,
};

/// Flag: another worker is waiting for the lock.
const WANTED: u8 = 0x80;
/// Wait timeout, which bounds the cost of a missed wake-up. Transmitting a batch takes less.
const LOOK_AGAIN: Duration = Duration::from_millis(1);

/// A Child SA's sender lock: the holder's worker number plus one (zero if free), and whether
/// another worker is waiting.
#[derive(Debug, Default)]
pub(crate) struct SenderLock(AtomicU8);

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
            .0
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, free);
        before.is_ok_and(|before| before & !WANTED == 0)
    }

    fn is(&self, me: u8) -> bool {
        self.0.load(Ordering::Relaxed) & !WANTED == me
    }

    fn release(&self) {
        self.0.fetch_and(WANTED, Ordering::Release);
    }
}

/// The sender locks that a worker holds until its batch is transmitted.
pub(crate) struct HeldSenderLocks {
    me: u8,
    children: Vec<Arc<UserspaceChild>>,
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
            self.children.push(Arc::clone(child));
        }
        claimed
    }

    /// Waits for the lock and takes it. To prevent deadlock, this worker must hold no other lock.
    pub(crate) fn wait(&mut self, child: &Arc<UserspaceChild>, waiters: &Waiters) {
        debug_assert!(self.children.is_empty());
        waiters.count.fetch_add(1, Ordering::AcqRel);
        let mut lock = waiters.lock.lock();
        loop {
            // Other workers may have waited longer, so they go first.
            lock = waiters.released.wait_timeout(lock, LOOK_AGAIN).0;
            if child.sender.claim(self.me, true) {
                break;
            }
        }
        drop(lock);
        waiters.count.fetch_sub(1, Ordering::AcqRel);
        self.children.push(Arc::clone(child));
    }

    /// Releases all locks once the packets are transmitted.
    pub(crate) fn release(&mut self, waiters: &Waiters) {
        for child in self.children.drain(..) {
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
                        claims.release(waiters);
                    }
                });
            }
        });
        assert!(child.sender.claim(1, true));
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
