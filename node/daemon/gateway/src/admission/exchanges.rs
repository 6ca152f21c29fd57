//! Key exchanges with peers that have not authenticated.
//!
//! Anyone can request a key exchange, and each can take milliseconds. Key exchanges therefore run
//! on dedicated threads, on the CPU time that established SAs leave, behind a bounded queue. A real
//! peer retransmits a dropped request.

use crate::clock::SystemEntropy;
use evergate_ike::crypto::{BadPublicValue, Group};
use evergate_model::Secret;
use evergate_sync::{Condvar, Mutex};
use evergate_tasks::{Task, contain};
use std::{collections::VecDeque, future::Future, io, sync::Arc, thread};
use tokio::sync::oneshot;

evergate_catalog::limits! {
    /// Queued key exchanges with unauthenticated peers. With the most expensive common group
    /// (MODP-3072) this is a second or two on one CPU; a peer that waits longer retransmits.
    const EXCHANGES: usize = 256;

    /// Slots in the queue of key exchanges that are reserved for additional key exchanges. Their
    /// peers have already completed the first key exchange.
    const RESERVED_FOR_ADDITIONAL: usize = 64;
}

/// The `nice` increment of these threads: on an overloaded CPU they get a quarter of a normal
/// thread's share.
const NICE: i32 = 5;

/// Time slice of these threads in nanoseconds, where the kernel lets us set it (Linux 6.12).
const TIME_SLICE_NS: u64 = 100_000;

/// Our public value, and the shared secret.
type Exchanged = Result<(Vec<u8>, Secret), BadPublicValue>;

/// A job that performs a key exchange.
type Work = Box<dyn FnOnce() + Send>;

/// Threads for key exchanges. The threads end when the pool is dropped.
pub struct KeyExchangePool(Arc<Queue>);

/// The jobs for the threads. A channel's receivers spin and yield before they sleep, which costs
/// more than a context switch for each handshake.
#[derive(Default)]
struct Queue {
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Default)]
struct QueueState {
    jobs: VecDeque<Work>,
    /// The number of threads that wait for a job.
    idle: usize,
    is_closed: bool,
}

impl Queue {
    /// Appends a job. Returns false if the queue is full.
    fn push(&self, work: Work) -> bool {
        let mut state = self.state.lock();
        if state.jobs.len() >= EXCHANGES {
            return false;
        }
        state.jobs.push_back(work);
        let has_idle = state.idle > 0;
        drop(state);
        // A notification is a system call even if no thread waits.
        if has_idle {
            self.changed.notify_one();
        }
        true
    }

    /// Waits for the next job. Returns `None` once the queue is closed and empty.
    fn pop(&self) -> Option<Work> {
        let mut state = self.state.lock();
        while state.jobs.is_empty() && !state.is_closed {
            state.idle += 1;
            state = self.changed.wait(state);
            state.idle -= 1;
        }
        state.jobs.pop_front()
    }
}

impl Drop for KeyExchangePool {
    fn drop(&mut self) {
        self.0.state.lock().is_closed = true;
        self.0.changed.notify_all();
    }
}

impl KeyExchangePool {
    /// Starts the threads.
    ///
    /// # Errors
    /// If a thread cannot be spawned.
    pub fn start() -> io::Result<Self> {
        let pool = Self(Arc::default());
        let processors = thread::available_parallelism().map_or(1, usize::from);
        for n in 0..processors {
            let queue = Arc::clone(&pool.0);
            let task = Task::essential("exchanges").thread_name(format!("exchanges{n}"));
            spawn_low_priority(task, move || {
                while let Some(work) = queue.pop() {
                    contain("key-exchange", work);
                }
            })?;
        }
        Ok(pool)
    }

    /// Whether there is room for a first key exchange.
    pub(crate) fn have_room(&self) -> bool {
        self.0.state.lock().jobs.len() < EXCHANGES - RESERVED_FOR_ADDITIONAL
    }

    /// Queues a job for an initial key exchange. Returns false if the queue is full.
    pub(crate) fn first(&self, work: impl FnOnce() + Send + 'static) -> bool {
        self.0.push(Box::new(work))
    }

    /// Computes our side of an additional key exchange. Returns `None` if the queue is full.
    pub(crate) fn additional(
        &self,
        group: Group,
        theirs: Vec<u8>,
    ) -> impl Future<Output = Option<Exchanged>> + use<> {
        let (reply, answer) = oneshot::channel();
        let work = move || {
            // The SA may have gone meanwhile.
            let _ = reply.send(group.answer(&theirs, &mut SystemEntropy));
        };
        // If the queue rejects the job, the reply channel closes.
        self.0.push(Box::new(work));
        async move { answer.await.ok() }
    }
}

/// Spawns a low-priority thread.
///
/// # Errors
/// If the thread cannot be spawned.
pub fn spawn_low_priority(task: Task, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let behind_others = move || {
        lower_priority();
        work();
    };
    task.spawn_thread(behind_others).map(drop)
}

/// Lowers this thread's priority, if permitted.
fn lower_priority() {
    const MOST: i32 = 19;
    // SAFETY: the kernel only reads this thread's parameters and a struct that outlives the call.
    #[allow(unsafe_code)]
    unsafe {
        let nice = libc::getpriority(libc::PRIO_PROCESS, 0);
        let attributes = libc::sched_attr {
            size: 0,         // as long as it was at first, which this is
            sched_policy: 0, // SCHED_OTHER, the usual one
            sched_flags: 0,
            sched_nice: (nice + NICE).min(MOST),
            sched_priority: 0,
            sched_runtime: TIME_SLICE_NS,
            sched_deadline: 0,
            sched_period: 0,
        };
        libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{sync::mpsc, time::Duration};

    #[test]
    fn a_full_queue_refuses_jobs() {
        let pool = KeyExchangePool(Arc::default());
        let accepted = (0..2 * EXCHANGES).filter(|_| pool.first(|| ())).count();
        assert_eq!(accepted, EXCHANGES);
        assert!(!pool.have_room());
    }

    #[test]
    fn each_job_wakes_a_thread_and_the_threads_end_with_the_pool() {
        let pool = KeyExchangePool(Arc::default());
        let queue = Arc::clone(&pool.0);
        let (done, results) = mpsc::channel();
        let thread =
            thread::spawn(move || std::iter::from_fn(|| queue.pop()).for_each(|job| job()));
        for n in 0..100 {
            let done = done.clone();
            assert!(pool.first(move || done.send(n).unwrap()));
            assert_eq!(results.recv_timeout(Duration::from_secs(60)), Ok(n));
        }
        drop(pool);
        thread.join().unwrap();
    }
}
