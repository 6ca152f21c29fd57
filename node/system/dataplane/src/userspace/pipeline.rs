//! Spreads the batches of one thread over helper threads, and keeps their order.
//!
//! A batch passes three stages. Its owner reads it, any thread applies the cipher, and the first
//! helper writes it. The writer is always the same thread, because a network card has a transmit
//! queue for each CPU: batches that several threads wrote in turns could overtake each other there.

use evergate_sync::{Condvar, Mutex, MutexGuard};
use evergate_tasks::Task;
use nix::time::{ClockId, clock_gettime};
use std::{collections::VecDeque, io, mem, sync::Arc, thread::JoinHandle, time::Duration};

evergate_catalog::limits! {
    /// Batches between a saturated worker and the thread that writes them. The worker then waits.
    const DEPTH: usize = 8;
}

/// A batch of packets that can be handed to helpers.
pub(crate) trait Batch: Default + Send + 'static {
    /// Encrypts or decrypts the packets. The result must not depend on other batches.
    fn apply_cipher(&mut self);
}

/// The CPU time that threads have spent on the batches of a pipeline.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PipelineTimes {
    /// On the cipher, by all threads.
    pub(crate) cipher: Duration,
    /// On writing.
    pub(crate) write: Duration,
    /// The owner's part of `cipher`.
    pub(crate) owners_cipher: Duration,
}

/// The owner's end of a pipeline. Dropping it waits until all batches are written.
pub(crate) struct Pipeline<B> {
    queue: Arc<Queue<B>>,
    helpers: Vec<JoinHandle<()>>,
}

struct Queue<B> {
    state: Mutex<State<B>>,
    /// Wakes the writer.
    writer: Condvar,
    /// Wakes the other helpers.
    others: Condvar,
    /// Wakes the owner.
    owner: Condvar,
}

struct State<B> {
    /// In the order of submission.
    slots: VecDeque<Slot<B>>,
    /// The number of batches that have left `slots`.
    written: usize,
    /// Batches that were written, and are empty.
    spare: Vec<B>,
    times: PipelineTimes,
    is_closed: bool,
}

enum Slot<B> {
    /// The cipher is yet to be applied.
    Read(B),
    /// A thread is applying the cipher.
    Taken,
    Ready(B),
}

type Locked<'q, B> = MutexGuard<'q, State<B>>;

impl<B: Batch> Pipeline<B> {
    /// Starts `helpers` threads, and at least one. The first calls `write`, which must leave the
    /// batch empty.
    ///
    /// # Errors
    /// If the system has no room for the first thread.
    pub(crate) fn start(
        helpers: usize,
        write: impl FnMut(&mut B) + Send + 'static,
    ) -> io::Result<Self> {
        let queue = Arc::new(Queue::new());
        let helper = || Task::essential("data-plane").thread_name("evergate-helper");
        let own = Arc::clone(&queue);
        let mut threads = vec![helper().spawn_thread(move || own.write_all(write))?];
        for _ in 1..helpers {
            let own = Arc::clone(&queue);
            threads.extend(helper().spawn_thread(move || own.help()));
        }
        Ok(Self {
            queue,
            helpers: threads,
        })
    }

    /// Hands a batch on, and leaves an empty one in its place. Applies the cipher if the helpers
    /// are behind, and waits if they are far behind.
    pub(crate) fn submit(&self, batch: &mut B) {
        let queue = &*self.queue;
        let mut state = queue.state.lock();
        let empty = state.spare.pop().unwrap_or_default();
        state
            .slots
            .push_back(Slot::Read(mem::replace(batch, empty)));
        let len = state.slots.len();
        if len > DEPTH / 2 {
            // The newest batch is still in this thread's cache.
            let (locked, taken) = queue.apply_cipher(state, len - 1);
            state = locked;
            state.times.owners_cipher += taken;
        } else {
            queue.writer.notify_one();
            queue.others.notify_one();
        }
        if state.slots.len() >= DEPTH {
            while state.slots.len() > DEPTH / 2 {
                state = queue.owner.wait(state);
            }
        }
    }

    /// Returns the times since the last call.
    pub(crate) fn take_times(&self) -> PipelineTimes {
        mem::take(&mut self.queue.state.lock().times)
    }
}

impl<B> Drop for Pipeline<B> {
    fn drop(&mut self) {
        self.queue.state.lock().is_closed = true;
        self.queue.writer.notify_one();
        self.queue.others.notify_all();
        for helper in self.helpers.drain(..) {
            // A helper's panic has been reported, and ends a member's process.
            let _ = helper.join();
        }
    }
}

impl<B: Batch> Queue<B> {
    fn new() -> Self {
        Self {
            state: Mutex::new(State {
                slots: VecDeque::with_capacity(DEPTH),
                written: 0,
                spare: Vec::new(),
                times: PipelineTimes::default(),
                is_closed: false,
            }),
            writer: Condvar::new(),
            others: Condvar::new(),
            owner: Condvar::new(),
        }
    }

    /// Writes the batches in order, and applies the cipher while the next one is not ready.
    fn write_all(&self, mut write: impl FnMut(&mut B)) {
        let mut state = self.state.lock();
        while !(state.is_closed && state.slots.is_empty()) {
            let is_ready = |slot: &mut Slot<B>| matches!(slot, Slot::Ready(_));
            if let Some(Slot::Ready(mut batch)) = state.slots.pop_front_if(is_ready) {
                state.written = state.written.wrapping_add(1);
                let has_room = state.slots.len() == DEPTH / 2;
                drop(state);
                if has_room {
                    self.owner.notify_one();
                }
                let began = thread_cpu_time();
                write(&mut batch);
                let taken = thread_cpu_time().saturating_sub(began);
                state = self.state.lock();
                state.times.write += taken;
                state.spare.push(batch);
            } else if let Some(at) = state.oldest_read() {
                state = self.apply_cipher(state, at).0;
            } else {
                state = self.writer.wait(state);
            }
        }
    }

    /// Applies the cipher until the pipeline is closed. The writer does what is left then.
    fn help(&self) {
        let mut state = self.state.lock();
        while !state.is_closed {
            state = match state.oldest_read() {
                Some(at) => self.apply_cipher(state, at).0,
                None => self.others.wait(state),
            };
        }
    }

    /// Applies the cipher to a batch that was read, without holding the lock. Also returns the CPU
    /// time for that.
    fn apply_cipher<'q>(
        &'q self,
        mut state: Locked<'q, B>,
        at: usize,
    ) -> (Locked<'q, B>, Duration) {
        let Slot::Read(mut batch) = mem::replace(&mut state.slots[at], Slot::Taken) else {
            unreachable!("the caller has found the slot under this lock");
        };
        let number = state.written.wrapping_add(at);
        drop(state);
        let began = thread_cpu_time();
        if evergate_tasks::contain("cipher", || batch.apply_cipher()).is_none() {
            // The batch may hold packets that are not encrypted, or not verified.
            batch = B::default();
        }
        let taken = thread_cpu_time().saturating_sub(began);
        let mut state = self.state.lock();
        state.times.cipher += taken;
        let at = number.wrapping_sub(state.written);
        state.slots[at] = Slot::Ready(batch);
        if at == 0 {
            self.writer.notify_one();
        }
        (state, taken)
    }
}

/// The CPU time of the calling thread. Without that clock it is zero, and nothing is spread.
pub(crate) fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(Duration::ZERO, Duration::from)
}

impl<B> State<B> {
    fn oldest_read(&self) -> Option<usize> {
        self.slots.iter().position(|s| matches!(s, Slot::Read(_)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        sync::{
            atomic::{AtomicUsize, Ordering},
            mpsc,
        },
        thread,
    };

    /// A number, which the cipher negates. Zero is an empty batch.
    #[derive(Default)]
    struct Numbered(i32);

    /// The number at which the cipher panics.
    const FAULTY: i32 = 777_777;

    impl Batch for Numbered {
        fn apply_cipher(&mut self) {
            assert_ne!(self.0, FAULTY);
            // Batches take different times, so that later ones are ready first.
            (0..self.0 % 5).for_each(|_| thread::yield_now());
            self.0 = -self.0;
        }
    }

    fn written(helpers: usize, numbers: impl IntoIterator<Item = i32>) -> Vec<i32> {
        let (sender, receiver) = mpsc::channel();
        let write = move |batch: &mut Numbered| sender.send(mem::take(&mut batch.0)).unwrap();
        let pipeline = Pipeline::start(helpers, write).unwrap();
        for number in numbers {
            let mut batch = Numbered(number);
            pipeline.submit(&mut batch);
            assert_eq!(batch.0, 0);
        }
        drop(pipeline);
        receiver.try_iter().collect()
    }

    #[test]
    fn each_batch_passes_the_cipher_once_and_is_written_in_order() {
        for helpers in 1..=3 {
            let expected: Vec<_> = (1..=500).map(|n| -n).collect();
            assert_eq!(written(helpers, 1..=500), expected);
        }
    }

    #[test]
    fn a_batch_whose_cipher_panics_is_written_empty() {
        assert_eq!(written(2, [1, FAULTY, 3]), [-1, 0, -3]);
    }

    #[test]
    fn the_owner_is_never_far_ahead_of_the_writer() {
        let done = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&done);
        let write = move |_: &mut Numbered| {
            thread::sleep(Duration::from_micros(200));
            counted.fetch_add(1, Ordering::SeqCst);
        };
        let pipeline = Pipeline::start(1, write).unwrap();
        for submitted in 1..=200 {
            pipeline.submit(&mut Numbered(0));
            assert!(submitted - done.load(Ordering::SeqCst) <= DEPTH);
        }
    }
}
